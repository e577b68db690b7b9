//! Tests the permissions and lifetimes that apply when delegation tokens are created, renewed and expired.

use klamm_controller::{ControllerCall, ControllerRequest, ControllerResponse, DELEGATION_TOKENS_MAX, RequestContext};
use klamm_machine::Machine;
use klamm_metadata::{DelegationToken, MetadataVersion};
use klamm_protocol::messages::create_delegation_token_request::CreatableRenewers;
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use crate::cluster::Cluster;

const KEYS: &str = "delegation.token.secret.key=secret\ndelegation.token.max.lifetime.ms=1000\n\
                    delegation.token.expiry.time.ms=300\ndelegation.token.expiry.check.interval.ms=400\n";

fn creation(owner: &str, renewers: &[(&str, &str)], max_lifetime_ms: i64) -> CreateDelegationTokenRequest {
    let renewers = renewers.iter().map(|(kind, name)| CreatableRenewers {
        principal_type: (*kind).to_owned(),
        principal_name: (*name).to_owned(),
        ..Default::default()
    });
    CreateDelegationTokenRequest {
        owner_principal_type: Some("User".to_owned()),
        owner_principal_name: Some(owner.to_owned()),
        renewers: renewers.collect(),
        max_lifetime_ms,
        ..Default::default()
    }
}

fn create(cluster: &mut Cluster, request: CreateDelegationTokenRequest) -> CreateDelegationTokenResponse {
    cluster.principal = "User:alice".to_owned();
    cluster.request_response(request)
}

/// Returns the error code with the time until `expiry_ms`, or with `expiry_ms` itself after an error.
fn remaining_lifetime(cluster: &Cluster, error_code: i16, expiry_ms: i64) -> (ErrorCode, i64) {
    let start_ms = if error_code == 0 { cluster.now.0 } else { 0 };
    (ErrorCode(error_code), expiry_ms - start_ms)
}

/// Renews a token. Returns the error code and the token's remaining lifetime.
fn renew(cluster: &mut Cluster, user: &str, hmac: &[u8], renew_period_ms: i64) -> (ErrorCode, i64) {
    cluster.principal = format!("User:{user}");
    let response: RenewDelegationTokenResponse = cluster.request_response(RenewDelegationTokenRequest {
        hmac: hmac.to_vec().into(),
        renew_period_ms,
        ..Default::default()
    });
    remaining_lifetime(cluster, response.error_code, response.expiry_timestamp_ms)
}

fn expire(cluster: &mut Cluster, user: &str, hmac: &[u8], expiry_time_period_ms: i64) -> (ErrorCode, i64) {
    cluster.principal = format!("User:{user}");
    let response: ExpireDelegationTokenResponse = cluster.request_response(ExpireDelegationTokenRequest {
        hmac: hmac.to_vec().into(),
        expiry_time_period_ms,
        ..Default::default()
    });
    remaining_lifetime(cluster, response.error_code, response.expiry_timestamp_ms)
}

#[test]
fn a_token_gets_the_requested_lifetime_up_to_the_maximum() {
    let mut cluster = Cluster::with_brokers(1, KEYS);
    let now = cluster.now.0;
    for (requested_ms, renewal_ms, lifetime_ms) in [(-1, 300, 1000), (0, 300, 1000), (200, 200, 200), (5000, 300, 1000)]
    {
        let created = create(&mut cluster, creation("", &[("User", "bob")], requested_ms));
        assert_eq!(created.error_code, 0);
        let times = [
            created.issue_timestamp_ms,
            created.expiry_timestamp_ms,
            created.max_timestamp_ms,
        ];
        assert_eq!(times, [now, now + renewal_ms, now + lifetime_ms], "{requested_ms}");
        let token = &cluster.image().delegation_tokens[&created.token_id];
        assert_eq!(
            (token.owner.as_str(), token.requester.as_str()),
            ("User:alice", "User:alice")
        );
        assert_eq!(token.renewers, ["User:bob"]);
    }
    assert_eq!(cluster.image().delegation_tokens.len(), 4);
}

