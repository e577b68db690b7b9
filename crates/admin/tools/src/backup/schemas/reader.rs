//! Reads the contents of a registry: from Klamm's export route, or with the routes that all registries have.

use std::collections::BTreeSet;

use klamm_registry::{Config, Mode, SchemaValue, code, qualify_subject, split_subject};
use klamm_registry_client::{ErrorKind, Method, RegistryClient, encode_subject};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::snapshot::Snapshot;
use crate::failure::{Failure, Outcome, bail, failure};

pub(super) struct Registry {
    pub(super) client: RegistryClient,
    pub(super) is_klamm: bool,
}

impl Registry {
    pub(super) async fn identify(client: RegistryClient) -> Result<Self, Failure> {
        let is_klamm = match client.request(Method::GET, "/v1/metadata/version", None).await {
            Ok(body) => body["commitId"]
                .as_str()
                .is_some_and(|build| build.starts_with("klamm")),
            Err(error) if error.is_unavailable() => return Err(error.into()),
            Err(_) => false,
        };
        Ok(Self { client, is_klamm })
    }

    /// Reads the contents. Other registries cannot list their settings, so those of the scopes in `file` are requested too.
    pub(super) async fn read(&self, file: &Snapshot) -> Result<Snapshot, Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let snapshot = if self.is_klamm {
                self.read_export().await?
            } else {
                self.read_subjects(file).await?
            };
            if let Some(snapshot) = snapshot {
                return Ok(snapshot);
            }
        }
        bail!("the schema registry changed during each of {ATTEMPTS_MAX} attempts to read it; try again");
    }

    /// Returns `None` if the registry changed between two pages.
    async fn read_export(&self) -> Result<Option<Snapshot>, Failure> {
        let mut settings = self.get("/klamm/export").await?;
        let mut snapshot = Snapshot {
            versions: Vec::new(),
            configs: take_field(&mut settings, "configs")?,
            modes: take_field(&mut settings, "modes")?,
            reserved_ids: take_field(&mut settings, "reservedIds")?,
        };
        let mut cursor = (String::new(), i32::MIN);
        loop {
            let mut page = self
                .get(&format!(
                    "/klamm/export?subject={}&version={}",
                    encode_subject(&cursor.0),
                    cursor.1
                ))
                .await?;
            if page["revision"] != settings["revision"] {
                return Ok(None);
            }
            let versions: Vec<SchemaValue> = take_field(&mut page, "versions")?;
            cursor = match versions.last().map(|last| (last.subject.clone(), last.version)) {
                None => return Ok(Some(snapshot)),
                Some(next) if next > cursor => next,
                Some(_) => bail!("the schema registry repeated a page of its export"),
            };
            snapshot.versions.extend(versions);
        }
    }

    /// Returns `None` if the list of subjects changed in the meantime.
    async fn read_subjects(&self, file: &Snapshot) -> Result<Option<Snapshot>, Failure> {
        let subjects: BTreeSet<String> = self.list("/subjects?deleted=true").await?;
        let live: BTreeSet<String> = self.list("/subjects?deleted=false").await?;
        let mut snapshot = Snapshot::default();
        for subject in &subjects {
            self.read_versions(subject, live.contains(subject), &mut snapshot.versions)
                .await?;
        }
        let mut scopes = BTreeSet::from([String::new(), GLOBAL_SCOPE.to_owned()]);
        for scope in snapshot.scopes().chain(file.scopes()) {
            scopes.extend([scope.to_owned(), context_scope(scope)]);
        }
        for scope in scopes {
            if let Some(config) = self.get_setting("config", &scope).await? {
                snapshot.configs.insert(scope.clone(), parse(config)?);
            }
            if let Some(mut body) = self.get_setting("mode", &scope).await? {
                snapshot.modes.insert(scope, take_field(&mut body, "mode")?);
            }
        }
        remove_reported_defaults(&mut snapshot);
        Ok((self.list("/subjects?deleted=true").await? == subjects).then_some(snapshot))
    }

    async fn read_versions(&self, subject: &str, is_live: bool, versions: &mut Vec<SchemaValue>) -> Outcome {
        let path = format!("/subjects/{}/versions", encode_subject(subject));
        let numbers: BTreeSet<i32> = self.list(&format!("{path}?deleted=true")).await?;
        let live: BTreeSet<i32> = if is_live {
            self.list(&format!("{path}?deleted=false")).await?
        } else {
            BTreeSet::new()
        };
        for number in numbers {
            let mut value: SchemaValue = parse(self.get(&format!("{path}/{number}?deleted=true")).await?)?;
            if value.subject != subject {
                bail!("the alias of subject {subject} hides its own versions; remove the alias or the versions");
            }
            value.deleted = !live.contains(&number);
            versions.push(value);
        }
        Ok(())
    }

    /// Reads a whole list. Confluent's registry truncates long ones, and others ignore the offset.
    async fn list<T: DeserializeOwned + Ord>(&self, path: &str) -> Result<BTreeSet<T>, Failure> {
        let mut items = BTreeSet::new();
        while items.len() < LIST_ITEMS_MAX {
            let offset = items.len();
            items.extend(parse::<Vec<T>>(self.get(&format!("{path}&offset={offset}")).await?)?);
            if items.len() == offset {
                return Ok(items);
            }
        }
        bail!("the schema registry lists more than {LIST_ITEMS_MAX} entries at {path}");
    }

    /// Returns `None` if the scope has no such setting. Old registries have no modes and no global context.
    async fn get_setting(&self, resource: &str, scope: &str) -> Result<Option<Value>, Failure> {
        match self
            .client
            .request(Method::GET, &settings_path(resource, scope), None)
            .await
        {
            Ok(body) => Ok(Some(body)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) if resource == "mode" && error.error_code() == Some(code::UNKNOWN_ROUTE) => Ok(None),
            Err(error) if scope == GLOBAL_SCOPE && error.kind() == ErrorKind::Rejected => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn get(&self, path: &str) -> Result<Value, Failure> {
        Ok(self.client.request(Method::GET, path, None).await?)
    }
}

/// Returns the path of a scope's `config` or `mode`.
pub(super) fn settings_path(resource: &str, scope: &str) -> String {
    let separator = if scope.is_empty() { "" } else { "/" };
    format!("/{resource}{separator}{}", encode_subject(scope))
}

/// Returns the scope of the context that contains `scope`.
pub(super) fn context_scope(scope: &str) -> String {
    qualify_subject(split_subject(scope).0, "").into_owned()
}

/// Removes the top-level settings that equal the defaults, because a registry reports those even if none are stored.
fn remove_reported_defaults(snapshot: &mut Snapshot) {
    let is_default = |config: &Config| config.to_update() == serde_json::json!({"compatibility": "BACKWARD"});
    let is_top_level = |scope: &str| scope.is_empty() || scope == GLOBAL_SCOPE;
    if snapshot.configs.get(GLOBAL_SCOPE).is_none_or(is_default) {
        snapshot
            .configs
            .retain(|scope, config| !(is_top_level(scope) && is_default(config)));
    }
    if snapshot
        .modes
        .get(GLOBAL_SCOPE)
        .is_none_or(|mode| *mode == Mode::ReadWrite)
    {
        snapshot
            .modes
            .retain(|scope, mode| !(is_top_level(scope) && *mode == Mode::ReadWrite));
    }
}

fn take_field<T: DeserializeOwned>(body: &mut Value, name: &str) -> Result<T, Failure> {
    parse(body.get_mut(name).map(Value::take).unwrap_or_default())
}

fn parse<T: DeserializeOwned>(body: Value) -> Result<T, Failure> {
    serde_json::from_value(body).map_err(|error| {
        failure!(
            "the schema registry's response is malformed: {:.200}",
            error.to_string()
        )
    })
}

/// The scope from which every context inherits.
pub(super) const GLOBAL_SCOPE: &str = ":.__GLOBAL:";
const ATTEMPTS_MAX: usize = 5;
const LIST_ITEMS_MAX: usize = 10_000_000;
