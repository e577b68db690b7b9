//! Sends one batch to one partition and classifies the response.

use bytes::Bytes;
use klamm_builders::{batches, requests};
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_records::{BatchBuilder, BatchSpec, Compression};
use klamm_types::{ErrorCode, Timestamp};

use crate::durability::{Acks, Tick};
use crate::history::{Observation, PartitionKey};
use crate::link::{Link, NEWEST, Route};
use crate::topics::LiveTopic;
use crate::value::{self, ValueId};
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProduceOutcome {
    Acked {
        base_offset: i64,
    },
    /// The node rejected the batch.
    Rejected(ErrorCode),
    /// The batch may have been appended. Holds the error code if there was a response, or if an `acks=0` batch could not be sent.
    Unknown(Option<ErrorCode>),
}

#[derive(Clone, Debug)]
pub struct Batch {
    pub bytes: Bytes,
}

/// The producer ID, epoch and sequence of an idempotent batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    pub producer_id: i64,
    pub epoch: i16,
    pub base_sequence: i32,
}

impl Batch {
    pub fn plain(random: &SimRandom, values: &[ValueId], now: Timestamp) -> Self {
        Self::build(random, values, now, BatchSpec::default())
    }

    pub fn idempotent(random: &SimRandom, values: &[ValueId], now: Timestamp, sequence: ProducerSequence) -> Self {
        let spec = batches::idempotent(sequence.producer_id, sequence.epoch, sequence.base_sequence);
        Self::build(random, values, now, spec)
    }

    fn build(random: &SimRandom, values: &[ValueId], now: Timestamp, spec: BatchSpec) -> Self {
        let codecs = [
            Compression::None,
            Compression::None,
            Compression::Gzip { level: 1 },
            Compression::Snappy,
            Compression::Lz4 { level: 1 },
            Compression::Zstd { level: 1 },
        ];
        let mut builder = BatchBuilder::new(BatchSpec {
            compression: codecs[random.below(codecs.len() as u64) as usize],
            ..spec
        });
        for value in values {
            let padding = if random.one_in(10) {
                random.between(0, 600)
            } else {
                random.between(0, 40)
            };
            let bytes = value::encode(*value, padding as usize);
            let key = random.one_in(2).then_some(&b"key"[..]);
            builder.push(now, key, Some(&bytes));
        }
        Self {
            bytes: builder.build().into(),
        }
    }
}

/// Records in the history the outcome of a batch that was sent at `call`.
pub fn record_outcome(
    world: &World,
    link: &Link,
    key: PartitionKey,
    call: Tick,
    values: &[ValueId],
    acks: i16,
    outcome: ProduceOutcome,
) {
    let values = values.to_vec();
    let observation = match outcome {
        ProduceOutcome::Acked { base_offset } => Observation::Acked {
            values,
            base_offset,
            acks: if acks == ACKS_ALL { Acks::All } else { Acks::Leader },
        },
        ProduceOutcome::Rejected(_) => Observation::Rejected { values },
        ProduceOutcome::Unknown(_) => return,
    };
    let node = link.last_responder();
    world.history.record_response(link.name(), key, node, call, observation);
}

/// Sends the batch once, by topic ID or, for a topic that is never recreated, sometimes by name.
pub async fn call(
    world: &World,
    link: &mut Link,
    topic: &LiveTopic,
    partition: i32,
    batch: &Batch,
    acks: i16,
    random: &SimRandom,
) -> ProduceOutcome {
    let by_name = topic.is_stable && random.one_in(3);
    let records = batch.bytes.to_vec();
    let request = requests::produce((topic.name.as_str(), topic.id), partition, records, acks, 2000);
    let to = Route::Leader(topic.id, partition);
    if acks == 0 {
        let sent = link.send_unanswered(to, &request).await;
        world
            .verdict
            .trace(|| format!("produce {}-{partition} acks=0: {sent:?}", topic.name));
        return ProduceOutcome::Unknown(sent.err().map(|_| ErrorCode::NETWORK_EXCEPTION));
    }
    let version = if by_name { FIRST_VERSION_WITH_IDS - 1 } else { NEWEST };
    let was_disk_hanging = world.phase.is_disk_hanging();
    let outcome = match link.call(to, &request, version).await {
        Ok(response) => {
            let topic_response = response.responses.first();
            match topic_response.and_then(|topic_response| topic_response.partition_responses.first()) {
                Some(reply) if reply.index != partition => ProduceOutcome::Unknown(None),
                Some(reply) => {
                    link.handle_error(ErrorCode(reply.error_code));
                    check_replica_requirement(world, topic, partition, ErrorCode(reply.error_code));
                    interpret(ErrorCode(reply.error_code), reply.base_offset)
                }
                None => ProduceOutcome::Unknown(None),
            }
        }
        Err(_) => ProduceOutcome::Unknown(None),
    };
    world
        .verdict
        .trace(|| format!("produce {}-{partition} acks={acks}: {outcome:?}", topic.name));
    if was_disk_hanging && world.phase.is_disk_hanging() {
        check_waiting(world, topic, partition, outcome);
    }
    outcome
}

/// Checks that a write waits for a hung disk instead of failing with a storage error.
fn check_waiting(world: &World, topic: &LiveTopic, partition: i32, outcome: ProduceOutcome) {
    let is_storage_error = outcome == ProduceOutcome::Unknown(Some(ErrorCode::KAFKA_STORAGE_ERROR));
    if is_storage_error && topic.is_stable && !world.swarm.faults.can_fail_writes() {
        let message = format!(
            "{}-{partition}: a storage error, although the disk only hangs",
            topic.name
        );
        world.verdict.report("slow disk", message);
    }
}

/// Checks that a topic never requires more in-sync replicas than it has replicas.
fn check_replica_requirement(world: &World, topic: &LiveTopic, partition: i32, code: ErrorCode) {
    let is_rejected = matches!(
        code,
        ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
    );
    // A single broker is always in sync, so it must never report that there are not enough replicas.
    if is_rejected && world.swarm.brokers().count() == 1 {
        let message = format!("{}-{partition}: {code}, though all replicas are in sync", topic.name);
        world.verdict.report("in-sync replicas", message);
    }
}

pub fn interpret(code: ErrorCode, base_offset: i64) -> ProduceOutcome {
    match code {
        ErrorCode::NONE => ProduceOutcome::Acked { base_offset },
        // The outcome is unknown, because the broker can return these errors after it has appended the records.
        ErrorCode::NOT_LEADER_OR_FOLLOWER
        | ErrorCode::KAFKA_STORAGE_ERROR
        | ErrorCode::REQUEST_TIMED_OUT
        | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
        | ErrorCode::UNKNOWN_SERVER_ERROR => ProduceOutcome::Unknown(Some(code)),
        _ => ProduceOutcome::Rejected(code),
    }
}

pub const ACKS_ALL: i16 = -1;
const FIRST_VERSION_WITH_IDS: i16 = 13;
