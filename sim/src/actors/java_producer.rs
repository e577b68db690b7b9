//! An idempotent producer that sends and retries like the Java producer's `Sender` and `RecordAccumulator`.
//!
//! - A connection has up to five requests in flight, each with one batch of every partition that its broker leads.
//! - When the metadata names a new leader, further batches go there while the earlier ones are still in flight to the old one.
//! - A failed batch is retried only when it is the partition's oldest unacknowledged one. No new batch overtakes a queued retry.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use klamm_builders::requests;
use klamm_client::Connection;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_protocol::messages::{MetadataResponse, ProduceRequest, ProduceResponse};
use klamm_types::{ErrorCode, NodeId};
use tokio::sync::Mutex;

use super::produce::{self, ACKS_ALL, Batch, ProduceOutcome, ProducerSequence};
use super::{pick, think};
use crate::checkers::producers::{self, PreviousBatch};
use crate::coverage::Coverage;
use crate::durability::{Acks, Tick};
use crate::history::{Observation, PartitionKey};
use crate::link::{Link, NEWEST, Route};
use crate::topics::LiveTopic;
use crate::value::ValueId;
use crate::world::World;

pub struct JavaProducer {
    world: World,
    /// The template for new connections. It has no connection itself.
    link: Link,
    /// The link for Metadata requests, or `None` while one is in flight.
    metadata_link: Option<Link>,
    random: SimRandom,
    /// The extra time until a failed request completes. Like a slow connection, it lets the metadata arrive first.
    failure_delay: Duration,
    partitions: BTreeMap<PartitionKey, PartitionQueue>,
    brokers: BTreeMap<NodeId, Broker>,
    events: FuturesUnordered<BoxFuture<'static, Event>>,
}

/// The batches of one partition. Each queue has its own producer ID, so replacing it does not affect the other partitions.
struct PartitionQueue {
    topic: LiveTopic,
    /// The newest leader epoch in any Metadata response, and its leader.
    leader: (i32, NodeId),
    next_sequence: ProducerSequence,
    /// The number of batches that the application has written and the producer has not sent yet.
    unsent_count: usize,
    /// The batches from the oldest unacknowledged one to the newest sent one.
    sent: VecDeque<SentBatch>,
    /// The batch before `sent`.
    previous: Option<PreviousBatch>,
}

struct SentBatch {
    sequence: ProducerSequence,
    batch: Batch,
    values: Vec<ValueId>,
    /// The start of the first attempt, because any attempt can be the one that appends the batch.
    first_call: Tick,
    first_call_ms: u64,
    is_retry: bool,
    state: BatchState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchState {
    InFlight(NodeId),
    BackingOff,
    AwaitingRetry,
    Acked { base_offset: i64 },
}

#[derive(Default)]
struct Broker {
    connection: Option<Connection>,
    is_connecting: bool,
    requests_in_flight: usize,
    /// A fair lock that keeps later responses from overtaking a delayed one.
    response_order: Arc<Mutex<()>>,
}

enum Event {
    RecordsWritten,
    BackoffElapsed,
    Connected(NodeId, Option<Connection>),
    Metadata(Box<Link>, Option<MetadataResponse>),
    Responded(SentRequest, Option<ProduceResponse>),
}

struct SentRequest {
    node: NodeId,
    call: Tick,
    batches: Vec<(PartitionKey, ProducerSequence)>,
}

impl JavaProducer {
    pub fn new(world: World, link: Link, random: SimRandom) -> Self {
        Self {
            world,
            metadata_link: Some(link.clone()),
            link,
            failure_delay: Duration::from_millis(random.below(4) * 200),
            random,
            partitions: BTreeMap::new(),
            brokers: BTreeMap::new(),
            events: FuturesUnordered::new(),
        }
    }

    pub async fn run(mut self) {
        self.write_records();
        self.end_backoff();
        while let Some(event) = self.events.next().await {
            match event {
                Event::RecordsWritten => self.write_records(),
                Event::BackoffElapsed => self.end_backoff(),
                Event::Connected(node, connection) => {
                    let broker = self.brokers.entry(node).or_default();
                    broker.connection = connection;
                    broker.is_connecting = false;
                }
                Event::Metadata(link, response) => {
                    self.metadata_link = Some(*link);
                    response.inspect(|response| self.update_leaders(response));
                }
                Event::Responded(request, response) => self.handle_response(&request, response.as_ref()),
            }
            let leaders = Vec::from_iter(self.partitions.values().map(|queue| queue.leader.1));
            for node in leaders.into_iter().filter(|node| *node != NodeId::NONE) {
                while self.send_request(node) {}
            }
        }
    }

