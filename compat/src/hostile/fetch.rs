//! Tests Fetch requests with offsets, epochs and fetch sessions that do not exist.

use anyhow::Result;
use serde_json::{Value, json};

use super::batch::batch;
use super::{LONG_WAIT_MS, Row, SESSION_ID, create_topic};
use crate::node::Node;

const TOPIC: &str = "hostile-fetch";
/// The last version that identifies topics by name. Version 13 uses topic IDs.
const VERSION: i16 = 12;

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    let id = create_topic(node, TOPIC, 2, &[])?;
    super::produce::append(node, TOPIC, 0, batch(10))?;
    super::produce::append(node, TOPIC, 0, batch(10))?;
    let mut rows = positions()?;
    rows.extend(limits()?);
    rows.extend(request_fields()?);
    rows.extend(ids(&id)?);
    rows.extend(sessions()?);
    rows.extend(full_responses(node)?);
    rows.extend(unknown_with_idle_partitions(&id)?);
    rows.extend(deleted_within_sessions(node)?);
    Ok(rows)
}

/// Builds one partition of a Fetch request. The fields of `changes` override the defaults.
pub(super) fn partition(changes: Value) -> Value {
    merge(
        json!({"partition": 0, "currentLeaderEpoch": -1, "fetchOffset": 0, "lastFetchedEpoch": -1, "logStartOffset": -1, "partitionMaxBytes": 1_000_000}),
        changes,
    )
}

pub(super) fn fetch(partition: Value, changes: Value) -> Value {
    let topic = json!({"topic": TOPIC, "partitions": [partition]});
    merge(
        json!({"replicaId": -1, "maxWaitMs": 100, "minBytes": 1, "maxBytes": 10_000_000, "isolationLevel": 0, "sessionId": 0,
            "sessionEpoch": -1, "topics": [topic], "forgottenTopicsData": [], "rackId": ""}),
        changes,
    )
}

fn merge(mut base: Value, changes: Value) -> Value {
    if let (Some(base), Value::Object(changes)) = (base.as_object_mut(), changes) {
        base.extend(changes);
    }
    base
}

/// Returns a row that overrides fields of the partition.
fn partition_row(name: &str, changes: Value) -> Result<Row> {
    Row::request(name, "Fetch", VERSION, &fetch(partition(changes), json!({})))
}

/// Returns a row that overrides fields of the request.
fn request_row(name: &str, changes: Value) -> Result<Row> {
    Row::request(name, "Fetch", VERSION, &fetch(partition(json!({})), changes))
}

fn positions() -> Result<Vec<Row>> {
    let row = partition_row;
    Ok(vec![
        row("from the beginning", json!({}))?,
        row("from inside the second batch", json!({"fetchOffset": 15}))?,
        row("from the end", json!({"fetchOffset": 20}))?,
        row("offset beyond the end", json!({"fetchOffset": 21}))?,
        row("offset of 2^63 - 1", json!({"fetchOffset": i64::MAX}))?,
        row("offset of -1", json!({"fetchOffset": -1}))?,
        row("offset of -2^63", json!({"fetchOffset": i64::MIN}))?,
        row("leader epoch as it is", json!({"currentLeaderEpoch": 0}))?,
        row("leader epoch of the future", json!({"currentLeaderEpoch": 5}))?,
        row("leader epoch of -2", json!({"currentLeaderEpoch": -2}))?,
        row(
            "last fetched epoch as it is",
            json!({"lastFetchedEpoch": 0, "fetchOffset": 10}),
        )?,
        row(
            "last fetched epoch of the future",
            json!({"lastFetchedEpoch": 9, "fetchOffset": 10}),
        )?,
        row(
            "last fetched epoch, offset beyond the end",
            json!({"lastFetchedEpoch": 0, "fetchOffset": 50}),
        )?,
        row("unknown partition", json!({"partition": 9}))?,
        row("negative partition", json!({"partition": -1}))?,
        row("an empty partition", json!({"partition": 1}))?,
    ])
}

fn limits() -> Result<Vec<Row>> {
    let limited = |name, bytes: i32| partition_row(name, json!({"partitionMaxBytes": bytes}));
    let negative_wait = fetch(partition(json!({"fetchOffset": 20})), json!({"maxWaitMs": -1}));
    Ok(vec![
        Row::request("version 4", "Fetch", 4, &fetch(partition(json!({})), json!({})))?,
        request_row("max bytes of 0", json!({"maxBytes": 0}))?,
        request_row("max bytes of -1", json!({"maxBytes": -1}))?,
        request_row("max bytes of 1", json!({"maxBytes": 1}))?,
        limited("partition max bytes of 0", 0)?,
        limited("partition max bytes of -1", -1)?,
        limited("partition max bytes of 1", 1)?,
        limited("partition max bytes of one batch and a half", 300)?,
        request_row("min bytes of -1", json!({"minBytes": -1}))?,
        request_row("min bytes that never come", json!({"minBytes": 1_000_000}))?,
        Row::request("negative wait", "Fetch", VERSION, &negative_wait)?,
    ])
}

