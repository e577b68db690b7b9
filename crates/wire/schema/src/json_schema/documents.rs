//! Resolves a `$ref` within a schema and its registered references, by reference name, `$id`, anchor and JSON pointer.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use jsonschema::uri;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::abbreviate;
use super::keywords::{Draft, Keywords};
use crate::SchemaError;
use crate::limits::check_name_length;

#[derive(Default)]
pub(super) struct Documents<'a> {
    /// The schema itself comes first.
    resources: Vec<Resource<'a>>,
    by_name: BTreeMap<&'a str, ResourceId>,
    by_uri: BTreeMap<String, ResourceId>,
    by_root: BTreeMap<*const Value, ResourceId>,
    /// The resources with a `$recursiveAnchor` or a `$dynamicAnchor`.
    extensible: BTreeSet<ResourceId>,
}

/// A document, or a subschema with its own `$id`.
struct Resource<'a> {
    root: &'a Value,
    uri: String,
    draft: Draft,
    anchors: BTreeMap<&'a str, &'a Value>,
}

type ResourceId = usize;

/// A value in a document, with the innermost resource that contains it.
#[derive(Clone, Copy)]
pub(super) struct Subschema<'a> {
    pub(super) value: &'a Value,
    resource: ResourceId,
}

impl<'a> Documents<'a> {
    pub(super) fn index(root: &'a Value, references: &'a [(&'a str, Value)]) -> Result<Self, SchemaError> {
        let mut documents = Self::default();
        let first = documents.add_resource(root, join("", ""), Draft::V7)?;
        documents.index_value(root, first)?;
        // The first use of a name wins, and direct references come after their own references.
        for (name, value) in references.iter().rev() {
            let name = name.trim_end_matches('#');
            let schema = &documents.resources[documents.root().resource];
            let resource = documents.add_resource(value, join(&schema.uri, name), schema.draft)?;
            documents.by_name.entry(name).or_insert(resource);
            documents.index_value(value, resource)?;
        }
        Ok(documents)
    }

    pub(super) fn root(&self) -> Subschema<'a> {
        self.locate(self.resources[0].root, 0)
    }

    pub(super) fn child(&self, parent: Subschema<'a>, value: &'a Value) -> Subschema<'a> {
        self.locate(value, parent.resource)
    }

    pub(super) fn draft(&self, subschema: Subschema<'a>) -> Draft {
        self.resources[subschema.resource].draft
    }

    /// Returns whether the target of a `$recursiveRef` or `$dynamicRef` may depend on the path that leads to it.
    pub(super) fn has_dynamic_scopes(&self) -> bool {
        self.extensible.len() > 1
    }

    pub(super) fn resolve(&self, from: Subschema<'a>, reference: &str) -> Result<Subschema<'a>, String> {
        let (address, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let resource = if address.is_empty() {
            from.resource
        } else {
            let uri = join(&self.resources[from.resource].uri, address);
            let found = self.by_uri.get(&uri).or_else(|| self.by_name.get(address));
            *found.ok_or_else(|| {
                format!(
                    "no reference is named {}; register that schema and list it in references",
                    abbreviate(address)
                )
            })?
        };
        let root = self.locate(self.resources[resource].root, resource);
        let target = self.find_fragment(root, &percent_decode_str(fragment).decode_utf8_lossy());
        target.ok_or_else(|| format!("the target of the $ref {} does not exist", abbreviate(reference)))
    }

    fn find_fragment(&self, root: Subschema<'a>, fragment: &str) -> Option<Subschema<'a>> {
        if !fragment.is_empty() && !fragment.starts_with('/') {
            return Some(self.child(root, self.resources[root.resource].anchors.get(fragment)?));
        }
        fragment.split('/').skip(1).try_fold(root, |parent, token| {
            Some(self.child(parent, parent.value.pointer(&format!("/{token}"))?))
        })
    }

    fn locate(&self, value: &'a Value, enclosing: ResourceId) -> Subschema<'a> {
        let resource = self.by_root.get(&ptr::from_ref(value)).copied().unwrap_or(enclosing);
        Subschema { value, resource }
    }

    fn add_resource(&mut self, root: &'a Value, uri: String, inherited: Draft) -> Result<ResourceId, SchemaError> {
        check_name_length(uri.len())?;
        let resource = self.resources.len();
        if resource == RESOURCES_MAX {
            return Err(format!("it has more than {RESOURCES_MAX} subschemas with their own $id").into());
        }
        self.by_uri.entry(uri.clone()).or_insert(resource);
        self.by_root.insert(root, resource);
        let draft = Draft::detect(root).unwrap_or(inherited);
        self.resources.push(Resource {
            root,
            uri,
            draft,
            anchors: BTreeMap::new(),
        });
        Ok(resource)
    }

    fn index_value(&mut self, value: &'a Value, mut resource: ResourceId) -> Result<(), SchemaError> {
        for item in value.as_array().into_iter().flatten() {
            self.index_value(item, resource)?;
        }
        let Some(members) = value.as_object() else {
            return Ok(());
        };
        let draft = self.resources[resource].draft;
        let keywords = Keywords { members, draft };
        let id = keywords.text("$id").or(keywords.text("id")).unwrap_or_default();
        let (address, fragment) = id.split_once('#').unwrap_or((id, ""));
        // Up to draft 7, a `$ref` hides its siblings. Generators rely on the `$id` of a document nevertheless.
        let is_hidden =
            draft < Draft::V2020 && members.contains_key("$ref") && !ptr::eq(value, self.resources[resource].root);
        if !address.is_empty() && !is_hidden {
            let uri = join(&self.resources[resource].uri, address);
            if uri != self.resources[resource].uri {
                resource = self.add_resource(value, uri, draft)?;
            }
        }
        for anchor in [
            Some(fragment),
            keywords.text("$anchor"),
            keywords.text("$dynamicAnchor"),
        ]
        .into_iter()
        .flatten()
        {
            self.resources[resource].anchors.entry(anchor).or_insert(value);
        }
        if value["$recursiveAnchor"] == true || members.contains_key("$dynamicAnchor") {
            self.extensible.insert(resource);
        }
        for (keyword, member) in members {
            match (keyword.as_str(), member) {
                ("const" | "enum" | "default" | "examples", _) => {}
                (
                    "properties" | "patternProperties" | "definitions" | "$defs" | "dependencies" | "dependentSchemas",
                    Value::Object(named),
                ) => {
                    for schema in named.values() {
                        self.index_value(schema, resource)?;
                    }
                }
                _ => self.index_value(member, resource)?,
            }
        }
        Ok(())
    }
}

/// Resolves a relative URI. A reference name need not be a valid URI, and then stays as it is.
fn join(base: &str, relative: &str) -> String {
    let joined = uri::from_str(base).and_then(|base| uri::resolve_against(&base.borrow(), relative));
    joined.map_or_else(|_| relative.to_owned(), |uri| uri.into_string())
}

const RESOURCES_MAX: usize = 20_000;
