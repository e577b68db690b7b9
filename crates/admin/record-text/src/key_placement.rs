//! Finds the partition of a key from the records that a topic already has.
//!
//! The default partitioners of Kafka's clients use three different hashes. A key that is written with another hash than before
//! ends up in two partitions, where its records have no order and a tombstone deletes only one half.

use klamm_client::partition_for_key;

/// The hash of a client's default partitioner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyHash {
    /// Java, franz-go and KafkaJS.
    Murmur2,
    /// librdkafka and kcat.
    Crc32,
    /// sarama and kafka-go.
    Fnv1a,
}

/// The hashes that explain the partitions of all observed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPlacement {
    candidates: Vec<KeyHash>,
    /// Whether the topic may have further keys, so that no candidate can be chosen over another.
    has_unseen_keys: bool,
}

impl KeyHash {
    pub const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    pub fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    /// Parses a name, or a value of librdkafka's setting `partitioner`.
    pub fn from_name(name: &str) -> Option<Self> {
        let name = name.trim().trim_end_matches("_random");
        let named = Self::ALL.into_iter().find(|hash| hash.name() == name);
        named.or((name == "consistent").then_some(Self::Crc32))
    }

    /// librdkafka sends an empty key to a random partition.
    fn applies_to(self, key: &[u8]) -> bool {
        self != Self::Crc32 || !key.is_empty()
    }

    pub fn partition(self, key: &[u8], partition_count: usize) -> i32 {
        let count = partition_count.max(1);
        match self {
            Self::Murmur2 => partition_for_key(key, count),
            Self::Crc32 => (crc_fast::crc32_iso_hdlc(key) as usize % count) as i32,
            Self::Fnv1a => {
                let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
                (key.iter().fold(0x811c_9dc5, add).cast_signed() % count as i32).abs()
            }
        }
    }
}

impl KeyPlacement {
    /// Removes the hashes that send `key` to another partition. Returns whether one remains.
    pub fn observe(&mut self, key: &[u8], partition: i32, partition_count: usize) -> bool {
        self.candidates
            .retain(|hash| !hash.applies_to(key) || hash.partition(key, partition_count) == partition);
        !self.candidates.is_empty()
    }

    /// Returns the partition for `key`. While the topic leaves a choice, the `preferred` partition decides it, or else Java's
    /// hash. The error is a lowercase clause about the topic.
    pub fn place(&mut self, key: &[u8], preferred: Option<i32>, partition_count: usize) -> Result<i32, &'static str> {
        let mut partitions = self.candidates.iter().map(|hash| hash.partition(key, partition_count));
        let first = partitions.next().ok_or(NO_PARTITIONER)?;
        if partitions.clone().all(|partition| partition == first) {
            return Ok(first);
        }
        if self.has_unseen_keys {
            return Err("its newest records fit several partitioners, which differ for this key");
        }
        let chosen = partitions
            .find(|partition| Some(*partition) == preferred)
            .unwrap_or(first);
        self.observe(key, chosen, partition_count);
        Ok(chosen)
    }

    /// Returns whether the topic's producers certainly choose this key's partition by its hash.
    pub fn applies_to(&self, key: &[u8]) -> bool {
        self.candidates.iter().all(|hash| hash.applies_to(key))
    }

    /// Returns whether all keys of the topic are known, and fit several hashes.
    pub fn is_open(&self) -> bool {
        self.has_choice() && !self.has_unseen_keys
    }

    /// Keeps the hashes that `other` has too, if there are any.
    pub fn prefer(&mut self, other: &Self) {
        if self.candidates.iter().any(|hash| other.candidates.contains(hash)) {
            self.intersect(other);
        }
    }

    pub(crate) fn has_choice(&self) -> bool {
        self.candidates.len() > 1
    }

    pub(crate) fn intersect(&mut self, other: &Self) {
        self.candidates.retain(|hash| other.candidates.contains(hash));
    }

    pub(crate) fn set_has_unseen_keys(&mut self, has_unseen_keys: bool) {
        self.has_unseen_keys = has_unseen_keys;
    }
}

/// The placement in a topic without keys.
impl Default for KeyPlacement {
    fn default() -> Self {
        Self {
            candidates: KeyHash::ALL.to_vec(),
            has_unseen_keys: false,
        }
    }
}

impl From<KeyHash> for KeyPlacement {
    fn from(hash: KeyHash) -> Self {
        Self {
            candidates: vec![hash],
            has_unseen_keys: false,
        }
    }
}

const NO_PARTITIONER: &str =
    "its keys fit no default partitioner, because it was expanded or its producers choose the partitions";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_are_crc_32_and_fnv_1a() {
        let count = i32::MAX as usize;
        assert_eq!(
            KeyHash::Crc32.partition(b"123456789", count),
            (0xcbf4_3926 % count) as i32
        );
        assert_eq!(KeyHash::Fnv1a.partition(b"a", count), (0xe40c_292c_u32 as i32).abs());
    }

    #[test]
    fn one_hash_must_explain_every_key() {
        let place = |partition_of: &dyn Fn(&[u8]) -> i32| {
            let mut placement = KeyPlacement::default();
            for key in 0..100 {
                placement.observe(&[key], partition_of(&[key]), 6);
            }
            placement.place(b"new", None, 6)
        };
        for hash in KeyHash::ALL {
            assert_eq!(place(&|key| hash.partition(key, 6)), Ok(hash.partition(b"new", 6)));
            assert_eq!(place(&|key| hash.partition(key, 4)), Err(NO_PARTITIONER));
        }
        let mixed = |key: &[u8]| KeyHash::ALL[usize::from(key[0] % 2)].partition(key, 6);
        assert_eq!(place(&mixed), Err(NO_PARTITIONER));
    }

    #[test]
    fn a_choice_is_made_once_and_only_if_no_unseen_key_can_contradict_it() {
        let crc = |key: &[u8]| KeyHash::Crc32.partition(key, 1000);
        let mut placement = KeyPlacement::default();
        placement.set_has_unseen_keys(true);
        assert!(placement.place(b"a", Some(crc(b"a")), 1000).is_err());
        placement.set_has_unseen_keys(false);
        assert_eq!(placement.place(b"a", Some(crc(b"a")), 1000), Ok(crc(b"a")));
        assert_eq!(placement.place(b"b", None, 1000), Ok(crc(b"b")));
    }
}
