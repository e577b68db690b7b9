//! CreateDelegationToken, RenewDelegationToken and ExpireDelegationToken (KIP-48), and the removal of expired tokens.
//!
//! The caller authorizes token creation. This module checks that only owners and renewers change a token. They identify
//! it by its HMAC, which is not stored but derived from the token ID and the node's secret key
//! ([`klamm_sasl::TokenKey`]).

use std::collections::BTreeMap;

use klamm_machine::Outcome;
use klamm_metadata::{DelegationToken, MetadataImage, split_principal};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RemoveDelegationTokenRecord, RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
};
use klamm_sasl::TokenKey;
use klamm_types::{ErrorCode, Timestamp};

use crate::controller::Decision;
use crate::{ControllerConfig, ControllerResponse, Random, RequestContext};

/// Decides changes to delegation tokens, and indexes the token IDs by the fingerprints of their HMACs.
///
/// Expiry uses the wall-clock time, because brokers compare expiry times with their wall clocks.
///
/// The index contains all current tokens, and also removed tokens that a rollback could restore.
#[derive(Clone)]
pub(crate) struct DelegationTokens {
    /// The secret key from which HMACs are derived, or `None` if delegation tokens are disabled.
    key: Option<TokenKey>,
    lifetime_ms_max: i64,
    renewal_ms_max: i64,
    by_fingerprint: BTreeMap<Vec<u8>, String>,
}

impl DelegationTokens {
    pub(crate) fn new(config: &ControllerConfig, image: &MetadataImage) -> Self {
        let mut tokens = Self {
            key: config.token_key.clone(),
            lifetime_ms_max: config.token_lifetime_ms_max,
            renewal_ms_max: config.token_renewal_ms_max,
            by_fingerprint: BTreeMap::new(),
        };
        image.delegation_tokens.keys().for_each(|id| tokens.insert(id));
        tokens
    }

    pub(crate) fn replay(&mut self, record: &MetadataRecord) {
        if let MetadataRecord::DelegationToken(record) = record {
            self.insert(&record.token_id);
        }
    }

    fn insert(&mut self, id: &str) {
        if let Some(key) = &self.key {
            self.by_fingerprint
                .insert(key.fingerprint(&key.secret(id)), id.to_owned());
        }
    }

    /// Prunes the entries of removed tokens once they make up most of the index. `image` must contain only committed
    /// changes.
    pub(crate) fn prune(&mut self, image: &MetadataImage) {
        let tokens = &image.delegation_tokens;
        if self.by_fingerprint.len() > 2 * tokens.len() + STALE_ENTRIES_MIN {
            self.by_fingerprint.retain(|_, id| tokens.contains_key(id));
        }
    }

    pub(crate) fn create(
        &self,
        image: &MetadataImage,
        context: &RequestContext,
        request: CreateDelegationTokenRequest,
    ) -> Decision {
        let requester = context.principal.clone();
        let owner = match request.owner_principal_name.as_deref().unwrap_or_default() {
            "" => requester.clone(),
            name => format!("{}:{name}", request.owner_principal_type.as_deref().unwrap_or_default()),
        };
        let mut response = CreateDelegationTokenResponse::default();
        (response.principal_type, response.principal_name) = split_principal(&owner);
        if context.api_version >= REQUESTER_IN_RESPONSE {
            let (kind, name) = split_principal(&requester);
            (
                response.token_requester_principal_type,
                response.token_requester_principal_name,
            ) = (kind, name);
        }
        let mut records = Vec::new();
        match self.new_token(image, context, request, owner) {
            Ok((id, secret, token)) => {
                response.issue_timestamp_ms = token.issue_timestamp.0;
                response.expiry_timestamp_ms = token.expiration_timestamp.0;
                response.max_timestamp_ms = token.max_timestamp.0;
                response.hmac = secret.into();
                records.push(token.to_record(&id));
                response.token_id = id;
            }
            Err(code) => response.error_code = code.0,
        }
        Outcome::new(records, ControllerResponse::CreateDelegationToken(response))
    }

