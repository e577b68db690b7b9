//! Exports and imports the quotas of users, client IDs and IP addresses.

use klamm_client::{Admin, ClientError};

use super::file::{Backup, QuotaEntry};
use super::import::Importer;
use super::journal::{HAS_OTHER_VALUE, Journal};
use super::section::Section::Quotas;
use crate::client_quotas::{self, read};
use crate::failure::Outcome;

pub(super) async fn export(admin: &Admin, backup: &mut Backup) -> Result<(), ClientError> {
    let quotas = read(admin).await?.into_iter();
    backup.quotas = quotas.map(|(entity, limits)| QuotaEntry { entity, limits }).collect();
    Ok(())
}

pub(super) async fn import(importer: &Importer, entries: &[QuotaEntry], journal: &mut Journal<'_, '_>) -> Outcome {
    if entries.is_empty() {
        return Ok(());
    }
    let existing = read(&importer.admin).await?;
    let mut changes = Vec::new();
    for entry in entries {
        let current = |key: &str| existing.get(&entry.entity)?.get(key);
        let mut limits = entry.limits.clone();
        limits.retain(|key, value| current(key) != Some(&*value));
        if limits.is_empty() {
            journal.unchanged(Quotas);
        }
        for (key, value) in limits.extract_if(.., |key, _| current(key).is_some() && !importer.options.overwrites) {
            journal.skipped(
                Quotas,
                &format!("{key}={value} of {}", entry.subject()),
                HAS_OTHER_VALUE,
            )?;
        }
        if !limits.is_empty() {
            let entity = entry.entity.clone();
            changes.push(QuotaEntry { entity, limits });
        }
    }
    for changes in changes.chunks(ENTITIES_PER_REQUEST_MAX) {
        alter(importer, changes, journal).await?;
    }
    Ok(())
}

async fn alter(importer: &Importer, changes: &[QuotaEntry], journal: &mut Journal<'_, '_>) -> Outcome {
    let to_change = |change: &QuotaEntry| {
        client_quotas::to_change(
            &change.entity,
            change.limits.iter().map(|(key, value)| (key.as_str(), Some(*value))),
        )
    };
    let entries = changes.iter().map(to_change).collect();
    let mut results = client_quotas::alter(&importer.admin, entries, importer.options.is_dry_run).await?;
    for change in changes {
        let limits: Vec<String> = change
            .limits
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let result = results.remove(&change.entity).unwrap_or(Err(ClientError::Closed));
        journal.record(
            Quotas,
            &format!("set {} for {}", limits.join(", "), change.subject()),
            result,
        )?;
    }
    Ok(())
}

const ENTITIES_PER_REQUEST_MAX: usize = 500;
