//! Checks that each key of a copy comes from one partition, because Kafka orders records only within a partition.
//!
//! After a topic is expanded, a key has its old records in one partition and its new ones in another. A copy that partitions by
//! key could reverse them, and compaction would keep the wrong value. Timestamps cannot decide, because producers choose them.

use klamm_client::partition_for_key;

type Partitioner = fn(&[u8], usize) -> i32;

/// Proves in constant memory that no key is in two partitions, by finding one partitioner that explains every record.
pub(super) struct KeyOrderCheck {
    partition_count: usize,
    candidates: Vec<Partitioner>,
}

impl KeyOrderCheck {
    pub(super) fn new(partition_count: usize) -> Self {
        Self {
            partition_count,
            candidates: vec![partition_for_key, partition_like_librdkafka, partition_like_sarama],
        }
    }

    pub(super) fn check(&mut self, key: &[u8], partition: i32) -> Result<(), String> {
        self.candidates
            .retain(|partitioner| partitioner(key, self.partition_count) == partition);
        if self.candidates.is_empty() {
            return Err(UNKNOWN_ORDER.to_owned());
        }
        Ok(())
    }
}

fn partition_like_librdkafka(key: &[u8], count: usize) -> i32 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    (crc.sum() as usize % count) as i32
}

/// Uses the 32-bit FNV-1a hash, as sarama and kafka-go do.
fn partition_like_sarama(key: &[u8], count: usize) -> i32 {
    let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let hash = key.iter().fold(0x811c_9dc5, add) as i32;
    (hash % count as i32).abs()
}

const UNKNOWN_ORDER: &str = "its key may also be in another partition, because the source was expanded or is not \
                             partitioned by key, so a newer value could arrive before an older one; if that is acceptable, \
                             add --ignore-key-order";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_are_crc_32_and_fnv_1a() {
        let count = i32::MAX as usize;
        assert_eq!(
            partition_like_librdkafka(b"123456789", count),
            (0xcbf4_3926 % count) as i32
        );
        assert_eq!(partition_like_sarama(b"a", count), (0xe40c_292c_u32 as i32).abs());
    }

    #[test]
    fn one_partitioner_must_explain_every_key() {
        let passes = |partition_of: &dyn Fn(&[u8]) -> i32| {
            let mut order = KeyOrderCheck::new(6);
            (0..100).all(|key| order.check(&[key], partition_of(&[key])).is_ok())
        };
        for partitioner in KeyOrderCheck::new(6).candidates {
            assert!(passes(&|key| partitioner(key, 6)));
            assert!(!passes(&|key| partitioner(key, 4)));
        }
        let mixed = |key: &[u8]| [partition_for_key, partition_like_librdkafka][usize::from(key[0] % 2)](key, 6);
        assert!(!passes(&mixed));
    }
}
