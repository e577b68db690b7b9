//! Audited changes to SCRAM credentials, quotas and delegation tokens. Salts, salted passwords and token HMACs are
//! never logged.

use klamm_protocol::messages::*;
use klamm_types::ErrorCode;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Activity, AuditedRequest, Change, ResponseErrors, chunks};
use crate::truncate::truncate;

impl AuditedRequest for AlterUserScramCredentialsRequest {
    fn changes(&self, response: Option<&AlterUserScramCredentialsResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            response
                .results
                .iter()
                .map(|result| (result.user.as_str(), result.error_code))
        });
        let change = |activity, name: &String, details| Change {
            activity,
            kind: "scram_credential",
            name: name.clone(),
            details,
            error: errors.get(&name.as_str()),
        };
        let deletions = self.deletions.iter().map(|item| {
            let details = json!({"mechanism": mechanism(item.mechanism)});
            change(Activity::Delete, &item.name, details)
        });
        let upsertions = self.upsertions.iter().map(|item| {
            let details = json!({"mechanism": mechanism(item.mechanism), "iterations": item.iterations});
            change(Activity::Update, &item.name, details)
        });
        deletions.chain(upsertions).for_each(emit);
    }
}

impl AuditedRequest for AlterClientQuotasRequest {
    fn changes(&self, response: Option<&AlterClientQuotasResponse>, emit: &mut dyn FnMut(Change)) {
        let errors = ResponseErrors::new(response, |response| {
            let entries = response.entries.iter();
            entries.map(|entry| {
                let entity = entry.entity.iter();
                let entity = entity.map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()));
                (entity_name(entity.collect()), entry.error_code)
            })
        });
        let entries = self.entries.iter().filter(|_| !self.validate_only);
        for entry in entries {
            let entity = entry.entity.iter();
            let entity = entity.map(|part| (part.entity_type.as_str(), part.entity_name.as_deref()));
            let name = entity_name(entity.collect());
            for quotas in chunks(&entry.ops) {
                let quotas = quotas.iter().map(|quota| {
                    let value = (!quota.remove).then_some(quota.value);
                    json!({"name": truncate(&quota.key), "value": value})
                });
                emit(Change {
                    activity: Activity::Update,
                    kind: "quota",
                    name: name.clone(),
                    details: json!({"quotas": quotas.collect::<Vec<_>>()}),
                    error: errors.get(&name),
                });
            }
        }
    }
}

impl AuditedRequest for CreateDelegationTokenRequest {
    fn changes(&self, response: Option<&CreateDelegationTokenResponse>, emit: &mut dyn FnMut(Change)) {
        let renewers = self.renewers.iter();
        let renewers = renewers.map(|item| truncate(&format!("{}:{}", item.principal_type, item.principal_name)));
        let mut details = json!({"renewers": renewers.collect::<Vec<_>>()});
        let created = response.filter(|response| response.error_code == 0);
        if let Some(token) = created {
            details["owner"] = truncate(&format!("{}:{}", token.principal_type, token.principal_name)).into();
            details["expires_at"] = token.expiry_timestamp_ms.into();
            details["fingerprint"] = fingerprint(&token.hmac).into();
        }
        emit(Change {
            activity: Activity::Create,
            kind: TOKEN,
            name: created.map_or_else(|| "unknown".to_owned(), |token| token.token_id.clone()),
            details,
            error: response.map(|response| ErrorCode(response.error_code)),
        });
    }
}

impl AuditedRequest for RenewDelegationTokenRequest {
    fn changes(&self, response: Option<&RenewDelegationTokenResponse>, emit: &mut dyn FnMut(Change)) {
        emit(Change {
            activity: Activity::Update,
            kind: TOKEN,
            name: fingerprint(&self.hmac),
            details: expiry_details(response.map(|response| response.expiry_timestamp_ms)),
            error: response.map(|response| ErrorCode(response.error_code)),
        });
    }
}

impl AuditedRequest for ExpireDelegationTokenRequest {
    fn changes(&self, response: Option<&ExpireDelegationTokenResponse>, emit: &mut dyn FnMut(Change)) {
        // A negative expiry period deletes the token immediately. Any other period only updates the token's expiry time.
        let is_deletion = self.expiry_time_period_ms < 0;
        emit(Change {
            activity: if is_deletion {
                Activity::Delete
            } else {
                Activity::Update
            },
            kind: TOKEN,
            name: fingerprint(&self.hmac),
            details: expiry_details(response.map(|response| response.expiry_timestamp_ms)),
            error: response.map(|response| ErrorCode(response.error_code)),
        });
    }
}

fn expiry_details(expires_at: Option<i64>) -> Value {
    json!({"expires_at": expires_at})
}

/// Returns a fingerprint that identifies a delegation token in requests that carry only the token's HMAC. The HMAC cannot
/// be guessed from the fingerprint, because the HMAC is as long and as random as a hash.
fn fingerprint(secret: &[u8]) -> String {
    let hash = Sha256::digest(secret);
    format!("sha256:{}", const_hex::encode(&hash[..FINGERPRINT_BYTES]))
}

fn mechanism(code: i8) -> &'static str {
    match code {
        1 => "SCRAM-SHA-256",
        2 => "SCRAM-SHA-512",
        _ => "UNKNOWN",
    }
}

/// Formats a quota entity, such as `client-id=a, user=<default>`. The parts are sorted because a response may list them in
/// a different order than the request.
fn entity_name(mut parts: Vec<(&str, Option<&str>)>) -> String {
    parts.sort_unstable();
    let parts = parts
        .iter()
        .map(|(kind, name)| format!("{kind}={}", name.unwrap_or("<default>")));
    parts.collect::<Vec<_>>().join(", ")
}

const TOKEN: &str = "delegation_token";
const FINGERPRINT_BYTES: usize = 8;
