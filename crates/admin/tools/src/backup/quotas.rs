//! Exports and imports the quotas of users, client IDs and IP addresses.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use klamm_protocol::messages::{AlterClientQuotasResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use klamm_types::ErrorCode;

use super::file::{Backup, QuotaEntity, QuotaEntry};
use super::import::Importer;
use super::journal::{HAS_OTHER_VALUE, Journal};
use super::section::Section::Quotas;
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
    let entry_data = |change: &QuotaEntry| {
        let entity = change.entity.iter().map(|(kind, name)| EntityData {
            entity_type: kind.clone(),
            entity_name: name.clone(),
            ..Default::default()
        });
        let ops = change.limits.iter().map(|(key, value)| OpData {
            key: key.clone(),
            value: *value,
            ..Default::default()
        });
        EntryData {
            entity: entity.collect(),
            ops: ops.collect(),
            ..Default::default()
        }
    };
    let request = AlterClientQuotasRequest {
        entries: changes.iter().map(entry_data).collect(),
        validate_only: importer.options.is_dry_run,
        ..Default::default()
    };
    let code = |r: &AlterClientQuotasResponse| ErrorCode(r.entries.first().map_or(0, |entry| entry.error_code));
    let response = importer
        .admin
        .call("alterClientQuotas", Target::Any, &request, code)
        .await?;
    // The results are not in the order of the request.
    let mut results = BTreeMap::new();
    for entry in response.entries {
        let entity: QuotaEntity = entry
            .entity
            .into_iter()
            .map(|part| (part.entity_type, part.entity_name))
            .collect();
        results.insert(
            entity,
            ClientError::check(entry.error_code, entry.error_message.as_deref()),
        );
    }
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

async fn read(admin: &Admin) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>, ClientError> {
    // A filter without components matches every entity.
    let request = DescribeClientQuotasRequest::default();
    let code = |response: &DescribeClientQuotasResponse| ErrorCode(response.error_code);
    let response = admin.call("describeClientQuotas", Target::Any, &request, code).await?;
    ClientError::check(response.error_code, response.error_message.as_deref())?;
    let entries = response.entries.into_iter().flatten().map(|entry| {
        let entity = entry
            .entity
            .into_iter()
            .map(|part| (part.entity_type, part.entity_name));
        let limits = entry.values.into_iter().map(|limit| (limit.key, limit.value));
        (entity.collect(), limits.collect())
    });
    Ok(entries.collect())
}

const ENTITIES_PER_REQUEST_MAX: usize = 500;
