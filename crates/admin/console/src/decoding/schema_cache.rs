//! The schemas and lookup failures that the console has cached, limited in number and in the size of their source text.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_io::metrics::{Metric, Sample};

use super::SchemaId;
use super::schema::Schema;

#[derive(Default)]
pub(super) struct SchemaCache {
    entries: BTreeMap<SchemaId, CacheEntry>,
    source_bytes: usize,
}

#[derive(Clone)]
pub(super) struct CacheEntry {
    /// The schema, or the reason why the registry's response cannot be used.
    pub(super) result: Result<Arc<Schema>, String>,
    pub(super) source_bytes: usize,
    pub(super) loaded_at: Monotonic,
}

impl SchemaCache {
    /// Returns an entry, even if it has expired.
    pub(super) fn get(&self, id: SchemaId) -> Option<CacheEntry> {
        self.entries.get(&id).cloned()
    }

    /// Adds or replaces an entry. If the cache is full, evicts failures first, and otherwise the oldest schemas.
    pub(super) fn insert(&mut self, id: SchemaId, entry: CacheEntry) {
        self.remove(id);
        while self.entries.len() >= ENTRIES_MAX || self.source_bytes + entry.source_bytes > SOURCE_BYTES_MAX {
            let entries = self.entries.iter();
            match entries.min_by_key(|(_, entry)| (entry.result.is_ok(), entry.loaded_at)) {
                Some((&evicted, _)) => self.remove(evicted),
                None => break,
            }
        }
        self.source_bytes += entry.source_bytes;
        self.entries.insert(id, entry);
    }

    pub(super) fn samples(&self) -> [Sample; 4] {
        [
            (&SCHEMAS, self.entries.len()),
            (&SCHEMAS_LIMIT, ENTRIES_MAX),
            (&SCHEMA_BYTES, self.source_bytes),
            (&SCHEMA_BYTES_LIMIT, SOURCE_BYTES_MAX),
        ]
        .map(|(metric, count)| Sample::count(metric, Vec::new(), count))
    }

    fn remove(&mut self, id: SchemaId) {
        self.source_bytes -= self.entries.remove(&id).map_or(0, |entry| entry.source_bytes);
    }
}

impl CacheEntry {
    pub(super) fn has_expired(&self, now: Monotonic) -> bool {
        let lifetime = if self.result.is_ok() {
            SCHEMA_LIFETIME
        } else {
            FAILURE_LIFETIME
        };
        now.since(self.loaded_at) >= lifetime
    }
}

static SCHEMAS: Metric = Metric {
    name: "klamm_console_schemas",
    mbean: None,
    help: "Number of schemas and failed schema lookups in the console's cache",
};
static SCHEMAS_LIMIT: Metric = Metric {
    name: "klamm_console_schemas_max",
    mbean: None,
    help: "Maximum number of entries in the console's schema cache",
};
static SCHEMA_BYTES: Metric = Metric {
    name: "klamm_console_schema_bytes",
    mbean: None,
    help: "Size of the source text of the schemas in the console's cache",
};
static SCHEMA_BYTES_LIMIT: Metric = Metric {
    name: "klamm_console_schema_bytes_max",
    mbean: None,
    help: "Maximum size of the source text of the schemas in the console's cache",
};

const ENTRIES_MAX: usize = 256;
const SOURCE_BYTES_MAX: usize = 4 << 20;
/// Schemas never change, but a registry that was set up again can assign the same ID to another schema.
const SCHEMA_LIFETIME: Duration = Duration::from_secs(600);
const FAILURE_LIFETIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_evicts_failures_before_schemas() {
        let mut cache = SchemaCache::default();
        let mut insert = |number: i32, result, source_bytes| {
            let loaded_at = Monotonic::default().plus(Duration::from_secs(number as u64));
            cache.insert(
                SchemaId::Number(number),
                CacheEntry {
                    result,
                    source_bytes,
                    loaded_at,
                },
            );
            let has = |number| cache.get(SchemaId::Number(number)).is_some();
            (has(1), has(2), cache.entries.len(), cache.source_bytes >> 20)
        };
        insert(1, Ok(Arc::new(Schema::Json)), 1 << 20);
        insert(2, Ok(Arc::new(Schema::Json)), 2 << 20);
        for number in 3..1000 {
            insert(number, Err(String::new()), 0);
        }
        assert_eq!(insert(1000, Err(String::new()), 0), (true, true, ENTRIES_MAX, 3));
        assert_eq!(insert(1001, Ok(Arc::new(Schema::Json)), 2 << 20), (false, true, 2, 4));
    }
}
