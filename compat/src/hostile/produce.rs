//! Tests Produce requests with corrupt, inconsistent or forbidden batches.

use anyhow::Result;
use klamm_builders::{batches, requests};
use klamm_protocol::Records;
use klamm_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};
use klamm_records::{BATCH_OVERHEAD_BYTES, BatchBuilder, BatchSpec, Compression};
use klamm_types::{Timestamp, Uuid};

use super::batch::*;
use super::{Exchange, Row, create_topic};
use crate::node::Node;
use crate::topic;
use crate::wire::WIRE;

const TOPIC: &str = "hostile-produce";
const COMPACTED: &str = "hostile-produce-compacted";
/// The topic for test rows in which Klamm appends more records than Apache Kafka. These rows use a separate topic, so that
/// the offsets in all other rows are the same for both implementations.
const DUPLICATES: &str = "hostile-produce-twice";
/// The topic for wrong offset deltas, which Apache Kafka stores before version 4.4.1.
const DELTAS: &str = "hostile-produce-deltas";
const PIPELINED: &str = "hostile-produce-pipelined";
const SMALL: &str = "hostile-produce-small";
const APPEND_TIME: &str = "hostile-produce-append-time";
const MIN_ISR_TWO: &str = "hostile-produce-two-in-sync";
/// The last version that identifies topics by name. Version 13 uses topic IDs.
const VERSION: i16 = 12;

pub(crate) fn rows(node: &Node) -> Result<Vec<Row>> {
    let id: Uuid = create_topic(node, TOPIC, 2, &[])?.parse()?;
    create_topic(node, COMPACTED, 1, &[("cleanup.policy", "compact")])?;
    create_topic(node, DUPLICATES, 1, &[])?;
    create_topic(node, DELTAS, 1, &[])?;
    create_topic(node, PIPELINED, 1, &[])?;
    create_topic(node, SMALL, 1, &[("max.message.bytes", "200")])?;
    create_topic(node, APPEND_TIME, 1, &[("message.timestamp.type", "LogAppendTime")])?;
    create_topic(node, MIN_ISR_TWO, 1, &[("min.insync.replicas", "2")])?;
    let mut rows = request_fields(id)?;
    rows.extend(headers()?);
    rows.extend(streams()?);
    rows.extend(records()?);
    rows.extend(policies()?);
    rows.extend(producers()?);
    rows.extend(pipelines()?);
    Ok(rows)
}

/// Appends a valid batch, so that the request tables of other modules have records to read.
pub(super) fn append(node: &Node, topic: &str, partition: i32, batch: Vec<u8>) -> Result<()> {
    topic::produce(&mut node.connect()?, topic, partition, batch)?;
    Ok(())
}

/// Returns a row that produces `records`, which may be malformed, to partition 0 of a topic with acks=all.
pub(super) fn produce_row(topic: &str, name: &str, records: Vec<u8>) -> Result<Row> {
    request_row(name, VERSION, &request(topic, 0, Some(records)))
}

fn request(topic: &str, partition: i32, records: Option<Vec<u8>>) -> ProduceRequest {
    let partition = PartitionProduceData {
        index: partition,
        records: records.map(Records::from),
        ..PartitionProduceData::default()
    };
    requests::produce_to_partitions(topic, vec![partition], -1, 10_000)
}

fn request_row(name: &str, version: i16, request: &ProduceRequest) -> Result<Row> {
    requests_row(name, version, std::slice::from_ref(request))
}

fn requests_row(name: &str, version: i16, requests: &[ProduceRequest]) -> Result<Row> {
    let exchanges = requests.iter().map(|request| {
        let bytes = WIRE.encode_request(version, request)?;
        Ok(Exchange {
            bytes,
            response: ("Produce", version),
            expects_no_response: request.acks == 0,
            is_timed: false,
        })
    });
    Ok(Row {
        name: name.to_owned(),
        is_for_controller: false,
        exchanges: exchanges.collect::<Result<_>>()?,
    })
}

