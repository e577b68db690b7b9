//! Applies the schemas of a file to a registry.
//!
//! The order makes an interrupted import repeatable: IDs, versions, configs and then modes, because an alias redirects
//! registrations and a read-only mode rejects all other changes. For the same reason, the first failure stops the import.
//! Changes to different subjects overlap, because Klamm's registry delays each response by a few milliseconds.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt};
use klamm_client::Admin;
use klamm_registry::{Mode, ReservedId, SchemaValue};
use klamm_registry_client::{ErrorKind, Method, RegistryError, encode_subject};
use serde_json::{Value, json};

use super::plan::{Plan, VersionChange, describe_scope};
use super::reader::{Registry, settings_path};
use super::snapshot::{Snapshot, describe, id_of, reservation_of};
use crate::backup::import::ImportOptions;
use crate::backup::journal::{HAS_OTHER_VALUE, Journal};
use crate::backup::section::Section::Schemas;
use crate::failure::{Failure, Outcome, bail, failure};
use crate::registry_locator::RegistryLocator;

/// An import that has no conflicts with the target registry.
pub(in crate::backup) struct SchemaImport<'a> {
    registry: Registry,
    plan: Plan<'a>,
    is_dry_run: bool,
}

impl<'a> SchemaImport<'a> {
    /// Compares the file with the registry, without changing it.
    pub(in crate::backup) async fn prepare(
        locator: &RegistryLocator,
        admin: Option<&Admin>,
        file: &'a Snapshot,
        options: &ImportOptions,
    ) -> Result<Self, Failure> {
        let prepared: Result<Self, Failure> = async {
            let registry = Registry::identify(locator.connect(locator.discover(admin).await?).await?).await?;
            let mut plan =
                Plan::new(file, &registry.read(file).await?, options.overwrites).map_err(Failure::Message)?;
            if !registry.is_klamm {
                // Other registries may reject a reference to a deleted version, so the deletions come last, referrers first.
                let deletions: Vec<_> = plan
                    .versions
                    .extract_if(.., |(change, _)| *change == VersionChange::SoftDelete)
                    .collect();
                plan.versions.extend(deletions.into_iter().rev());
            }
            Ok(Self {
                registry,
                plan,
                is_dry_run: options.is_dry_run,
            })
        }
        .await;
        prepared.map_err(|failure| {
            failure!(
                "{}. To leave out the schemas, use --only",
                failure.to_string().trim_end_matches('.')
            )
        })
    }

    pub(in crate::backup) async fn apply(&self, journal: &mut Journal<'_, '_>) -> Outcome {
        (0..self.plan.unchanged).for_each(|_| journal.unchanged(Schemas));
        for entry in &self.plan.skipped {
            journal.skipped(Schemas, entry, HAS_OTHER_VALUE)?;
        }
        for (value, reason) in &self.plan.rejected {
            journal.failed(
                Schemas,
                &format!("register {} with ID {}", describe(value), value.id),
                reason,
            )?;
        }
        self.reserve_ids(journal).await?;
        let mut remaining = self.plan.versions.len();
        let imported = self.import_versions(&mut remaining, journal).await;
        let restored = self.leave_import_mode(remaining).await;
        imported.and(restored)?;
        for (scope, config) in &self.plan.configs {
            let update = config.to_update();
            let change = format!("set the config of {} to {update}", describe_scope(scope));
            let stored = self
                .send(Method::PUT, &settings_path("config", scope), Some(&update))
                .await
                .map_err(cannot(&change))?;
            journal.record(Schemas, &change, Ok(()))?;
            for (name, value) in update.as_object().into_iter().flatten() {
                if !value.is_null() && stored.get(name).is_none() {
                    journal.skipped(Schemas, &format!("{name} of {}", describe_scope(scope)), UNSUPPORTED)?;
                }
            }
        }
        for (scope, mode) in &self.plan.modes {
            self.set_mode(scope, Some(*mode)).await?;
            journal.record(
                Schemas,
                &format!("set the mode of {} to {}", describe_scope(scope), json!(mode)),
                Ok(()),
            )?;
        }
        Ok(())
    }

