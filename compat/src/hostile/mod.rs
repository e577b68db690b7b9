//! Tests malformed and invalid requests against Apache Kafka's responses.
//!
//! Each kind of request has a table, and each row specifies what is sent. The expected results, recorded from Apache
//! Kafka, are stored under the row's name in `scenarios/hostile-*.txt`: the response as JSON, if any, and whether the
//! connection stays open.

mod batch;
pub(crate) mod bombs;
pub(crate) mod classic_groups;
pub(crate) mod codecs;
pub(crate) mod configs;
pub(crate) mod consumer_groups;
pub(crate) mod controller;
pub(crate) mod fetch;
pub(crate) mod frames;
pub(crate) mod half_open;
pub(crate) mod offsets;
pub(crate) mod produce;
pub(crate) mod reads;
pub(crate) mod streams_groups;
pub(crate) mod topics;
pub(crate) mod topology_descriptions;
pub(crate) mod upgrades;
mod voters;

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use klamm_protocol::Request;
use klamm_testkit::{Reply, decode_json_response};
use klamm_types::ErrorCode;
use serde_json::{Value, json};

use crate::node::Node;
use crate::normalize::normalize;
use crate::scenario::Scenario;
use crate::topic::create as create_topic;
use crate::wire::WIRE;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The topic configs added in Kafka 4.4.
const NEW_CONFIGS: &[&str] = &[
    "errors.deadletterqueue.group.enable",
    "max.decompressed.message.bytes",
    "remote.copy.lag.bytes",
    "remote.copy.lag.ms",
];
/// The APIs whose responses contain the quorum's epoch.
const APIS_WITH_EPOCH: &[&str] = &["Vote", "BeginQuorumEpoch", "EndQuorumEpoch", "FetchSnapshot"];
/// The time after which a row that expects no response stops waiting for one.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1000);

/// The maximum wait time of requests whose timing is tested. To allow for busy machines, a response counts as immediate if
/// it arrives within half of this time.
const LONG_WAIT_MS: u64 = 2000;

/// A placeholder for the fetch session ID from the previous response.
const SESSION_ID: i32 = 0x5e55_1041;

/// One row of a test table: the requests that are sent over one connection.
pub(crate) struct Row {
    name: String,
    exchanges: Vec<Exchange>,
    /// Whether the row is sent to the controller instead of the broker.
    is_for_controller: bool,
}

/// The bytes of a request, and how to decode its response.
struct Exchange {
    bytes: Vec<u8>,
    /// The API and version of the response.
    response: (&'static str, i16),
    /// Whether no response is expected.
    expects_no_response: bool,
    /// Whether the result records the timing: an immediate response, or one after the maximum wait, [`LONG_WAIT_MS`].
    is_timed: bool,
}

impl Row {
    /// Creates a row with one request, given as JSON in the format of Kafka's dumps.
    fn request(name: &str, api: &'static str, version: i16, request: &Value) -> Result<Self> {
        Self::requests(name, &[(api, version, request.clone())])
    }

