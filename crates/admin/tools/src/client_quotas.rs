//! Reads and changes the quotas of users, client IDs and IP addresses.

use std::collections::BTreeMap;

use klamm_client::{Admin, ClientError, Target};
use klamm_protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use klamm_protocol::messages::{AlterClientQuotasResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use klamm_types::ErrorCode;

/// The name for each entity type, or `None` for the type's default.
pub(crate) type QuotaEntity = BTreeMap<String, Option<String>>;

pub(crate) async fn read(admin: &Admin) -> Result<BTreeMap<QuotaEntity, BTreeMap<String, f64>>, ClientError> {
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

/// Builds the change of one entity. A limit without a value is removed.
pub(crate) fn to_change<'a>(entity: &QuotaEntity, limits: impl Iterator<Item = (&'a str, Option<f64>)>) -> EntryData {
    let entity = entity.iter().map(|(kind, name)| EntityData {
        entity_type: kind.clone(),
        entity_name: name.clone(),
        ..Default::default()
    });
    let ops = limits.map(|(key, value)| OpData {
        key: key.to_owned(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..Default::default()
    });
    EntryData {
        entity: entity.collect(),
        ops: ops.collect(),
        ..Default::default()
    }
}

/// Returns the result for each entity.
pub(crate) async fn alter(
    admin: &Admin,
    entries: Vec<EntryData>,
    validate_only: bool,
) -> Result<BTreeMap<QuotaEntity, Result<(), ClientError>>, ClientError> {
    let request = AlterClientQuotasRequest {
        entries,
        validate_only,
        ..Default::default()
    };
    let code = |r: &AlterClientQuotasResponse| ErrorCode(r.entries.first().map_or(0, |entry| entry.error_code));
    let response = admin.call("alterClientQuotas", Target::Any, &request, code).await?;
    let results = response.entries.into_iter().map(|entry| {
        let entity = entry
            .entity
            .into_iter()
            .map(|part| (part.entity_type, part.entity_name));
        (
            entity.collect(),
            ClientError::check(entry.error_code, entry.error_message.as_deref()),
        )
    });
    Ok(results.collect())
}

/// Names an entity in messages.
pub(crate) fn describe(entity: &QuotaEntity) -> String {
    let parts = entity.iter().map(|(kind, name)| match name {
        Some(name) => format!("{kind} {name:?}"),
        None => format!("the default {kind}"),
    });
    parts.collect::<Vec<_>>().join(" and ")
}
