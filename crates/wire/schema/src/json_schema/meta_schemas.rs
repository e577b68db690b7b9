//! The meta-schemas of all drafts, which a schema can reference without registering them.

use std::collections::BTreeMap;

use referencing::meta;
use serde_json::Value;

/// Returns the meta-schemas that a `$ref` in the documents names, by address.
pub(super) fn find_referenced<'a>(documents: impl Iterator<Item = &'a Value>) -> BTreeMap<String, Value> {
    let mut found = BTreeMap::new();
    let mut pending: Vec<&Value> = documents.collect();
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        pending.extend(value.as_object().into_iter().flat_map(|members| members.values()));
        let Some(reference) = value.get("$ref").and_then(Value::as_str) else {
            continue;
        };
        for (address, schema) in [
            ("http://json-schema.org/draft-04/schema", &meta::DRAFT4),
            ("https://json-schema.org/draft-04/schema", &meta::DRAFT4),
            ("http://json-schema.org/draft-06/schema", &meta::DRAFT6),
            ("https://json-schema.org/draft-06/schema", &meta::DRAFT6),
            ("http://json-schema.org/draft-07/schema", &meta::DRAFT7),
            ("https://json-schema.org/draft-07/schema", &meta::DRAFT7),
        ] {
            if reference.starts_with(address) {
                found.entry(address.to_owned()).or_insert_with(|| Value::clone(schema));
            }
        }
        for address in [DRAFT_2019, DRAFT_2020] {
            if reference.starts_with(address) && !found.contains_key(address) {
                found.extend(load_with_vocabularies(address));
            }
        }
    }
    found
}

/// Returns the documents of a meta-schema that has one for each vocabulary, by address.
fn load_with_vocabularies(address: &str) -> impl Iterator<Item = (String, Value)> {
    let documents = if address == DRAFT_2019 {
        vec![
            &meta::DRAFT201909,
            &meta::DRAFT201909_APPLICATOR,
            &meta::DRAFT201909_CONTENT,
            &meta::DRAFT201909_CORE,
            &meta::DRAFT201909_FORMAT,
            &meta::DRAFT201909_META_DATA,
            &meta::DRAFT201909_VALIDATION,
        ]
    } else {
        vec![
            &meta::DRAFT202012,
            &meta::DRAFT202012_APPLICATOR,
            &meta::DRAFT202012_CONTENT,
            &meta::DRAFT202012_CORE,
            &meta::DRAFT202012_FORMAT_ANNOTATION,
            &meta::DRAFT202012_META_DATA,
            &meta::DRAFT202012_UNEVALUATED,
            &meta::DRAFT202012_VALIDATION,
        ]
    };
    documents.into_iter().map(move |document| {
        let mut document = Value::clone(document);
        replace_dynamic_references(&mut document, address);
        (document["$id"].as_str().unwrap_or_default().to_owned(), document)
    })
}

/// Replaces each dynamic reference with a `$ref` to `root`, which is its target unless another schema extends the meta-schema.
fn replace_dynamic_references(value: &mut Value, root: &str) {
    if let Some(members) = value.as_object_mut() {
        // An object under one of these names is the definition of that keyword.
        let mut remove = |keyword: &str| {
            members.get(keyword).is_some_and(|value| !value.is_object()) && members.remove(keyword).is_some()
        };
        remove("$recursiveAnchor");
        remove("$dynamicAnchor");
        if remove("$recursiveRef") || remove("$dynamicRef") {
            members.insert("$ref".to_owned(), root.into());
        }
        members
            .values_mut()
            .for_each(|member| replace_dynamic_references(member, root));
    }
    for item in value.as_array_mut().into_iter().flatten() {
        replace_dynamic_references(item, root);
    }
}

const DRAFT_2019: &str = "https://json-schema.org/draft/2019-09/schema";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";