    /// Creates a row with several requests, which are sent in order.
    fn requests(name: &str, requests: &[(&'static str, i16, Value)]) -> Result<Self> {
        let exchanges = requests.iter().map(|(api, version, request)| {
            let bytes = WIRE.encode_json_request(api, *version, request)?;
            Ok(Exchange {
                bytes,
                response: (api, *version),
                expects_no_response: false,
                is_timed: false,
            })
        });
        let exchanges: Result<_> = exchanges.collect();
        Ok(Self {
            name: name.to_owned(),
            exchanges: exchanges.with_context(|| format!("in row `{name}`"))?,
            is_for_controller: false,
        })
    }

    /// Creates a row with one typed request.
    fn typed<R: Request>(name: &str, version: i16, request: &R) -> Result<Self> {
        let frame = WIRE.encode_request(version, request);
        let api = R::NAME.trim_end_matches("Request");
        Ok(Self::bytes(
            name,
            frame.with_context(|| format!("in row `{name}`"))?,
            (api, version),
        ))
    }

    /// Creates a row that sends raw bytes. If the node responds, the response is decoded with the API and version in
    /// `response`.
    fn bytes(name: &str, bytes: Vec<u8>, response: (&'static str, i16)) -> Self {
        let exchange = Exchange {
            bytes,
            response,
            expects_no_response: false,
            is_timed: false,
        };
        Self {
            name: name.to_owned(),
            exchanges: vec![exchange],
            is_for_controller: false,
        }
    }

    /// Sends the row to the controller listener.
    fn sent_to_controller(mut self) -> Self {
        self.is_for_controller = true;
        self
    }

    /// Marks the row as expecting no response.
    fn without_response(mut self) -> Self {
        self.exchanges
            .iter_mut()
            .for_each(|exchange| exchange.expects_no_response = true);
        self
    }

    /// Makes the row's result record whether the response to the last request was immediate or delayed. That request may
    /// wait for up to [`LONG_WAIT_MS`].
    fn timed(mut self) -> Self {
        if let Some(last) = self.exchanges.last_mut() {
            last.is_timed = true;
        }
        self
    }

    /// Sends the row over a new connection and returns the outcome as text.
    fn execute(&self, node: &Node) -> Result<String> {
        let port = if self.is_for_controller {
            node.controller_port
        } else {
            node.broker_port
        };
        let mut connection = WIRE.connect(port)?;
        let mut text = String::new();
        let mut session = SESSION_ID;
        for exchange in &self.exchanges {
            let sent_at = Instant::now();
            connection.send(&with_session(&exchange.bytes, session))?;
            let timeout = if exchange.expects_no_response {
                NO_RESPONSE_TIMEOUT
            } else {
                RESPONSE_TIMEOUT
            };
            match connection.receive(timeout)? {
                Reply::Frame(bytes) => {
                    let (api, version) = exchange.response;
                    match decode_json_response(api, version, &bytes) {
                        Ok(mut response) => {
                            if let Some(id) = mask_session_id(&mut response) {
                                session = id;
                            }
                            writeln!(
                                text,
                                "{}",
                                mask_member_ids(&normalize(&normalize_response(api, response).to_string(), node))
                            )?;
                        }
                        Err(e) => writeln!(text, "{} bytes: {e:#}", bytes.len())?,
                    }
                    if exchange.is_timed {
                        let has_waited = sent_at.elapsed() * 2 > Duration::from_millis(LONG_WAIT_MS);
                        text += if has_waited { "after its wait\n" } else { "at once\n" };
                    }
                }
                Reply::Closed => {
                    text += "connection closed\n";
                    return Ok(text);
                }
                Reply::Timeout => {
                    text += "connection silent\n";
                    return Ok(text);
                }
            }
        }
        // Check whether the connection is still open, because a server may respond and then close the connection.
        let end = if connection.call_json("ApiVersions", 0, &json!({})).is_ok() {
            "open"
        } else {
            "closed"
        };
        writeln!(text, "connection {end}")?;
        Ok(text)
    }
}

/// Replaces the [`SESSION_ID`] placeholder in a request with the actual session ID.
fn with_session(bytes: &[u8], session: i32) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let placeholder = SESSION_ID.to_be_bytes();
    let position = bytes
        .windows(placeholder.len())
        .position(|window| window == placeholder);
    if let Some(target) = position.and_then(|position| bytes.get_mut(position..position + placeholder.len())) {
        target.copy_from_slice(&session.to_be_bytes());
    }
    bytes
}

/// Masks the random fetch session ID in a response, and returns the original ID.
fn mask_session_id(response: &mut Value) -> Option<i32> {
    let field = response.get_mut("sessionId")?;
    let id = i32::try_from(field.as_i64()?).ok().filter(|id| *id != 0)?;
    *field = "some session".into();
    Some(id)
}

/// Sends all rows, and either compares the outcomes with `scenarios/NAME.txt` or records them there.
pub(crate) fn run(name: &str, rows: &[Row], node: &Node, record: bool) -> Result<()> {
    let names = rows.iter().map(|row| row.name.as_str());
    let scenario = Scenario::read(name)?.with_steps(names);
    let run_step = |name: &str| {
        let row = rows.iter().find(|row| row.name == name).context("no such row")?;
        row.execute(node)
    };
    scenario.run_with(node.implementation, record, run_step)
}

/// Normalizes a response: error codes become names, and the lists of API versions and features are removed because a
/// separate case tests them.
fn normalize_response(api: &str, mut response: Value) -> Value {
    if api == "ApiVersions" {
        response =
            json!({"errorCode": response["errorCode"], "knows": response["apiKeys"].as_array().map(|_| "some APIs")});
    }
    if api == "Metadata" && response["topics"].as_array().is_some_and(|topics| topics.len() > 2) {
        response["topics"] = "all topics".into();
    }
    if APIS_WITH_EPOCH.contains(&api) {
        mask_epoch(&mut response);
    }
    sort_configs(&mut response);
    name_error_codes(&mut response);
    response
}

/// Masks the Java-style UUID at the end of the member IDs that coordinators assign in classic groups.
pub(crate) fn mask_member_ids(text: &str) -> String {
    const PARTS: [usize; 5] = [8, 4, 4, 4, 12];
    let is_uuid = |text: &str| {
        let parts: Vec<&str> = text.split('-').collect();
        parts.len() == PARTS.len()
            && parts.iter().zip(PARTS).all(|(part, length)| part.len() == length)
            && parts
                .iter()
                .all(|part| part.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let length = PARTS.iter().sum::<usize>() + PARTS.len() - 1;
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if rest.get(..length).is_some_and(is_uuid) {
            masked.push_str("UUID");
            rest = rest.get(length..).unwrap_or_default();
        } else {
            masked.push(c);
            rest = rest.get(c.len_utf8()..).unwrap_or_default();
        }
    }
    masked
}

/// Sorts the configs in a response, because Apache Kafka returns them in hash table order. Also removes the configs that
/// older Kafka releases do not have.
fn sort_configs(response: &mut Value) {
    // Configs are under `results` in DescribeConfigs and under `topics` in CreateTopics.
    let Some(fields) = response.as_object_mut() else { return };
    for result in fields.values_mut().filter_map(Value::as_array_mut).flatten() {
        if let Some(configs) = result.get_mut("configs").and_then(Value::as_array_mut) {
            configs.retain(|config| !config["name"].as_str().is_some_and(|name| NEW_CONFIGS.contains(&name)));
            configs.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        }
    }
}

/// Masks leader epochs, because the number of elections of the only voter differs between runs.
fn mask_epoch(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                match field.as_i64() {
                    Some(1..) if name == "leaderEpoch" => *field = "now".into(),
                    _ => mask_epoch(field),
                }
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(mask_epoch),
        _ => {}
    }
}

fn name_error_codes(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let code = field.as_i64().and_then(|code| i16::try_from(code).ok());
                match code.and_then(|code| ErrorCode(code).name()) {
                    Some(error) if name == "errorCode" => *field = error.into(),
                    _ => name_error_codes(field),
                }
            }
        }
        Value::Array(elements) => elements.iter_mut().for_each(name_error_codes),
        _ => {}
    }
}