    /// Adds a batch to every partition, and occasionally replaces an idle partition.
    fn write_records(&mut self) {
        let live_topics = self.world.topics.live_topics();
        self.partitions.retain(|key, queue| {
            let is_replaced = queue.sent.is_empty() && self.random.one_in(50);
            !is_replaced && live_topics.iter().any(|topic| topic.id == key.topic)
        });
        if self.partitions.len() < PARTITIONS_MAX
            && let Some((topic, partition)) = pick(&self.world, &self.random)
        {
            let key = self.world.history.open(&topic, partition);
            let queue = PartitionQueue::new(topic, &self.random);
            self.partitions.entry(key).or_insert(queue);
        }
        for queue in self.partitions.values_mut() {
            queue.unsent_count = UNSENT_BATCHES_MAX.min(queue.unsent_count + 1);
        }
        let world = self.world.clone();
        let random = self.random.clone();
        self.events.push(Box::pin(async move {
            think(&random, world.swarm.think_ms_max * (PARTITIONS_MAX as u64 + 1)).await;
            world.phase.wait_while_load_is_reduced().await;
            Event::RecordsWritten
        }));
    }

    /// Permits the retry of failed batches, and refreshes the metadata if a partition is stuck.
    fn end_backoff(&mut self) {
        let batches = self.partitions.values_mut().flat_map(|queue| &mut queue.sent);
        for batch in batches.filter(|batch| batch.state == BatchState::BackingOff) {
            batch.state = BatchState::AwaitingRetry;
        }
        let now_ms = self.world.verdict.now_ms();
        if self.partitions.values().any(|queue| queue.is_stuck(now_ms)) {
            self.request_metadata();
        }
        self.events.push(Box::pin(async {
            time::sleep(BACKOFF).await;
            Event::BackoffElapsed
        }));
    }

    fn request_metadata(&mut self) {
        let Some(mut link) = self.metadata_link.take() else {
            return;
        };
        let brokers = Vec::from_iter(self.world.swarm.brokers().map(|member| member.id));
        let node = brokers[self.random.below(brokers.len() as u64) as usize];
        let names = self.partitions.values().map(|queue| &queue.topic.name);
        let request = klamm_client::requests::metadata(Some(names), false);
        self.events.push(Box::pin(async move {
            let response = time::timeout(METADATA_TIMEOUT, link.call(Route::Node(node), &request, NEWEST)).await;
            Event::Metadata(Box::new(link), response.ok().and_then(Result::ok))
        }));
    }

    fn update_leaders(&mut self, response: &MetadataResponse) {
        for topic in &response.topics {
            for partition in &topic.partitions {
                let key = PartitionKey {
                    topic: topic.topic_id,
                    partition: partition.partition_index,
                };
                if let Some(queue) = self.partitions.get_mut(&key)
                    && partition.leader_epoch >= queue.leader.0
                {
                    if queue.leader.1 != NodeId(partition.leader_id) && !queue.sent.is_empty() {
                        // A burst of writes makes the new leader evict the batches in flight from the producer's state.
                        queue.unsent_count = UNSENT_BATCHES_MAX;
                    }
                    queue.leader = (partition.leader_epoch, NodeId(partition.leader_id));
                }
            }
        }
    }

    /// Sends the next batch of every partition that `node` leads. Returns whether it sent a request.
    fn send_request(&mut self, node: NodeId) -> bool {
        let Some(connection) = self.ready_connection(node) else {
            return false;
        };
        let mut request: Option<ProduceRequest> = None;
        let mut batches = Vec::new();
        for (key, queue) in self.partitions.iter_mut().filter(|(_, queue)| queue.leader.1 == node) {
            let Some((sequence, records)) = queue.take_batch(*key, &self.world, &self.link, &self.random) else {
                continue;
            };
            batches.push((*key, sequence));
            let topic = (queue.topic.name.as_str(), key.topic);
            let single = requests::produce(topic, key.partition, records, ACKS_ALL, PRODUCE_TIMEOUT_MS);
            request = Some(merge(request, single));
        }
        let Some(request) = request else { return false };
        let call = self.world.history.call();
        let broker = self.brokers.entry(node).or_default();
        broker.requests_in_flight += 1;
        let response_order = broker.response_order.clone();
        let clock = self.link.io().clock.clone();
        let failure_delay = self.failure_delay;
        self.events.push(Box::pin(async move {
            let response = connection.send(&request).await.ok();
            let delayed_until = clock.monotonic().plus(failure_delay);
            let _turn = response_order.lock().await;
            if response.as_ref().is_none_or(has_error) {
                time::sleep_until(&*clock, delayed_until).await;
            }
            Event::Responded(SentRequest { node, call, batches }, response)
        }));
        true
    }