/// Tests the limits on token size and count. The limits are needed because any authenticated client can create tokens, and
/// all nodes keep the tokens in memory.
#[test]
fn tokens_are_limited_in_size_and_number() {
    let mut cluster = Cluster::with_brokers(1, KEYS);
    let first = create(&mut cluster, creation("", &[("User", "bob"); 50], -1));
    assert_eq!(first.error_code, 0);
    let rejected = ErrorCode::POLICY_VIOLATION;
    let long_name = "b".repeat(5000);
    for renewers in [vec![("User", "bob"); 1000], vec![("User", long_name.as_str())]] {
        let response = create(&mut cluster, creation("", &renewers, -1));
        assert_eq!((ErrorCode(response.error_code), response.hmac.len()), (rejected, 0));
    }
    let token = cluster.image().delegation_tokens[&first.token_id].clone();
    let fill = |cluster: &mut Cluster, ids: std::ops::Range<usize>, requester: &dyn Fn(usize) -> String| {
        for id in ids {
            let requester = requester(id);
            let other = DelegationToken {
                requester,
                ..token.clone()
            };
            cluster.write(&other.to_record(&id.to_string()));
        }
    };
    let per_requester_max = DELEGATION_TOKENS_MAX / 10;
    fill(&mut cluster, 1..per_requester_max, &|_| "User:alice".to_owned());
    assert_eq!(create(&mut cluster, creation("", &[], -1)).error_code, rejected.0);
    cluster.principal = "User:bob".to_owned();
    let bobs_response: CreateDelegationTokenResponse = cluster.request_response(creation("", &[], -1));
    assert_eq!(bobs_response.error_code, 0);
    // Fill the cluster up to its limit. Alice's maximum number of tokens and Bob's single token already exist.
    fill(&mut cluster, per_requester_max..DELEGATION_TOKENS_MAX - 1, &|id| {
        format!("User:{}", id % 20)
    });
    cluster.principal = "User:carol".to_owned();
    let carols_response: CreateDelegationTokenResponse = cluster.request_response(creation("", &[], -1));
    assert_eq!(carols_response.error_code, rejected.0);
    assert_eq!(expire(&mut cluster, "alice", &first.hmac, -1), (ErrorCode::NONE, 0));
    assert_eq!(create(&mut cluster, creation("", &[], -1)).error_code, 0);
}

#[test]
fn a_token_can_be_created_for_another_owner() {
    let mut cluster = Cluster::with_brokers(1, KEYS);
    let created = create(&mut cluster, creation("carol", &[], -1));
    let principals = [
        &created.principal_type,
        &created.principal_name,
        &created.token_requester_principal_name,
    ];
    assert_eq!(principals, ["User", "carol", "alice"]);
    // The requester may not renew a token that it created for another owner.
    let mismatch = (ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH, 0);
    assert_eq!(renew(&mut cluster, "alice", &created.hmac, -1), mismatch);
    assert_eq!(renew(&mut cluster, "carol", &created.hmac, -1), (ErrorCode::NONE, 300));
}

#[test]
fn only_owners_and_renewers_change_the_expiry_time() {
    let mut cluster = Cluster::with_brokers(1, KEYS);
    let hmac = create(&mut cluster, creation("", &[("User", "bob")], -1)).hmac;
    let cluster = &mut cluster;
    cluster.now = cluster.now.plus_ms(200);
    assert_eq!(renew(cluster, "bob", &hmac, -1), (ErrorCode::NONE, 300));
    assert_eq!(renew(cluster, "alice", &hmac, 250), (ErrorCode::NONE, 250));
    assert_eq!(renew(cluster, "alice", &hmac, 9000), (ErrorCode::NONE, 300));
    let mismatch = (ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH, 0);
    let unknown = (ErrorCode::DELEGATION_TOKEN_NOT_FOUND, 0);
    assert_eq!(renew(cluster, "eve", &hmac, -1), mismatch);
    assert_eq!(expire(cluster, "eve", &hmac, -1), mismatch);
    assert_eq!(renew(cluster, "alice", b"guessed", -1), unknown);
    // Unlike a renewal, an expiry request can extend the token to its maximum lifetime.
    assert_eq!(expire(cluster, "alice", &hmac, 9000), (ErrorCode::NONE, 800));
    assert_eq!(expire(cluster, "alice", &hmac, 10), (ErrorCode::NONE, 10));
    cluster.now = cluster.now.plus_ms(11);
    let expired = (ErrorCode::DELEGATION_TOKEN_EXPIRED, 0);
    assert_eq!(renew(cluster, "alice", &hmac, -1), expired);
    assert_eq!(expire(cluster, "alice", &hmac, 10), expired);
    assert_eq!(expire(cluster, "bob", &hmac, -1), (ErrorCode::NONE, 0));
    assert_eq!(expire(cluster, "bob", &hmac, -1), unknown);
    assert!(cluster.image().delegation_tokens.is_empty());
}