    /// Reserves the deleted IDs, and the highest one of each context, so that no concurrent registration takes an ID of the file.
    async fn reserve_ids(&self, journal: &mut Journal<'_, '_>) -> Outcome {
        let deleted = &self.plan.reserved_ids;
        let change = format!("reserve the IDs of permanently deleted schemas ({})", deleted.len());
        if !self.registry.is_klamm {
            if !deleted.is_empty() {
                journal.skipped(Schemas, &change, UNSUPPORTED)?;
            }
            return Ok(());
        }
        let mut highest: BTreeMap<&str, &SchemaValue> = BTreeMap::new();
        for (_, value) in &self.plan.versions {
            let entry = highest.entry(id_of(value).0).or_insert(value);
            if value.id > entry.id {
                *entry = value;
            }
        }
        let ids: Vec<ReservedId> = highest
            .into_values()
            .chain(
                self.plan
                    .rejected
                    .iter()
                    .map(|(value, _)| *value)
                    .filter(|value| value.id >= 0),
            )
            .map(reservation_of)
            .chain(deleted.iter().rev().cloned())
            .collect();
        for ids in ids.chunks(IDS_PER_REQUEST_MAX) {
            self.send(Method::POST, "/klamm/ids", Some(&json!({"reserve": ids})))
                .await
                .map_err(cannot("reserve schema IDs"))?;
        }
        if !deleted.is_empty() {
            journal.record(Schemas, &change, Ok(()))?;
        }
        Ok(())
    }

    /// Applies the changes to versions. `remaining` is the number of those that were not completed.
    async fn import_versions(&self, remaining: &mut usize, journal: &mut Journal<'_, '_>) -> Outcome {
        let subjects = self.plan.subjects.keys();
        self.set_modes(subjects.map(|subject| (*subject, Some(Mode::Import))))
            .await?;
        for round in divide_into_rounds(&self.plan.versions) {
            let changes = round.iter().map(|(change, value)| self.change_version(*change, value));
            let record = |description: String| {
                *remaining -= 1;
                Ok(journal.record(Schemas, &description, Ok(()))?)
            };
            self.run_concurrently(changes, record).await?;
        }
        Ok(())
    }

    /// Passes the results to `record` in order. After a failure, it starts no request, and waits for those in flight.
    async fn run_concurrently<T>(
        &self,
        requests: impl Iterator<Item = impl Future<Output = Result<T, Failure>>>,
        mut record: impl FnMut(T) -> Outcome,
    ) -> Outcome {
        let requests_max = if self.registry.is_klamm {
            CONCURRENT_REQUESTS_MAX
        } else {
            1
        };
        let has_failed = Cell::new(false);
        let mut results = stream::iter(requests.take_while(|_| !has_failed.get())).buffered(requests_max);
        let mut outcome = Ok(());
        while let Some(result) = results.next().await {
            outcome = outcome.and(result.and_then(&mut record));
            has_failed.set(outcome.is_err());
        }
        outcome
    }

    /// Applies one change, and returns its description.
    async fn change_version(&self, change: VersionChange, value: &SchemaValue) -> Result<String, Failure> {
        let path = format!("/subjects/{}/versions", encode_subject(&value.subject));
        if change == VersionChange::SoftDelete {
            let change = format!("soft-delete {}", describe(value));
            self.send(Method::DELETE, &format!("{path}/{}", value.version), None)
                .await
                .map_err(cannot(&change))?;
            return Ok(change);
        }
        let mut body = json!(value);
        if let Some(fields) = body.as_object_mut() {
            fields.retain(|name, _| name != "subject" && name != "deleted");
            // With the GUID, Klamm stores the text without reformatting it.
            fields.extend(
                self.registry
                    .is_klamm
                    .then(|| ("guid".to_owned(), json!(reservation_of(value).guid))),
            );
        }
        let change = format!("register {} with ID {}", describe(value), value.id);
        let response = self
            .send(Method::POST, &path, Some(&body))
            .await
            .map_err(cannot(&change))?;
        if response["id"] != value.id
            || response["version"]
                .as_i64()
                .is_some_and(|version| version != i64::from(value.version))
        {
            bail!("cannot {change}: the registry assigned another ID or version");
        }
        Ok(change)
    }