/// Returns test rows that pipeline valid requests with an unparsable request. The node responds to the requests that
/// precede the unparsable request, and then closes the connection.
fn pipelines() -> Result<Vec<Row>> {
    let good = || {
        let request = request(PIPELINED, 0, Some(batch(1)));
        WIRE.encode_request(VERSION, &request)
    };
    // The API key and the version follow the length prefix.
    let mut unknown_version = good()?;
    unknown_version.splice(6..8, 99_i16.to_be_bytes());
    let mut truncated_request = good()?;
    truncated_request.truncate(60);
    truncated_request.splice(..4, 56_i32.to_be_bytes());
    let row = |name, bad: Vec<u8>| {
        let bytes = [good()?, bad, good()?].concat();
        Ok::<_, anyhow::Error>(Row::bytes(name, bytes, ("Produce", VERSION)))
    };
    Ok(vec![
        row("a request of an unknown version behind a good one", unknown_version)?,
        row("a request that is cut short behind a good one", truncated_request)?,
    ])
}

fn request_fields(id: Uuid) -> Result<Vec<Row>> {
    let good = request(TOPIC, 0, Some(batch(3)));
    let by_id = |id| {
        let mut request = good.clone();
        request.topic_data.iter_mut().for_each(|topic| topic.topic_id = id);
        request
    };
    let acks = |acks| ProduceRequest { acks, ..good.clone() };
    let unacknowledged = |name: &str, topic: &str, records: Vec<u8>| {
        request_row(name, VERSION, &requests::produce(topic, 0, records, 0, 10_000))
    };
    let once = request(DUPLICATES, 0, Some(batch(3)));
    let mut twice = once.clone();
    twice.topic_data.extend(once.topic_data.clone());
    let mut twice_in_one = once.clone();
    twice_in_one
        .topic_data
        .iter_mut()
        .for_each(|topic| topic.partition_data.extend(topic.partition_data.clone()));
    Ok(vec![
        request_row("a good batch", VERSION, &good)?,
        request_row("version 3", 3, &good)?,
        request_row("by topic id", 13, &by_id(id))?,
        request_row("unknown topic id", 13, &by_id(Uuid::from_u64_pair(7, 8)))?,
        request_row("topic id of zeros", 13, &by_id(Uuid::ZERO))?,
        request_row("unknown topic", VERSION, &request("nosuch", 0, Some(batch(1))))?,
        request_row("bad topic name", VERSION, &request("../x", 0, Some(batch(1))))?,
        request_row("unknown partition", VERSION, &request(TOPIC, 9, Some(batch(1))))?,
        request_row("negative partition", VERSION, &request(TOPIC, -1, Some(batch(1))))?,
        request_row("acks of 7", VERSION, &acks(7))?,
        request_row("acks of -2", VERSION, &acks(-2))?,
        request_row("acks of 0", VERSION, &acks(0))?,
        unacknowledged("acks of 0 and an unknown topic", "nosuch", batch(1))?,
        unacknowledged("acks of 0 and a bad CRC", TOPIC, bad_crc())?,
        request_row(
            "no topics",
            VERSION,
            &ProduceRequest {
                topic_data: vec![],
                ..good.clone()
            },
        )?,
        request_row(
            "negative timeout",
            VERSION,
            &ProduceRequest {
                timeout_ms: -5,
                ..good.clone()
            },
        )?,
        request_row("a topic twice", VERSION, &twice)?,
        request_row("a partition twice", VERSION, &twice_in_one)?,
        request_row(
            "zstd before version 7",
            6,
            &request(TOPIC, 0, Some(compressed(Compression::Zstd { level: 3 }))),
        )?,
    ])
}

fn bad_crc() -> Vec<u8> {
    let mut bytes = batch(3);
    bytes.iter_mut().skip(CRC_POSITION).take(1).for_each(|byte| *byte ^= 1);
    bytes
}

fn compressed(compression: Compression) -> Vec<u8> {
    batch_with_spec(batches::compressed(compression), 20)
}