    /// Returns the connection to `node` if it accepts another request. Starts to connect if necessary.
    fn ready_connection(&mut self, node: NodeId) -> Option<Connection> {
        let broker = self.brokers.entry(node).or_default();
        if let Some(connection) = broker.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return (broker.requests_in_flight < IN_FLIGHT_MAX).then(|| connection.clone());
        }
        if !std::mem::replace(&mut broker.is_connecting, true) {
            let mut link = self.link.clone();
            self.events.push(Box::pin(async move {
                time::sleep(BACKOFF).await;
                Event::Connected(node, link.open(node).await.ok())
            }));
        }
        None
    }

    fn handle_response(&mut self, request: &SentRequest, response: Option<&ProduceResponse>) {
        let node = request.node;
        self.brokers.entry(node).or_default().requests_in_flight -= 1;
        for (key, sequence) in request.batches.iter().copied() {
            let outcome = match response.and_then(|response| find_outcome(response, key)) {
                // A deposed leader may not know which batches its successor has appended.
                Some(ProduceOutcome::Rejected(code)) if !self.world.history.has_led_since(key, node, request.call) => {
                    ProduceOutcome::Unknown(Some(code))
                }
                outcome => outcome.unwrap_or(ProduceOutcome::Unknown(None)),
            };
            self.world.verdict.trace(|| {
                let name = self.world.history.name(key);
                format!("java producer: {name} {sequence:?} on node {node}: {outcome:?}")
            });
            self.complete_batch(key, sequence, node, outcome);
        }
    }

    fn complete_batch(&mut self, key: PartitionKey, sequence: ProducerSequence, node: NodeId, outcome: ProduceOutcome) {
        let world = &self.world;
        let Some(queue) = self.partitions.get_mut(&key) else {
            return;
        };
        let Some(index) = queue.sent.iter().position(|sent| sent.sequence == sequence) else {
            return;
        };
        let later_count = queue.sent.len() - index - 1;
        let sent = &mut queue.sent[index];
        let values = sent.values.clone();
        let call = sent.first_call;
        let record = |observation| {
            world
                .history
                .record_response(self.link.name(), key, node, call, observation)
        };
        match outcome {
            ProduceOutcome::Acked { base_offset } => {
                record(Observation::Acked {
                    values,
                    base_offset,
                    acks: Acks::All,
                });
                world.counters.hit(Coverage::Acked);
                world.counters.add(Coverage::RetryAcked, sent.is_retry.into());
                sent.state = BatchState::Acked { base_offset };
                queue.remove_acked(key);
            }
            // A retry is sent only for the oldest batch. A first attempt may have arrived before its predecessor's retry.
            ProduceOutcome::Rejected(code) if index == 0 && (sent.is_retry || code != OUT_OF_ORDER) => {
                if sent.is_retry {
                    producers::check_rejected_retry(world, queue.previous, later_count, code);
                } else {
                    producers::check_rejection(world, queue.previous, &outcome);
                    record(Observation::Rejected { values });
                }
                self.partitions.remove(&key);
            }
            ProduceOutcome::Rejected(_) | ProduceOutcome::Unknown(_) => sent.state = BatchState::BackingOff,
        }
    }
}

impl PartitionQueue {
    fn new(topic: LiveTopic, random: &SimRandom) -> Self {
        Self {
            topic,
            leader: (-1, NodeId::NONE),
            next_sequence: ProducerSequence {
                producer_id: 1_000_000 + (random.next_u64() >> 24) as i64,
                epoch: 0,
                base_sequence: 0,
            },
            unsent_count: 0,
            sent: VecDeque::new(),
            previous: None,
        }
    }

