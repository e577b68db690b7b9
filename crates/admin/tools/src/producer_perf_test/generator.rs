//! Generates the keys and values of the performance test. For the same options and seed, they equal those of Kafka's tool.

use std::num::NonZeroU32;

use bytes::Bytes;

use super::splittable_random::SplittableRandom;

/// The distribution of record keys (KIP-1299). Each key is a non-negative decimal integer that is less than the configured
/// key range.
pub(super) enum Keys {
    None,
    RoundRobin(NonZeroU32),
    Random(NonZeroU32),
}

/// The source of record payloads.
pub(super) enum Payload {
    Random {
        size: usize,
    },
    /// Each payload is chosen at random from this non-empty list.
    FromList(Vec<Bytes>),
    Number,
}

pub(super) struct Generator {
    keys: Keys,
    payload: Payload,
    random: SplittableRandom,
}

impl Generator {
    pub(super) fn new(keys: Keys, payload: Payload, seed: i64) -> Self {
        let random = SplittableRandom::new(seed);
        Self { keys, payload, random }
    }

    /// Returns the key and value of the record at `index`. As in Kafka's tool, the value is drawn from the random generator
    /// before the key.
    pub(super) fn record(&mut self, index: u64) -> (Option<Bytes>, Bytes) {
        let random = &mut self.random;
        let value = match &self.payload {
            Payload::Number => Bytes::from(index.to_string()),
            Payload::FromList(payloads) => payloads[random.below(payloads.len() as u32) as usize].clone(),
            Payload::Random { size } => (0..*size).map(|_| b'A' + random.below(26) as u8).collect(),
        };
        let key = match self.keys {
            Keys::None => None,
            Keys::RoundRobin(range) => Some(index % u64::from(range.get())),
            Keys::Random(range) => Some(u64::from(random.below(range.get()))),
        };
        (key.map(|key| Bytes::from(key.to_string())), value)
    }
}