fn headers() -> Result<Vec<Row>> {
    let row = |name, records| produce_row(TOPIC, name, records);
    let count = |count: i32| overwrite(batch(3), RECORDS_COUNT_POSITION, &count.to_be_bytes());
    let attributes = |bits: i16| overwrite(batch(3), ATTRIBUTES_POSITION, &bits.to_be_bytes());
    let length = |length: i32| overwrite(batch(3), LENGTH_POSITION, &length.to_be_bytes());
    let magic = |magic: u8| overwrite(batch(3), MAGIC_POSITION, &[magic]);
    let last_delta = |delta: i32| overwrite(batch(3), LAST_OFFSET_DELTA_POSITION, &delta.to_be_bytes());
    let max_timestamp = |time: i64| overwrite(batch(3), MAX_TIMESTAMP_POSITION, &time.to_be_bytes());
    let mut truncated = batch(3);
    truncated.pop();
    let mut longer = batch(3);
    longer.push(0);
    Ok(vec![
        request_row("null records", VERSION, &request(TOPIC, 0, None))?,
        row("no bytes of records", vec![])?,
        row("ten bytes of records", vec![0; 10])?,
        row("a header of zeros", vec![0; BATCH_OVERHEAD_BYTES])?,
        row("a batch cut short", truncated)?,
        row("a byte after the batch", longer)?,
        row("two batches", [batch(1), batch(1)].concat())?,
        row("CRC does not match", bad_crc())?,
        row("length of 0", length(0))?,
        row("length of less than a header", length(40))?,
        row("length of more than the bytes", length(1000))?,
        row("length of less than the bytes", length(60))?,
        row("negative length", length(-1))?,
        row("magic 0", magic(0))?,
        row("magic 1", magic(1))?,
        row("magic 3", magic(3))?,
        row("magic -1", magic(0xff))?,
        row("count of 0", count(0))?,
        row("count of -1", count(-1))?,
        row("count of one more", count(4))?,
        row("count of one less", count(2))?,
        row("count of 2^31 - 1", count(i32::MAX))?,
        row("last offset delta of one more", last_delta(3))?,
        row("last offset delta of one less", last_delta(1))?,
        row("negative last offset delta", last_delta(-1))?,
        row(
            "count and delta agree on too many",
            overwrite(count(1000), LAST_OFFSET_DELTA_POSITION, &999i32.to_be_bytes()),
        )?,
        row("codec 5", attributes(5))?,
        row("codec 7", attributes(7))?,
        row("LogAppendTime", attributes(8))?,
        row("transactional", attributes(16))?,
        row("control", attributes(32))?,
        row("delete horizon", attributes(64))?,
        row("unused attribute", attributes(1 << 12))?,
        row("base offset of 500", overwrite(batch(3), 0, &500i64.to_be_bytes()))?,
        row("negative base offset", overwrite(batch(3), 0, &(-9i64).to_be_bytes()))?,
        row("leader epoch of 99", overwrite(batch(3), 12, &99i32.to_be_bytes()))?,
        row("max timestamp that is no record's", max_timestamp(TIMESTAMP.0 + 5))?,
        row("negative max timestamp", max_timestamp(-7i64))?,
    ])
}

