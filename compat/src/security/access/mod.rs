//! Authorization: sends every API in every version as a client with no ACL, with each single ACL, and with combinations
//! of allow and deny ACLs.
//!
//! On a listener without authentication, every client is `User:ANONYMOUS`, and so is the node when it connects to
//! itself. The ACLs therefore distinguish by host: the node and the administrator connect from 127.0.0.1, which may do
//! everything, and the test client connects from [`CLIENT_ADDRESS`].

mod administration;
mod grants;
mod requests;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use klamm_protocol::messages::DeleteTopicsRequest;
use klamm_testkit::{Connection, Reply, decode_json_response, wait_while};
use klamm_types::ErrorCode;
use serde_json::{Map, Value, json};

use crate::case::CaseContext;
use crate::hostile::bombs::check_latency_during;
use crate::identities::AUTHORIZER;
use crate::node::{Node, Properties};
use crate::scenario::{LINES, Scenario};
use crate::topic;
use crate::wire::WIRE;

use grants::{GRANTS, Grant};
use requests::{AssignedIds, EncodedRequest};

const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 7);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The response fields that show which operations and resources the client is authorized for.
const AUTHORIZATION_FIELDS: &[&str] = &[
    "errorCode",
    "name",
    "topic",
    "topicName",
    "groupId",
    "transactionalId",
    "resourceName",
    "authorizedOperations",
    "topicAuthorizedOperations",
    "clusterAuthorizedOperations",
];

const SHARE_STATE_FIELDS: &[&str] = &["errorMessage", "partition"];

/// The outcomes of one request, by API version and then by grant.
type Outcomes = BTreeMap<i16, Vec<(&'static str, String)>>;

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let (mut node, ids) = start(context)?;
    let outcomes_by_api = send_all(&node, &ids)?;
    let apis: Vec<&str> = outcomes_by_api.keys().map(String::as_str).collect();
    let scenario = Scenario::read("access")?.with_steps(apis.into_iter());
    let run_step = |api: &str| outcomes_by_api.get(api).map(format_outcomes).context("no such API")?;
    scenario.run_with(context.implementation, context.options.record, run_step)?;
    node.stop()
}

/// Starts a node whose own address may do everything. The ACLs apply to the node itself, so they are created while
/// `User:ANONYMOUS` is a super user, and the node is then restarted without that setting.
fn start(context: &CaseContext<'_>) -> Result<(Node, AssignedIds)> {
    let properties = Properties::default()
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("auto.create.topics.enable", "false")
        .with("offsets.topic.num.partitions", "1")
        .with("transaction.state.log.num.partitions", "1")
        .with("group.initial.rebalance.delay.ms", "0");
    let with_super_user = properties.clone().with("super.users", "User:ANONYMOUS");
    let mut node = Node::create_with(context.implementation, context.directory, &with_super_user)?;
    let topic_id = topic::create(&node, grants::TOPIC, 1, &[])?;
    let mut administrator = node.connect()?;
    for (key_type, key) in [(0, grants::GROUP), (1, grants::TRANSACTIONAL_ID)] {
        wait_for_coordinator(&mut administrator, key_type, key)?;
    }
    grants::allow_node(&mut administrator)?;
    node.stop()?;
    node.configure(&properties)?;
    node.start()?;
    let mut administrator = node.connect()?;
    for (key_type, key) in [(0, grants::GROUP), (1, grants::TRANSACTIONAL_ID)] {
        wait_for_coordinator(&mut administrator, key_type, key)?;
    }
    topic::wait_for_leaders(&mut administrator, grants::TOPIC, 1)?;
    wait_for_producer_ids(&mut administrator)?;
    let ids = AssignedIds {
        topic_id: topic_id.parse().ok().context("invalid topic ID")?,
    };
    Ok((node, ids))
}

fn wait_for_coordinator(connection: &mut Connection, key_type: i8, key: &str) -> Result<()> {
    let started = Instant::now();
    wait_while(TIMEOUT, POLL_INTERVAL, || {
        let request = json!({"keyType": key_type, "coordinatorKeys": [key]});
        let response = connection.call_json("FindCoordinator", 4, &request)?;
        Ok((response["coordinators"][0]["errorCode"] != 0).then(|| format!("no coordinator for {key}: {response}")))
    })?;
    // Retry, because the coordinator may still be loading its log.
    wait_while(TIMEOUT.saturating_sub(started.elapsed()), POLL_INTERVAL, || {
        let (api, version, request) = match key_type {
            0 => (
                "DescribeGroups",
                5,
                json!({"groups": [key], "includeAuthorizedOperations": false}),
            ),
            _ => ("DescribeTransactions", 0, json!({"transactionalIds": [key]})),
        };
        let response = connection.call_json(api, version, &request)?.to_string();
        let is_loading = [ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, ErrorCode::NOT_COORDINATOR]
            .iter()
            .any(|code| response.contains(&format!("\"errorCode\":{},", code.0)));
        Ok(is_loading.then(|| format!("the coordinator of {key} is still loading: {response}")))
    })
}

/// Waits until the broker can issue producer IDs. The broker returns an error until it has received its first block of IDs
/// from the controller.
fn wait_for_producer_ids(connection: &mut Connection) -> Result<()> {
    let request = json!({"transactionalId": null, "transactionTimeoutMs": 1000, "producerId": -1, "producerEpoch": -1});
    wait_while(TIMEOUT, POLL_INTERVAL, || {
        let response = connection.call_json("InitProducerId", 4, &request)?;
        Ok((response["errorCode"] != 0).then(|| "timed out waiting for a producer ID".to_owned()))
    })
}