fn request_fields() -> Result<Vec<Row>> {
    let named = |topic: &str| json!({"topics": [{"topic": topic, "partitions": [partition(json!({}))]}]});
    let twice = json!({"topics": [{"topic": TOPIC, "partitions": [partition(json!({})), partition(json!({"fetchOffset": 10}))]}]});
    Ok(vec![
        request_row("isolation level 9", json!({"isolationLevel": 9}))?,
        request_row("isolation level read_committed", json!({"isolationLevel": 1}))?,
        request_row("replica 1, which is the leader", json!({"replicaId": 1}))?,
        request_row("replica 7, which is nobody", json!({"replicaId": 7}))?,
        request_row("replica -2, the debugging consumer", json!({"replicaId": -2}))?,
        request_row("a partition twice", twice)?,
        request_row("no topics", json!({"topics": []}))?,
        request_row("unknown topic", named("nosuch"))?,
        request_row("bad topic name", named("../x"))?,
        request_row("another cluster's id", json!({"clusterId": "another"}))?,
    ])
}

fn ids(id: &str) -> Result<Vec<Row>> {
    let row = |name, version, id: &str| {
        let topics = json!({"topics": [{"topicId": id, "partitions": [partition(json!({"partitionMaxBytes": 1}))]}]});
        Row::request(name, "Fetch", version, &fetch(Value::Null, topics))
    };
    Ok(vec![
        row("by topic id, version 13", 13, id)?,
        row("by topic id, version 17", 17, id)?,
        row("unknown topic id", 13, "AAAAAAAAAAcAAAAAAAAACA")?,
        row("topic id of zeros", 13, "AAAAAAAAAAAAAAAAAAAAAA")?,
    ])
}

fn sessions() -> Result<Vec<Row>> {
    let session = |id: i32, epoch: i32, changes: Value| {
        let merged = merge(json!({"sessionId": id, "sessionEpoch": epoch}), changes);
        (
            "Fetch",
            VERSION,
            fetch(partition(json!({"partitionMaxBytes": 1})), merged),
        )
    };
    let nothing = || json!({"topics": []});
    let open = || session(0, 0, json!({}));
    let resume = |epoch| session(SESSION_ID, epoch, nothing());
    let forget = json!({"topics": [], "forgottenTopicsData": [{"topic": "nosuch", "partitions": [5]}]});
    Ok(vec![
        Row::requests("session that does not exist", &[session(12345, 1, json!({}))])?,
        Row::requests(
            "session that does not exist, to be closed",
            &[session(12345, -1, json!({}))],
        )?,
        Row::requests("session 0 with epoch 1", &[session(0, 1, json!({}))])?,
        Row::requests("session 0 with epoch -2", &[session(0, -2, nothing())])?,
        // The first response contains the session ID, which the next request then uses.
        Row::requests("a session and its next epoch", &[open(), resume(1)])?,
        Row::requests("a session and a later epoch", &[open(), resume(7)])?,
        Row::requests("a session and the same epoch twice", &[open(), resume(1), resume(1)])?,
        Row::requests(
            "a session that goes on after it was closed",
            &[open(), resume(-1), resume(1)],
        )?,
        Row::requests("forgetting without a session", &[session(0, -1, forget)])?,
    ])
}

/// Returns test rows in which the response reaches its size limit. Every partition has one batch of the same size, and
/// `max_bytes` is smaller than two batches.
fn full_responses(node: &Node) -> Result<Vec<Row>> {
    const FULL: &str = "hostile-fetch-full";
    create_topic(node, FULL, 3, &[])?;
    for partition in 0..3 {
        super::produce::append(node, FULL, partition, batch(10))?;
    }
    let partitions = |offsets: &[(i32, i64)]| {
        let partitions = offsets
            .iter()
            .map(|(index, offset)| partition(json!({"partition": index, "fetchOffset": offset})));
        json!({"topics": [{"topic": FULL, "partitions": partitions.collect::<Vec<_>>()}]})
    };
    let all = || partitions(&[(0, 0), (1, 0), (2, 0)]);
    let size = batch(10).len();
    let row = |name, version, max_bytes: usize, changes| {
        let changes = merge(merge(all(), json!({"maxBytes": max_bytes})), changes);
        Row::request(name, "Fetch", version, &fetch(Value::Null, changes))
    };
    let session = |epoch: i32, topics: Value| {
        let id = if epoch == 0 { 0 } else { SESSION_ID };
        let changes = json!({"sessionId": id, "sessionEpoch": epoch, "maxBytes": size + size / 2});
        ("Fetch", VERSION, fetch(Value::Null, merge(topics, changes)))
    };
    let committed = || json!({"isolationLevel": 1});
    Ok(vec![
        row("no room for a second batch", VERSION, size + size / 2, json!({}))?,
        row("no room for a second batch, version 4", 4, size + size / 2, json!({}))?,
        row("no room for a byte more", VERSION, size, json!({}))?,
        row("no room, read_committed", VERSION, size + size / 2, committed())?,
        row("no room for a byte more, read_committed", VERSION, size, committed())?,
        // The available data exceeds both `min_bytes` and `max_bytes`.
        row(
            "no room for the bytes that are asked for",
            VERSION,
            size + size / 2,
            json!({"minBytes": size + size / 2, "maxWaitMs": LONG_WAIT_MS}),
        )?
        .timed(),
        Row::requests(
            "what had no room comes next",
            &[
                session(0, all()),
                session(1, partitions(&[(0, 10)])),
                session(2, partitions(&[(1, 10)])),
            ],
        )?,
    ])
}