fn streams() -> Result<Vec<Row>> {
    let codecs = [
        ("gzip", Compression::Gzip { level: -1 }),
        ("snappy", Compression::Snappy),
        ("lz4", Compression::Lz4 { level: 9 }),
        ("zstd", Compression::Zstd { level: 3 }),
    ];
    let mut rows = Vec::new();
    for (codec, compression) in codecs {
        let row = |name: &str, records| produce_row(TOPIC, &format!("{codec}: {name}"), records);
        let whole = compressed(compression);
        let more = overwrite(whole.clone(), RECORDS_COUNT_POSITION, &21i32.to_be_bytes());
        let more = overwrite(more, LAST_OFFSET_DELTA_POSITION, &20i32.to_be_bytes());
        let fewer = overwrite(whole.clone(), RECORDS_COUNT_POSITION, &19i32.to_be_bytes());
        let fewer = overwrite(fewer, LAST_OFFSET_DELTA_POSITION, &18i32.to_be_bytes());
        let id = (whole.get(ATTRIBUTES_POSITION + 1).copied()).unwrap_or_default();
        let plain = overwrite(batch(3), ATTRIBUTES_POSITION, &[0, id]);
        rows.push(row("a good batch", whole)?);
        rows.push(row("broken stream", corrupt_compressed(compression))?);
        rows.push(row("not compressed at all", plain)?);
        rows.push(row("more records than there are", more)?);
        rows.push(row("fewer records than there are", fewer)?);
    }
    let declared_other = overwrite(compressed(Compression::Zstd { level: 3 }), ATTRIBUTES_POSITION, &[0, 1]);
    rows.push(produce_row(TOPIC, "zstd that claims to be gzip", declared_other)?);
    Ok(rows)
}

fn records() -> Result<Vec<Row>> {
    let row = |name: &str, count, records: &[Vec<u8>]| {
        let batch = with_records(count, &records.concat());
        produce_row(TOPIC, &format!("records: {name}"), batch)
    };
    let value_length = |name: &str, length| row(name, 1, &[record(0, 1, b"k", length, b"v", 0)]);
    let header_count = |name: &str, count| row(name, 1, &[record(0, 1, b"k", 1, b"v", count)]);
    let good = |delta| record(delta, 1, b"k", 1, b"v", 0);
    let deltas = |name: &str, count, records: &[Vec<u8>]| {
        produce_row(
            DELTAS,
            &format!("records: {name}"),
            with_records(count, &records.concat()),
        )
    };
    Ok(vec![
        row("as they should be", 2, &[good(0), good(1)])?,
        row("offset deltas all 0", 2, &[good(0), good(0)])?,
        deltas("offset deltas out of order", 2, &[good(1), good(0)])?,
        deltas("offset deltas with a gap", 2, &[good(0), good(2)])?,
        deltas("negative offset delta", 1, &[good(-1)])?,
        row("key longer than the record", 1, &[record(0, 100, b"k", 1, b"v", 0)])?,
        row("key of length -2", 1, &[record(0, -2, b"", 1, b"v", 0)])?,
        row("value of length -2", 1, &[record(0, 1, b"k", -2, b"", 0)])?,
        value_length("value longer than the record", 100)?,
        value_length("value of 2^31 - 1", i64::from(i32::MAX))?,
        header_count("headers that are not there", 5)?,
        header_count("headers of a negative count", -1)?,
        header_count("headers of 2^31 - 1", i64::from(i32::MAX))?,
        row(
            "a byte inside the record left over",
            1,
            &[vec![0x10, 0, 0, 0, 2, b'k', 2, b'v', 0, 0]],
        )?,
        row(
            "size larger than the batch",
            1,
            &[vec![0x7e, 0, 0, 0, 2, b'k', 2, b'v', 0]],
        )?,
        row("negative size", 1, &[vec![0x01, 0, 0, 0, 2, b'k', 2, b'v', 0]])?,
        row(
            "size as a varint of six bytes",
            1,
            &[vec![0x80, 0x80, 0x80, 0x80, 0x80, 0x01, 0, 0]],
        )?,
        row("bytes after the last", 1, &[good(0), vec![0, 0, 0]])?,
        row("none at all", 1, &[])?,
    ])
}

