//! Incarnation IDs that show whether a broker's machine has rebooted between two registrations (decision 41).
//!
//! Kafka only requires the ID to be unique. Klamm draws its first half at random, and takes its second half from the kernel's
//! boot ID.

use klamm_types::Uuid;

/// The file in which Linux provides a UUID that changes with every boot.
pub const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Builds an incarnation ID from the contents of [`BOOT_ID_PATH`]. Without a valid boot ID, it is wholly random.
pub fn incarnation_id(mut random: Uuid, boot_id: &str) -> Uuid {
    if let Ok(boot_id) = u128::from_str_radix(&boot_id.trim().replace('-', ""), 16) {
        random.0[BOOT_PART].copy_from_slice(&boot_id.to_be_bytes()[BOOT_PART]);
    }
    random
}

/// Returns whether two incarnations have provably run on the same kernel, whose page cache keeps all writes of the first one.
pub fn is_same_boot(first: Uuid, second: Uuid) -> bool {
    first.0[BOOT_PART] == second.0[BOOT_PART]
}

const BOOT_PART: std::ops::RangeFrom<usize> = 8..;

#[cfg(test)]
mod tests {
    use super::*;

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