/// Returns fetches that name both a nonexistent partition and an idle partition. The idle partition has no new data, so on
/// its own it would make the fetch wait.
fn unknown_with_idle_partitions(id: &str) -> Result<Vec<Row>> {
    let waits = || json!({"maxWaitMs": LONG_WAIT_MS});
    let row = |name, version, topics: Value| {
        let changes = merge(json!({"topics": topics}), waits());
        Ok::<_, anyhow::Error>(Row::request(name, "Fetch", version, &fetch(Value::Null, changes))?.timed())
    };
    let known = || json!({"topic": TOPIC, "topicId": id, "partitions": [partition(json!({"fetchOffset": 20}))]});
    let unknown =
        || json!({"topic": "nosuch", "topicId": "AAAAAAAAAAcAAAAAAAAACA", "partitions": [partition(json!({}))]});
    let half_known = json!({"topic": TOPIC, "partitions": [partition(json!({"partition": 9})), partition(json!({"fetchOffset": 20}))]});
    let without_field = |topic: Value, field| {
        let mut topic = topic;
        if let Some(fields) = topic.as_object_mut() {
            fields.remove(field);
        }
        topic
    };
    let [by_name, by_id] =
        ["topicId", "topic"].map(|field| json!([without_field(unknown(), field), without_field(known(), field)]));
    Ok(vec![
        row("an unknown topic beside one without news", VERSION, by_name)?,
        row("an unknown topic id beside one without news", 13, by_id)?,
        row(
            "an unknown partition beside one without news",
            VERSION,
            json!([half_known]),
        )?,
        row(
            "nothing but an unknown topic",
            VERSION,
            json!([without_field(unknown(), "topicId")]),
        )?,
        row(
            "nothing but an unknown topic id",
            13,
            json!([without_field(unknown(), "topic")]),
        )?,
    ])
}

/// Returns rows in which one of the two topics of a fetch session is deleted, and in some rows recreated.
fn deleted_within_sessions(node: &Node) -> Result<Vec<Row>> {
    let other = create_topic(node, "hostile-fetch-stays", 1, &[])?;
    let row = |name: &str, number: i32, version, is_recreated: bool| {
        let deleted = &format!("hostile-fetch-gone-{number}");
        let id = create_topic(node, deleted, 1, &[])?;
        let topic = |name: &str, id: &str| {
            let named = match version {
                ..13 => json!({"topic": name}),
                _ => json!({"topicId": id}),
            };
            merge(named, json!({"partitions": [partition(json!({}))]}))
        };
        let topics = json!([topic(deleted, &id), topic("hostile-fetch-stays", &other)]);
        let fetch = |session: i32, epoch: i32, topics: Value, wait_ms: u64| {
            let changes = json!({"sessionId": session, "sessionEpoch": epoch, "topics": topics, "maxWaitMs": wait_ms});
            ("Fetch", version, fetch(Value::Null, changes))
        };
        let delete = json!({"topicNames": [deleted], "timeoutMs": 20_000});
        let create = json!({"topics": [{"name": deleted, "numPartitions": 1, "replicationFactor": 1, "assignments": [], "configs": []}],
            "timeoutMs": 20_000, "validateOnly": false});
        // This fetch acts as a pause: it reads an idle topic and waits until its timeout, which gives the broker time to
        // apply the controller's change.
        let pause = || fetch(0, -1, json!([topic("hostile-fetch-stays", &other)]), LONG_WAIT_MS / 2);
        let mut requests = vec![fetch(0, 0, topics, 0), ("DeleteTopics", 5, delete), pause()];
        if is_recreated {
            requests.extend([("CreateTopics", 4, create), pause()]);
        }
        requests.push(fetch(SESSION_ID, 1, json!([]), LONG_WAIT_MS));
        Ok::<_, anyhow::Error>(Row::requests(name, &requests)?.timed())
    };
    Ok(vec![
        row("a topic deleted within a session", 1, VERSION, false)?,
        row("a topic deleted within a session of ids", 2, 13, false)?,
        row("a topic deleted and made again within a session", 3, VERSION, true)?,
        row("a topic deleted and made again within a session of ids", 4, 13, true)?,
    ])
}
