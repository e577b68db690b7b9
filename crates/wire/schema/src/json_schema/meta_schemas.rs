//! The meta-schemas of drafts 4, 6 and 7, which a schema can reference without registering them.

use std::collections::BTreeMap;

use referencing::meta::{DRAFT4, DRAFT6, DRAFT7};
use serde_json::Value;

/// Returns the meta-schemas that a `$ref` in the documents names, by address.
pub(super) fn find_referenced<'a>(documents: impl Iterator<Item = &'a Value>) -> BTreeMap<&'static str, Value> {
    let mut found = BTreeMap::new();
    let mut pending: Vec<&Value> = documents.collect();
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|members| members.values()));
        let Some(reference) = value.get("$ref").and_then(Value::as_str) else {
            continue;
        };
        for (address, schema) in [
            ("http://json-schema.org/draft-04/schema", &DRAFT4),
            ("https://json-schema.org/draft-04/schema", &DRAFT4),
            ("http://json-schema.org/draft-06/schema", &DRAFT6),
            ("https://json-schema.org/draft-06/schema", &DRAFT6),
            ("http://json-schema.org/draft-07/schema", &DRAFT7),
            ("https://json-schema.org/draft-07/schema", &DRAFT7),
        ] {
            if reference.starts_with(address) {
                found.entry(address).or_insert_with(|| Value::clone(schema));
            }
        }
    }
    found
}