    /// Restores the subjects' modes. A subject with a pending soft delete stays in IMPORT mode, which makes the next
    /// import complete the delete.
    async fn leave_import_mode(&self, remaining: usize) -> Outcome {
        let mut subjects = self.plan.subjects.clone();
        for (change, value) in self.plan.versions.iter().rev().take(remaining) {
            if *change == VersionChange::SoftDelete {
                subjects.remove(value.subject.as_str());
            }
        }
        self.set_modes(subjects.into_iter()).await
    }

    async fn set_modes(&self, modes: impl Iterator<Item = (&str, Option<Mode>)>) -> Outcome {
        let changes = modes.map(|(subject, mode)| self.set_mode(subject, mode));
        self.run_concurrently(changes, Ok).await
    }

    async fn set_mode(&self, scope: &str, mode: Option<Mode>) -> Outcome {
        let path = settings_path("mode", scope);
        let result = match mode {
            // Without `force`, entering IMPORT mode would purge the soft-deleted versions.
            Some(mode) => {
                self.send(Method::PUT, &format!("{path}?force=true"), Some(&json!({"mode": mode})))
                    .await
            }
            None => self.send(Method::DELETE, &path, None).await,
        };
        match result {
            Err(error) if mode.is_none() && error.kind() == ErrorKind::NotFound => Ok(()),
            result => result
                .map(drop)
                .map_err(cannot(&format!("change the mode of {}", describe_scope(scope)))),
        }
    }

    /// Sends a change. A dry run returns the request's body, which a successful response repeats.
    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, RegistryError> {
        if self.is_dry_run {
            return Ok(body.cloned().unwrap_or_default());
        }
        self.registry.client.request(method, path, body).await
    }
}

/// Groups the changes into rounds whose members are independent. The changes of a subject keep their order, and so do the
/// different texts of one ID. No change overtakes a deletion or a version with references, or is overtaken by one.
fn divide_into_rounds<'a>(changes: &[(VersionChange, &'a SchemaValue)]) -> Vec<Vec<(VersionChange, &'a SchemaValue)>> {
    let is_independent = |(change, value): &(VersionChange, &SchemaValue)| {
        *change != VersionChange::SoftDelete && value.references.is_empty()
    };
    let mut rounds: Vec<Vec<_>> = Vec::new();
    for independent in changes.chunk_by(|first, second| is_independent(first) && is_independent(second)) {
        let first_round = rounds.len();
        let mut next_rounds = BTreeMap::new();
        // The latest text of each ID, and the rounds that it has used.
        let mut texts = BTreeMap::new();
        for &(change, value) in independent {
            let (text, used) = texts.entry(id_of(value)).or_insert((&value.schema, 0..0));
            if std::mem::replace(text, &value.schema) != &value.schema {
                used.start = used.end;
            }
            let next_round = next_rounds.entry(value.subject.as_str()).or_insert(first_round);
            let round = used.start.max(*next_round);
            (*next_round, used.end) = (round + 1, used.end.max(round + 1));
            rounds.resize_with(rounds.len().max(round + 1), Vec::new);
            rounds[round].push((change, value));
        }
    }
    rounds
}

fn cannot(change: &str) -> impl FnOnce(RegistryError) -> Failure {
    move |error| failure!("cannot {change}: {error}")
}

const UNSUPPORTED: &str = "the registry does not support it";
const CONCURRENT_REQUESTS_MAX: usize = 16;
const IDS_PER_REQUEST_MAX: usize = 500;
