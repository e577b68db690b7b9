//! Incarnation IDs that show whether a broker recognizes every retry (decision 5), and whether its machine has rebooted between
//! two registrations (decision 41).
//!
//! Kafka only requires the ID to be unique, and draws a UUID of version 4. Klamm's has version 8, which RFC 9562 reserves for custom
//! layouts. The rest of its first half is random, and its second half comes from the kernel's boot ID.

use klamm_types::Uuid;

/// The file in which Linux provides a UUID that changes with every boot.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Builds an incarnation ID from the contents of [`BOOT_ID_PATH`]. Without a valid boot ID, the second half is random too.
pub fn incarnation_id(mut random: Uuid, boot_id: &str) -> Uuid {
    if let Ok(boot_id) = u128::from_str_radix(&boot_id.trim().replace('-', ""), 16) {
        random.0[BOOT_PART].copy_from_slice(&boot_id.to_be_bytes()[BOOT_PART]);
    }
    random.0[VERSION_BYTE] = random.0[VERSION_BYTE] & 0x0f | CUSTOM_VERSION << 4;
    random
}

/// Returns whether the broker, as a leader, recognizes the retry of any idempotent batch in its log. Kafka recognizes only a
/// producer's last five batches.
pub fn recognizes_every_retry(incarnation_id: Uuid) -> bool {
    incarnation_id.0[VERSION_BYTE] >> 4 == CUSTOM_VERSION
}

/// Returns whether two incarnations have provably run on the same kernel, whose page cache keeps all writes of the first one.
pub fn is_same_boot(first: Uuid, second: Uuid) -> bool {
    first.0[BOOT_PART] == second.0[BOOT_PART]
}

const VERSION_BYTE: usize = 6;
const CUSTOM_VERSION: u8 = 8;
const BOOT_PART: std::ops::RangeFrom<usize> = 8..;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_uuid_promises_nothing() {
        for byte in 1..=u8::MAX {
            let Some(random) = Uuid::from_random_bytes([byte; 16]) else {
                continue;
            };
            assert!(!recognizes_every_retry(random));
            assert!(recognizes_every_retry(incarnation_id(random, "")));
        }
    }

    #[test]
    fn only_equal_and_valid_boot_ids_prove_the_same_boot() {
        let boot_id = "b1d0c1f4-6a0e-4d59-9a57-0c2f6f3f8a11\n";
        let other = "0e6b3c52-8f7d-4b1a-8c3e-5d9a7b2e4f60\n";
        for (first, second, expected) in [(boot_id, boot_id, true), (boot_id, other, false), ("", "", false)] {
            let first = incarnation_id(Uuid::from_u64_pair(1, 2), first);
            let second = incarnation_id(Uuid::from_u64_pair(3, 4), second);
            assert_ne!(first, second);
            assert_eq!(is_same_boot(first, second), expected);
        }
    }
}
