//! Fetches the direct and indirect references of a schema, and parses the schema with them.

use std::collections::BTreeSet;

use klamm_schema::limits::{REFERENCES_MAX, SCHEMA_BYTES_MAX};
use klamm_schema::{ResolvedReference, Schema, Strictness};

use crate::{Reference, RegisteredSchema, RegistryClient, RegistryError};

/// A step of the depth-first search. An explicit stack keeps a long chain of references off the thread's stack.
enum Step {
    Fetch(Reference),
    /// All dependencies of this schema have been fetched.
    Finish {
        name: String,
        text: String,
    },
}

impl RegistryClient {
    /// Parses a schema with all its references. Parsing is lenient, because the registry decides which schemas are valid.
    pub async fn compile(&self, root: &RegisteredSchema) -> Result<Schema, RegistryError> {
        let schema_type = root.parsed_type()?;
        let referenced = self.fetch_references(root).await?;
        let text = root.schema.clone();
        let parse = move || {
            let references: Vec<_> = referenced
                .iter()
                .map(|(name, text)| ResolvedReference { name, text })
                .collect();
            Schema::parse(schema_type, &text, &references, Strictness::Lenient)
        };
        self.io
            .disk_threads
            .compute(parse)
            .await
            .map_err(RegistryError::invalid)
    }

    /// Returns the name and the text of each reference, after those that it depends on.
    async fn fetch_references(&self, root: &RegisteredSchema) -> Result<Vec<(String, String)>, RegistryError> {
        let steps_of = |schema: &RegisteredSchema| {
            schema
                .qualified_references()
                .into_iter()
                .rev()
                .map(Step::Fetch)
                .collect::<Vec<_>>()
        };
        let mut steps = steps_of(root);
        let mut visited = BTreeSet::new();
        let mut finished = Vec::new();
        let mut text_bytes = root.schema.len();
        while let Some(step) = steps.pop() {
            match step {
                Step::Finish { name, text } => finished.push((name, text)),
                Step::Fetch(reference) if visited.contains(&reference) => {}
                Step::Fetch(reference) => {
                    let fetched = self.fetch_reference(&reference).await?;
                    let dependencies = steps_of(&fetched);
                    text_bytes += fetched.schema.len();
                    if visited.len().max(dependencies.len()) >= REFERENCES_MAX || text_bytes > SCHEMA_BYTES_MAX {
                        return Err(RegistryError::invalid(format!(
                            "it has more than {REFERENCES_MAX} references, or exceeds {} MiB with them",
                            SCHEMA_BYTES_MAX >> 20
                        )));
                    }
                    steps.push(Step::Finish {
                        name: reference.name.clone(),
                        text: fetched.schema,
                    });
                    steps.extend(dependencies);
                    visited.insert(reference);
                }
            }
        }
        Ok(finished)
    }

    async fn fetch_reference(&self, reference: &Reference) -> Result<RegisteredSchema, RegistryError> {
        let Reference { subject, version, .. } = reference;
        let fetched = self.version(subject, (*version != -1).then_some(*version)).await;
        fetched.map_err(|error| error.prefixed(format!("for its reference to version {version} of {subject}, ")))
    }
}

#[cfg(test)]
mod tests {
    use klamm_io::sim;
    use klamm_schema::SchemaId;
    use serde_json::json;

    use crate::testing::MockTransport;

    #[test]
    fn references_are_fetched_once_from_the_schemas_context_with_dependencies_first() {
        sim::run(1, |simulation| async move {
            let to = |subject: &str| json!({"name": subject, "subject": subject, "version": 1});
            let (_, client) = MockTransport::connect(
                &simulation.host("client").io(),
                json!({
                    "/schemas/ids/1?subject=t": {"schema": "", "references": [to("a"), to("b")]},
                    "/schemas/ids/1/versions?deleted=true&subject=t": [{"subject": ":.c:t", "version": 1}],
                    "/subjects/%3A.c%3Aa/versions/1?deleted=true": {"schema": "A", "references": [to("b")]},
                    "/subjects/%3A.c%3Ab/versions/1?deleted=true": {"schema": "B", "references": [to("a"), to(":.d:x")]},
                    "/subjects/%3A.d%3Ax/versions/1?deleted=true": {"schema": "X"},
                }),
            );
            let root = client.schema(SchemaId::Number(1), "t").await.unwrap();
            let references = client.fetch_references(&root).await.unwrap();
            assert_eq!(references.into_iter().map(|(_, text)| text).collect::<String>(), "XBA");
        });
    }
}