    /// Returns whether the cached leader may be the reason why the partition makes no progress.
    fn is_stuck(&self, now_ms: u64) -> bool {
        let is_late = |oldest: &SentBatch| now_ms - oldest.first_call_ms > STUCK_MS;
        self.sent.front().map_or(self.unsent_count > 1, is_late) || self.leader.1 == NodeId::NONE
    }

    /// Marks the next batch as in flight to the leader, and returns it. Returns `None` if no batch may be sent.
    fn take_batch(
        &mut self,
        key: PartitionKey,
        world: &World,
        link: &Link,
        random: &SimRandom,
    ) -> Option<(ProducerSequence, Vec<u8>)> {
        let state = BatchState::InFlight(self.leader.1);
        if let Some(oldest) = self.sent.front_mut()
            && oldest.state == BatchState::AwaitingRetry
        {
            oldest.state = state;
            oldest.is_retry = true;
            return Some((oldest.sequence, oldest.batch.bytes.to_vec()));
        }
        let has_failed = |sent: &SentBatch| matches!(sent.state, BatchState::BackingOff | BatchState::AwaitingRetry);
        // A leader accepts any sequence from an unknown producer, so the second batch could overtake the first.
        let awaits_first_ack = self.previous.is_none() && !self.sent.is_empty();
        if self.unsent_count == 0 || awaits_first_ack || self.sent.iter().any(has_failed) {
            return None;
        }
        let is_at_old_leader = |sent: &SentBatch| matches!(sent.state, BatchState::InFlight(_)) && sent.state != state;
        let overtakes = self.sent.iter().any(is_at_old_leader);
        world.counters.add(Coverage::SentBeforeRetry, overtakes.into());
        let sequence = self.next_sequence;
        let values = world.history.new_values(key, random.between(1, 4) as usize);
        let batch = Batch::idempotent(random, &values, world.swarm.wall(link.io()), sequence);
        let records = batch.bytes.to_vec();
        self.unsent_count -= 1;
        self.next_sequence.base_sequence += values.len() as i32;
        self.sent.push_back(SentBatch {
            sequence,
            batch,
            values,
            first_call: world.history.call(),
            first_call_ms: world.verdict.now_ms(),
            is_retry: false,
            state,
        });
        Some((sequence, records))
    }

    fn remove_acked(&mut self, key: PartitionKey) {
        while let Some(oldest) = self.sent.front()
            && let BatchState::Acked { base_offset } = oldest.state
        {
            self.previous = Some(PreviousBatch {
                key,
                offset: base_offset,
                since: oldest.first_call,
            });
            self.sent.pop_front();
        }
    }
}

/// Adds a request for one partition to `request`. The partitions of a topic must be added consecutively.
fn merge(request: Option<ProduceRequest>, single: ProduceRequest) -> ProduceRequest {
    let Some(mut request) = request else { return single };
    for topic in single.topic_data {
        match request.topic_data.last_mut() {
            Some(last) if last.topic_id == topic.topic_id => last.partition_data.extend(topic.partition_data),
            _ => request.topic_data.push(topic),
        }
    }
    request
}

fn has_error(response: &ProduceResponse) -> bool {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    partitions.any(|partition| partition.error_code != 0)
}

fn find_outcome(response: &ProduceResponse, key: PartitionKey) -> Option<ProduceOutcome> {
    let topic = response.responses.iter().find(|topic| topic.topic_id == key.topic)?;
    let mut partitions = topic.partition_responses.iter();
    let partition = partitions.find(|partition| partition.index == key.partition)?;
    Some(produce::interpret(
        ErrorCode(partition.error_code),
        partition.base_offset,
    ))
}

const OUT_OF_ORDER: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
/// `max.in.flight.requests.per.connection`
const IN_FLIGHT_MAX: usize = 5;
/// `retry.backoff.ms` and `reconnect.backoff.ms`
const BACKOFF: Duration = Duration::from_millis(100);
const PARTITIONS_MAX: usize = 4;
/// The application blocks at this backlog, as if `buffer.memory` were exhausted.
const UNSENT_BATCHES_MAX: usize = 8;
const STUCK_MS: u64 = 200;
const METADATA_TIMEOUT: Duration = Duration::from_millis(300);
const PRODUCE_TIMEOUT_MS: i32 = 2000;