fn policies() -> Result<Vec<Row>> {
    let mut keyless = BatchBuilder::new(BatchSpec::default());
    keyless.push(TIMESTAMP, Some(b"k"), Some(b"v"));
    keyless.push(TIMESTAMP, None, Some(b"v"));
    let mut wide = BatchBuilder::new(BatchSpec::default());
    wide.push(TIMESTAMP, None, Some(&[b'x'; 300]));
    let at_timestamp = |timestamp: i64| batches::keyless(Timestamp(timestamp), b"v");
    let base = overwrite(batch(1), BASE_TIMESTAMP_POSITION, &(-1i64).to_be_bytes());
    Ok(vec![
        produce_row(COMPACTED, "compacted topic: a record without key", keyless.build())?,
        produce_row(COMPACTED, "compacted topic: a good batch", batch(3))?,
        produce_row(SMALL, "batch larger than max.message.bytes", wide.build())?,
        produce_row(TOPIC, "timestamp of the year 3000", at_timestamp(32_503_680_000_000))?,
        produce_row(TOPIC, "timestamp of 0", at_timestamp(0))?,
        produce_row(TOPIC, "timestamp of -1", at_timestamp(-1))?,
        produce_row(TOPIC, "timestamp of -2", at_timestamp(-2))?,
        produce_row(TOPIC, "base timestamp of -1", base)?,
        produce_row(
            APPEND_TIME,
            "LogAppendTime topic: timestamp of the year 3000",
            at_timestamp(32_503_680_000_000),
        )?,
        produce_row(
            MIN_ISR_TWO,
            "min.insync.replicas above the number of replicas",
            batch(1),
        )?,
    ])
}

fn producers() -> Result<Vec<Row>> {
    let one = |batch| request(TOPIC, 1, Some(batch));
    let all =
        |name, batches: Vec<Vec<u8>>| requests_row(name, VERSION, &batches.into_iter().map(one).collect::<Vec<_>>());
    // Sends two batches of one producer, each with its epoch, base sequence and record count.
    let pair = |name: &str, producer_id: i64, batches: [(i16, i32, usize); 2]| {
        let batches = batches.map(|(epoch, sequence, count)| idempotent(producer_id, epoch, sequence, count));
        requests_row(&format!("producer: {name}"), VERSION, &batches.map(one))
    };
    let transactional = BatchSpec {
        is_transactional: true,
        ..BatchSpec::default()
    };
    let mut named = one(idempotent(900, 0, 0, 1));
    named.transactional_id = Some("nobody".to_owned());
    let mut transaction = one(overwrite(idempotent(901, 0, 0, 1), ATTRIBUTES_POSITION, &[0, 16]));
    transaction.transactional_id = Some("nobody".to_owned());
    Ok(vec![
        all(
            "producer: sequence of -1",
            vec![overwrite(idempotent(800, 0, 0, 1), BASE_SEQUENCE_POSITION, &[0xff; 4])],
        )?,
        all("producer: epoch of -1", vec![idempotent(801, -1, 0, 1)])?,
        all("producer: first sequence of 5", vec![idempotent(802, 0, 5, 1)])?,
        pair("in order", 803, [(0, 0, 2), (0, 2, 2)])?,
        pair("the same batch again", 804, [(0, 0, 2), (0, 0, 2)])?,
        pair("a part of a batch again", 805, [(0, 0, 2), (0, 1, 1)])?,
        pair("a gap", 806, [(0, 0, 2), (0, 3, 1)])?,
        pair("an older epoch", 807, [(3, 0, 1), (2, 1, 1)])?,
        pair("a newer epoch from 0", 808, [(0, 0, 1), (1, 0, 1)])?,
        pair("a newer epoch from 1", 809, [(0, 0, 1), (1, 1, 1)])?,
        pair("sequence that wraps", 810, [(0, i32::MAX, 2), (0, 1, 1)])?,
        all("producer: seven batches, then the second again", {
            let mut batches: Vec<_> = (0..7).map(|n| idempotent(811, 0, n, 1)).collect();
            batches.push(idempotent(811, 0, 1, 1));
            batches
        })?,
        all(
            "transactional batch without a producer",
            vec![batch_with_spec(transactional, 1)],
        )?,
        all(
            "transactional batch without a transactional id",
            vec![overwrite(idempotent(812, 0, 0, 1), ATTRIBUTES_POSITION, &[0, 16])],
        )?,
        request_row("transactional id with an ordinary batch", VERSION, &named)?,
        request_row("transaction that was never begun", VERSION, &transaction)?,
    ])
}