/// Sends every request in every API version, once under each set of ACLs.
fn send_all(node: &Node, ids: &AssignedIds) -> Result<BTreeMap<String, Outcomes>> {
    let mut outcomes_by_api = BTreeMap::<String, Outcomes>::new();
    for grant in GRANTS {
        grant.apply(node)?;
        for encoded in requests::all(ids)? {
            let outcome = send(node, &encoded)
                .with_context(|| format!("{} {} with {}", encoded.name, encoded.version, grant.name))?;
            let api_outcomes = outcomes_by_api.entry(encoded.name.clone()).or_default();
            api_outcomes
                .entry(encoded.version)
                .or_default()
                .push((grant.name, outcome));
        }
        Grant::revoke(node)?;
    }
    Ok(outcomes_by_api)
}

fn send(node: &Node, encoded: &EncodedRequest) -> Result<String> {
    let port = if encoded.is_for_controller {
        node.controller_port
    } else {
        node.broker_port
    };
    let mut connection = WIRE.connect_from(CLIENT_ADDRESS, port)?;
    connection.send(&encoded.bytes)?;
    match connection.receive(RESPONSE_TIMEOUT)? {
        Reply::Frame(bytes) => {
            let response = decode_json_response(encoded.api, encoded.version, &bytes)?;
            // Compare error messages only for the share state APIs. The messages of other APIs describe the client and its
            // request.
            let is_share_state_api =
                encoded.api.ends_with("ShareGroupState") || encoded.api.ends_with("ShareGroupStateSummary");
            let fields = if is_share_state_api {
                SHARE_STATE_FIELDS
            } else {
                AUTHORIZATION_FIELDS
            };
            Ok(relevant_fields(&response, fields).unwrap_or(Value::Null).to_string())
        }
        Reply::Closed => Ok("connection closed".to_owned()),
        Reply::Timeout => bail!("no response"),
    }
}

/// Reduces a response to the fields that are relevant to authorization.
fn relevant_fields(value: &Value, field_names: &[&str]) -> Option<Value> {
    match value {
        Value::Array(elements) => {
            let mut relevant: Vec<Value> = elements
                .iter()
                .filter_map(|element| relevant_fields(element, field_names))
                .collect();
            // Sort, because Apache Kafka often returns elements in hash table order.
            relevant.sort_by_key(Value::to_string);
            (!relevant.is_empty()).then_some(relevant.into())
        }
        Value::Object(fields) => {
            let mut relevant = Map::new();
            for (name, field) in fields {
                let code = field.as_i64().and_then(|code| i16::try_from(code).ok());
                let error = code
                    .and_then(|code| ErrorCode(code).name())
                    .filter(|_| name == "errorCode");
                let value = match error {
                    Some(error) => Some(error.into()),
                    // Compare only whether configs are returned, because the set of configs differs between releases.
                    None if name == "configs" => field
                        .as_array()
                        .filter(|configs| !configs.is_empty())
                        .map(|_| "some".into()),
                    None if field_names.contains(&name.as_str()) && !field.is_null() => Some(field.clone()),
                    None => relevant_fields(field, field_names),
                };
                relevant.extend(value.map(|value| (name.clone(), value)));
            }
            (!relevant.is_empty()).then_some(relevant.into())
        }
        _ => None,
    }
}

/// Formats the outcomes of one API. API versions with identical outcomes are listed together, as are ACL sets with the same
/// outcome.
fn format_outcomes(outcomes: &Outcomes) -> Result<String> {
    let mut text = String::new();
    let mut rest: Vec<(&i16, &Vec<(&str, String)>)> = outcomes.iter().collect();
    while let Some((_, first)) = rest.first().copied() {
        let (same, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(|(_, outcome)| *outcome == first);
        let versions: Vec<String> = same.iter().map(|(version, _)| version.to_string()).collect();
        writeln!(text, "versions {}", versions.join(" "))?;
        let mut by_outcome: Vec<(&str, Vec<&str>)> = Vec::new();
        for (grant, outcome) in first {
            match by_outcome.iter_mut().find(|(known, _)| known == outcome) {
                Some((_, grants)) => grants.push(grant),
                None => by_outcome.push((outcome, vec![grant])),
            }
        }
        for (outcome, grants) in by_outcome {
            writeln!(text, "  {}\n    {outcome}", grants.join(", "))?;
        }
        rest = others;
    }
    let lines = text.lines().count();
    writeln!(text, "{LINES}{lines}")?;
    Ok(text)
}

const DENIED_NAMES: usize = 200_000;

/// Checks that a very large request from a client without permissions does not delay other clients.
pub(crate) fn check_denied_names(context: &CaseContext<'_>) -> Result<()> {
    let (mut node, _) = start(context)?;
    check_latency_during(&node, |_| {
        let request = DeleteTopicsRequest {
            topic_names: (0..DENIED_NAMES).map(|number| format!("absent-{number}")).collect(),
            timeout_ms: 10_000,
            ..Default::default()
        };
        let response = WIRE.connect_from(CLIENT_ADDRESS, node.broker_port)?.call(5, &request)?;
        ensure!(
            response.responses.len() == DENIED_NAMES,
            "{} topics",
            response.responses.len()
        );
        Ok(())
    })?;
    node.stop()
}