    /// Creates a token and returns its ID, its HMAC and the token.
    fn new_token(
        &self,
        image: &MetadataImage,
        context: &RequestContext,
        request: CreateDelegationTokenRequest,
        owner: String,
    ) -> Result<(String, Vec<u8>, DelegationToken), ErrorCode> {
        let now = context.wall_time;
        let key = self.token_key(image)?;
        let lifetime_ms = match request.max_lifetime_ms {
            1.. => request.max_lifetime_ms.min(self.lifetime_ms_max),
            _ => self.lifetime_ms_max,
        };
        let max_timestamp = now.plus_ms(lifetime_ms);
        let renewers = request.renewers.into_iter();
        let renewers = renewers.map(|renewer| match renewer.principal_type.as_str() {
            USER => Ok(format!("{USER}:{}", renewer.principal_name)),
            _ => Err(ErrorCode::INVALID_PRINCIPAL_TYPE),
        });
        let renewers: Vec<String> = renewers.collect::<Result<_, _>>()?;
        let names = renewers.iter().chain([&owner, &context.principal]);
        let names_bytes: usize = names.map(|name| size_of::<String>() + name.len()).sum();
        let tokens = &image.delegation_tokens;
        let are_too_many = tokens.len() >= DELEGATION_TOKENS_MAX || {
            let own = tokens.iter().filter(|(_, token)| token.requester == context.principal);
            tokens.len() >= TOKENS_PER_REQUESTER_MAX && own.count() >= TOKENS_PER_REQUESTER_MAX
        };
        if names_bytes > NAMES_BYTES_MAX || are_too_many {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let token = DelegationToken {
            owner,
            requester: context.principal.clone(),
            renewers,
            issue_timestamp: now,
            max_timestamp,
            expiration_timestamp: now.plus_ms(self.renewal_ms_max).min(max_timestamp),
        };
        let mut random = Random::new(context.seed);
        let mut id = random.uuid().to_string();
        while image.delegation_tokens.contains_key(&id) {
            id = random.uuid().to_string();
        }
        let secret = key.secret(&id);
        Ok((id, secret, token))
    }

    pub(crate) fn renew(
        &self,
        image: &MetadataImage,
        context: &RequestContext,
        request: &RenewDelegationTokenRequest,
    ) -> Decision {
        let now = context.wall_time;
        let renewed = self.find_token(image, &request.hmac).and_then(|(id, token)| {
            if token.is_expired(now) {
                return Err(ErrorCode::DELEGATION_TOKEN_EXPIRED);
            }
            check_renewer(token, context)?;
            let renewal_ms = match request.renew_period_ms {
                1.. => request.renew_period_ms.min(self.renewal_ms_max),
                _ => self.renewal_ms_max,
            };
            Ok(with_expiry(id, token, now.plus_ms(renewal_ms)))
        });
        let (records, expiry, code) = split_outcome(renewed);
        let response = RenewDelegationTokenResponse {
            error_code: code.0,
            expiry_timestamp_ms: expiry.0,
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::RenewDelegationToken(response))
    }

    pub(crate) fn expire(
        &self,
        image: &MetadataImage,
        context: &RequestContext,
        request: &ExpireDelegationTokenRequest,
    ) -> Decision {
        let now = context.wall_time;
        let expired = self.find_token(image, &request.hmac).and_then(|(id, token)| {
            check_renewer(token, context)?;
            match request.expiry_time_period_ms {
                ..0 => Ok((removal_record(id), now)),
                _ if token.is_expired(now) => Err(ErrorCode::DELEGATION_TOKEN_EXPIRED),
                period_ms => Ok(with_expiry(id, token, now.plus_ms(period_ms))),
            }
        });
        let (records, expiry, code) = split_outcome(expired);
        let response = ExpireDelegationTokenResponse {
            error_code: code.0,
            expiry_timestamp_ms: expiry.0,
            ..Default::default()
        };
        Outcome::new(records, ControllerResponse::ExpireDelegationToken(response))
    }

    /// Returns removal records for expired tokens, up to the limit for one decision.
    pub(crate) fn remove_expired(image: &MetadataImage, now: Timestamp) -> Vec<MetadataRecord> {
        let tokens = image.delegation_tokens.iter();
        let expired = tokens.filter(|(_, token)| token.is_expired(now));
        expired.take(REMOVALS_MAX).map(|(id, _)| removal_record(id)).collect()
    }

    fn token_key(&self, image: &MetadataImage) -> Result<&TokenKey, ErrorCode> {
        let key = self.key.as_ref();
        let key = key.ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)?;
        if image.metadata_version().supports_delegation_tokens() {
            Ok(key)
        } else {
            Err(ErrorCode::UNSUPPORTED_VERSION)
        }
    }

    fn find_token<'a>(
        &'a self,
        image: &'a MetadataImage,
        secret: &[u8],
    ) -> Result<(&'a String, &'a DelegationToken), ErrorCode> {
        let id = self.by_fingerprint.get(&self.token_key(image)?.fingerprint(secret));
        let found = id.and_then(|id| Some((id, image.delegation_tokens.get(id)?)));
        found.ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)
    }
}

fn check_renewer(token: &DelegationToken, context: &RequestContext) -> Result<(), ErrorCode> {
    if token.owner == context.principal || token.renewers.contains(&context.principal) {
        Ok(())
    } else {
        Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH)
    }
}

/// Returns the record that sets a token's expiry time, together with the new expiry time. The expiry time is capped at the
/// token's maximum lifetime.
fn with_expiry(id: &str, token: &DelegationToken, end: Timestamp) -> (MetadataRecord, Timestamp) {
    let changed = DelegationToken {
        expiration_timestamp: end.min(token.max_timestamp),
        ..token.clone()
    };
    (changed.to_record(id), changed.expiration_timestamp)
}

fn removal_record(id: &str) -> MetadataRecord {
    MetadataRecord::RemoveDelegationToken(RemoveDelegationTokenRecord {
        token_id: id.to_owned(),
        ..Default::default()
    })
}

/// Converts an outcome into the records to write and the response's expiry time and error code.
fn split_outcome(
    outcome: Result<(MetadataRecord, Timestamp), ErrorCode>,
) -> (Vec<MetadataRecord>, Timestamp, ErrorCode) {
    match outcome {
        Ok((record, expiry)) => (vec![record], expiry, ErrorCode::NONE),
        Err(code) => (Vec::new(), Timestamp::default(), code),
    }
}

/// The only principal type allowed for renewers.
const USER: &str = "User";
/// The first version of CreateDelegationToken whose response names the requester (KIP-373).
const REQUESTER_IN_RESPONSE: i16 = 3;
/// The maximum number of delegation tokens in the cluster. A limit is needed because any authenticated client can create
/// tokens without an ACL, and all nodes keep the tokens in memory for up to a week.
pub const DELEGATION_TOKENS_MAX: usize = 100_000;
/// The maximum number of tokens per requester, so that one requester cannot exhaust the total.
const TOKENS_PER_REQUESTER_MAX: usize = DELEGATION_TOKENS_MAX / 10;
/// The maximum total size of the principal names in one token, which is enough for a few dozen principals.
const NAMES_BYTES_MAX: usize = 2 * 1024;
/// The maximum number of expired tokens removed per decision, as in Kafka.
pub(crate) const REMOVALS_MAX: usize = 1_000;
/// The minimum number of stale index entries that justifies a scan of all tokens.
const STALE_ENTRIES_MIN: usize = 1_000;
