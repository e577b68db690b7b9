//! Maps a group, transactional id or share partition to a partition of its coordinator topic.

use crate::PartitionId;

/// Returns the absolute value of Java's `String.hashCode` of `id`, modulo the number of partitions.
pub fn coordinator_partition(id: &str, partitions_count: i32) -> PartitionId {
    let add = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(i32::from(unit));
    let hash = if id.is_ascii() {
        id.bytes().map(u16::from).fold(0, add)
    } else {
        id.encode_utf16().fold(0, add)
    };
    // `i32::MIN` has no absolute value and maps to 0, as in Kafka's `Utils.abs`.
    PartitionId(hash.checked_abs().unwrap_or(0) % partitions_count.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_map_to_the_same_partitions_as_in_kafka() {
        // "".hashCode() is 0; "polygenelubricants".hashCode() is Integer.MIN_VALUE.
        for (group, partition) in [
            ("", 0),
            ("polygenelubricants", 0),
            ("a", 47),
            ("group-1", 49),
            ("größe", 7),
        ] {
            assert_eq!(coordinator_partition(group, 50), PartitionId(partition), "{group}");
        }
    }
}
