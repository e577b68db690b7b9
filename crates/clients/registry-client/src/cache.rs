//! Caches parsed schemas and failed lookups, with limits on their number and their memory.
//!
//! The key includes the subject, because the same ID means different schemas in different contexts.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::Monotonic;
use klamm_schema::SchemaId;
use parking_lot::Mutex;

use crate::{PayloadDecoder, RegistryClient, RegistryError};

pub struct SchemaCache {
    client: RegistryClient,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    by_key: BTreeMap<CacheKey, Entry>,
    bytes: usize,
}

type CacheKey = (SchemaId, String);

#[derive(Clone)]
struct Entry {
    result: Result<PayloadDecoder, RegistryError>,
    bytes: usize,
    expires_at: Monotonic,
}

impl SchemaCache {
    pub const ENTRIES_MAX: usize = 1000;
    /// The limit on the estimated memory of the schemas. A larger schema is cached alone.
    pub const BYTES_MAX: usize = 64 << 20;

    pub fn new(client: RegistryClient) -> Self {
        Self {
            client,
            entries: Mutex::default(),
        }
    }

    /// Returns the decoder for the records of `subject` with this ID. An expired schema is still used while the registry is
    /// unavailable.
    pub async fn decoder(&self, id: SchemaId, subject: &str) -> Result<PayloadDecoder, RegistryError> {
        let clock = &self.client.io.clock;
        let key = (id, subject.to_owned());
        let cached = self.entries.lock().by_key.get(&key).cloned();
        let expired = match cached {
            Some(entry) if clock.monotonic() < entry.expires_at => return entry.result,
            cached => cached.and_then(|entry| entry.result.ok()),
        };
        let (result, lifetime) = match PayloadDecoder::load(&self.client, id, subject).await {
            Ok(decoder) => (Ok(decoder), SCHEMA_LIFETIME),
            Err(error) if error.is_unavailable() => (Ok(expired.ok_or(error)?), OUTAGE_LIFETIME),
            Err(error) => (Err(error), FAILURE_LIFETIME),
        };
        let entry = Entry {
            result: result.clone(),
            bytes: result.as_ref().map_or(0, |decoder| decoder.schema().weight()),
            expires_at: clock.monotonic().plus(lifetime),
        };
        self.entries.lock().insert(key, entry);
        result
    }

    pub fn entries_count(&self) -> usize {
        self.entries.lock().by_key.len()
    }

    /// Returns the estimated memory of the cached schemas.
    pub fn size_bytes(&self) -> usize {
        self.entries.lock().bytes
    }
}

impl Entries {
    /// Adds or replaces an entry. If the cache is full, evicts failures first, and otherwise the oldest schemas.
    fn insert(&mut self, key: CacheKey, entry: Entry) {
        self.remove(&key);
        while self.by_key.len() >= SchemaCache::ENTRIES_MAX || self.bytes + entry.bytes > SchemaCache::BYTES_MAX {
            let evicted = self
                .by_key
                .iter()
                .min_by_key(|(_, entry)| (entry.result.is_ok(), entry.expires_at));
            match evicted.map(|(key, _)| key.clone()) {
                Some(evicted) => self.remove(&evicted),
                None => break,
            }
        }
        self.bytes += entry.bytes;
        self.by_key.insert(key, entry);
    }

    fn remove(&mut self, key: &CacheKey) {
        self.bytes -= self.by_key.remove(key).map_or(0, |entry| entry.bytes);
    }
}

/// Schemas never change, but a registry that was set up again can assign the same ID to another schema.
const SCHEMA_LIFETIME: Duration = Duration::from_secs(600);
/// The time until the next attempt to reload an expired schema, so that an outage does not delay every record.
const OUTAGE_LIFETIME: Duration = Duration::from_secs(60);
const FAILURE_LIFETIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use klamm_io::{sim, time};
    use klamm_schema::Envelope;
    use serde_json::{Value, json};

    use super::*;
    use crate::ErrorKind;
    use crate::testing::MockTransport;

    /// Decodes the byte 0 with the schema ID 1.
    async fn decode(cache: &SchemaCache, subject: &str) -> Result<String, ErrorKind> {
        let envelope = Envelope::parse(None, b"\0\0\0\0\x01\0").unwrap();
        let decoder = cache
            .decoder(envelope.id, subject)
            .await
            .map_err(|error| error.kind())?;
        Ok(String::from_utf8(decoder.decode(&envelope, 100).unwrap()).unwrap())
    }

    fn responses() -> Value {
        json!({"/schemas/ids/1?subject=a": {"schema": "\"int\""}, "/schemas/ids/1?subject=b": {"schema": "\"boolean\""}})
    }

    #[test]
    fn schemas_are_cached_by_subject_and_outlast_an_outage() {
        sim::run(1, |simulation| async move {
            let (registry, client) = MockTransport::connect(&simulation.host("client").io(), responses());
            let cache = SchemaCache::new(client);
            assert_eq!(decode(&cache, "a").await.unwrap(), "0");
            assert_eq!(decode(&cache, "b").await.unwrap(), "false");
            assert_eq!(decode(&cache, "c").await, Err(ErrorKind::NotFound));

            *registry.0.lock() = Value::Null;
            time::sleep(2 * SCHEMA_LIFETIME).await;
            assert_eq!(decode(&cache, "a").await.unwrap(), "0");
            assert_eq!(decode(&cache, "c").await, Err(ErrorKind::Unavailable));

            *registry.0.lock() = json!({});
            assert_eq!(decode(&cache, "b").await, Err(ErrorKind::NotFound));
        });
    }

    #[test]
    fn a_full_cache_evicts_failures_before_schemas() {
        sim::run(1, |simulation| async move {
            let (registry, client) = MockTransport::connect(&simulation.host("client").io(), responses());
            let cache = SchemaCache::new(client);
            let result = cache.decoder(SchemaId::Number(1), "a").await;
            *registry.0.lock() = json!({});
            for number in 0..SchemaCache::ENTRIES_MAX + 10 {
                assert_eq!(decode(&cache, &number.to_string()).await, Err(ErrorKind::NotFound));
            }
            assert_eq!(cache.entries_count(), SchemaCache::ENTRIES_MAX);
            assert_eq!(decode(&cache, "a").await.unwrap(), "0");

            let large = Entry {
                result,
                bytes: SchemaCache::BYTES_MAX,
                expires_at: Monotonic::default(),
            };
            cache.entries.lock().insert((SchemaId::Number(2), String::new()), large);
            assert_eq!((cache.entries_count(), cache.size_bytes()), (1, SchemaCache::BYTES_MAX));
        });
    }
}