#[test]
fn expired_tokens_are_removed_periodically() {
    let mut cluster = Cluster::formatted(MetadataVersion::V4_0_IV3, KEYS);
    create(&mut cluster, creation("", &[], 100));
    let long_lived = create(&mut cluster, creation("", &[], -1)).hmac;
    assert_eq!(
        expire(&mut cluster, "alice", &long_lived, 1000),
        (ErrorCode::NONE, 1000)
    );
    let start = cluster.now;
    while let Some(deadline) = cluster.next_deadline().filter(|at| *at <= start.plus_ms(1200)) {
        cluster.now = cluster.now.max(deadline);
        cluster.request(ControllerCall::Deadline);
        let elapsed_ms = cluster.now.ms_since(start);
        let expected = match elapsed_ms {
            ..400 => 2,
            400..1200 => 1,
            _ => 0,
        };
        assert_eq!(
            cluster.image().delegation_tokens.len(),
            expected,
            "after {elapsed_ms} ms"
        );
    }
    assert!(cluster.image().delegation_tokens.is_empty());
}

#[test]
fn creation_requires_a_key_a_recent_metadata_version_and_user_renewers() {
    let check = |version: MetadataVersion, keys: &str, renewer: &str, expected: ErrorCode| {
        let mut cluster = Cluster::formatted(version, keys);
        let rejected = create(&mut cluster, creation("", &[(renewer, "bob")], -1));
        assert_eq!(ErrorCode(rejected.error_code), expected);
        assert_eq!((rejected.principal_name.as_str(), rejected.hmac.len()), ("alice", 0));
        assert!(cluster.image().delegation_tokens.is_empty());
    };
    let new = MetadataVersion::V4_0_IV3;
    check(new, "", "Group", ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED);
    check(
        new,
        "delegation.token.secret.key=\n",
        "User",
        ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED,
    );
    check(MetadataVersion::V3_5_IV2, KEYS, "Group", ErrorCode::UNSUPPORTED_VERSION);
    check(new, KEYS, "Group", ErrorCode::INVALID_PRINCIPAL_TYPE);
}

/// Tests that the token index survives a controller failover and the rollback of a token removal.
#[test]
fn a_token_is_found_after_a_restart_and_a_rollback() {
    let mut cluster = Cluster::with_brokers(1, KEYS);
    let hmac = create(&mut cluster, creation("", &[], -1)).hmac;
    cluster.restart_with(KEYS);
    assert_eq!(renew(&mut cluster, "alice", &hmac, -1), (ErrorCode::NONE, 300));
    let removal = ExpireDelegationTokenRequest {
        hmac: hmac.clone(),
        expiry_time_period_ms: -1,
        ..Default::default()
    };
    let request = ControllerRequest {
        context: RequestContext {
            principal: "User:alice".to_owned(),
            ..RequestContext::new(2)
        },
        call: removal.into(),
    };
    let now = cluster.now;
    let offset = cluster.next_offset;
    let outcome = cluster.controller.decide(now, request);
    assert!(matches!(outcome.response, ControllerResponse::ExpireDelegationToken(_)));
    cluster.controller.replay(offset, &outcome.records[0]);
    assert!(cluster.image().delegation_tokens.is_empty());
    cluster.controller.roll_back_to(offset);
    assert_eq!(renew(&mut cluster, "alice", &hmac, -1), (ErrorCode::NONE, 300));
}
