//! One thread's cache of the schema IDs that topics accept. Any change of the registry invalidates it.

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use klamm_config::SubjectStrategy;
use klamm_schema::{Envelope, SchemaId};
use klamm_types::Uuid;

use super::inspector::Part;

#[derive(Default)]
pub(super) struct AcceptedSchemas {
    generation: u64,
    paths: HashMap<SchemaUse, Vec<MessagePath>, FixedState>,
    paths_count: usize,
}

/// A schema ID with the settings that determine its subject.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct SchemaUse {
    pub(super) topic_id: Uuid,
    pub(super) part: Part,
    pub(super) strategy: SubjectStrategy,
    pub(super) id: SchemaId,
}

/// The encoded indexes of a Protobuf message, because the record name strategies give each message its own subject.
#[derive(Clone, Copy)]
pub(super) struct MessagePath {
    length: u8,
    bytes: [u8; PATH_BYTES_MAX],
}

impl AcceptedSchemas {
    pub(super) fn find(&self, generation: u64, schema_use: &SchemaUse, envelope: &Envelope<'_>) -> Option<MessagePath> {
        let paths = self.paths.get(schema_use).filter(|_| generation == self.generation)?;
        paths.iter().copied().find(|path| path.matches(envelope))
    }

    /// Adds an entry. A full cache is emptied, because an entry costs only one lookup to restore.
    pub(super) fn insert(&mut self, generation: u64, schema_use: SchemaUse, path: MessagePath) {
        if generation != self.generation || self.paths_count >= ACCEPTED_SCHEMAS_MAX {
            *self = Self {
                generation,
                ..Self::default()
            };
        }
        self.paths.entry(schema_use).or_default().push(path);
        self.paths_count += 1;
    }

    pub(super) fn count(&self) -> usize {
        self.paths_count
    }
}

impl MessagePath {
    /// The path that matches every record.
    pub(super) const ANY: Self = Self {
        length: 0,
        bytes: [0; PATH_BYTES_MAX],
    };

    /// Returns `None` if the encoded indexes are too long to cache.
    pub(super) fn new(indexes: &[u8]) -> Option<Self> {
        let mut bytes = [0; PATH_BYTES_MAX];
        bytes.get_mut(..indexes.len())?.copy_from_slice(indexes);
        Some(Self {
            length: indexes.len() as u8,
            bytes,
        })
    }

    /// Returns whether the envelope selects this message. Indexes start with their count, so none is a prefix of another.
    #[inline]
    pub(super) fn matches(&self, envelope: &Envelope<'_>) -> bool {
        self.length == 0
            || envelope
                .header_rest
                .unwrap_or(envelope.body)
                .starts_with(&self.bytes[..usize::from(self.length)])
    }
}

pub(super) const ACCEPTED_SCHEMAS_MAX: usize = 10_000;
const PATH_BYTES_MAX: usize = 11;

#[cfg(test)]
mod tests {
    use super::*;

    fn schema_use(id: usize) -> SchemaUse {
        SchemaUse {
            topic_id: Uuid::ZERO,
            part: Part::Value,
            strategy: SubjectStrategy::Record,
            id: SchemaId::Number(id as i32),
        }
    }

    #[test]
    fn an_entry_applies_to_one_message_in_one_generation() {
        let mut cache = AcceptedSchemas::default();
        cache.insert(3, schema_use(1), MessagePath::new(&[2, 2]).unwrap());
        let has = |generation: u64, header: Option<&[u8]>, data: &[u8]| {
            let envelope = Envelope::parse(header, data).unwrap();
            cache.find(generation, &schema_use(1), &envelope).is_some()
        };
        assert!(has(3, None, &[0, 0, 0, 0, 1, 2, 2, 9]));
        assert!(has(3, Some(&[0, 0, 0, 0, 1, 2, 2]), &[9]));
        assert!(!has(4, None, &[0, 0, 0, 0, 1, 2, 2, 9]));
        assert!(!has(3, None, &[0, 0, 0, 0, 1, 2, 4, 9]));
        assert!(!has(3, Some(&[0, 0, 0, 0, 1, 0]), &[2, 2]));
        assert!(MessagePath::new(&[2; PATH_BYTES_MAX + 1]).is_none());
    }

    #[test]
    fn the_limit_or_a_new_generation_empties_the_cache() {
        let mut cache = AcceptedSchemas::default();
        for id in 0..ACCEPTED_SCHEMAS_MAX + 2 {
            cache.insert(1, schema_use(id), MessagePath::ANY);
        }
        assert_eq!(cache.paths.len(), 2);
        cache.insert(2, schema_use(1), MessagePath::ANY);
        assert_eq!(cache.paths.len(), 1);
    }
}
