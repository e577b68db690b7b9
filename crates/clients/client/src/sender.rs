//! The producer's sender task, which manages per-partition queues, per-node requests and retries.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_io::{Monotonic, time};
use klamm_protocol::Records;
use klamm_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use klamm_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::messages::produce_response::{PartitionProduceResponse, ProduceResponse};
use klamm_types::{ErrorCode, ProducerEpoch, ProducerId, Sequence, TopicPartition};
use tokio::sync::{mpsc, oneshot};

use crate::batch::{Batch, BatchQueue};
use crate::in_flight::InFlight;
use crate::leader_cache::LeaderCache;
use crate::partitioner::PartitionSelector;
use crate::producer::BufferedRecord;
use crate::transaction::Transactions;
use crate::{Client, ClientError, ProducerConfig, Target, requests};

#[derive(Debug)]
pub(crate) enum Command {
    Record(BufferedRecord),
    Flush(oneshot::Sender<()>),
    InitTransactions(oneshot::Sender<Result<(), ClientError>>),
    Commit(oneshot::Sender<Result<(), ClientError>>),
}

#[derive(Debug)]
pub(crate) struct Sender {
    client: Client,
    config: ProducerConfig,
    leader_cache: LeaderCache,
    is_metadata_stale: bool,
    queues: BTreeMap<TopicPartition, BatchQueue>,
    metadata_expiry: Monotonic,
    selector: PartitionSelector,
    producer: Option<(ProducerId, ProducerEpoch)>,
    transactions: Option<Transactions>,
    requests: InFlight<'static, CompletedRequest>,
    busy_nodes: BTreeMap<i32, usize>,
    /// The end of each node's latest throttle time. A request that is sent earlier waits in the broker's socket, where even the
    /// death of the producer does not withdraw it (KIP-219).
    throttled_until: BTreeMap<i32, Monotonic>,
    flushes: Vec<oneshot::Sender<()>>,
    commits: Vec<oneshot::Sender<Result<(), ClientError>>>,
    /// The end of the backoff after a failure. No request is sent before this time.
    not_before: Monotonic,
    /// The number of batches sent.
    sent_batches_count: u64,
}

#[derive(Debug)]
struct CompletedRequest {
    node: i32,
    batches: Vec<(TopicPartition, Batch)>,
    response: Result<ProduceResponse, ClientError>,
}

impl Sender {
    pub(crate) fn new(client: Client, config: ProducerConfig) -> Self {
        let transactions = |id: &String| Transactions::new(client.clone(), id.clone(), config.transaction_timeout);
        Self {
            transactions: config.transactional_id.as_ref().map(transactions),
            metadata_expiry: client.io().clock.monotonic().plus(config.metadata_age_max),
            client,
            config,
            leader_cache: LeaderCache::default(),
            is_metadata_stale: false,
            queues: BTreeMap::new(),
            selector: PartitionSelector::default(),
            producer: None,
            requests: InFlight::default(),
            busy_nodes: BTreeMap::new(),
            throttled_until: BTreeMap::new(),
            flushes: Vec::new(),
            commits: Vec::new(),
            not_before: Monotonic::default(),
            sent_batches_count: 0,
        }
    }

    /// Runs until all producer handles are dropped and all records have completed.
    pub(crate) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut is_open = true;
        loop {
            self.expire_batches();
            let wake = self.send_ready(!is_open || self.is_flush_pending()).await;
            if self.is_idle() {
                for flush in self.flushes.drain(..) {
                    // Ignore a failure to notify the caller of `flush`, because the caller may have been cancelled.
                    let _ = flush.send(());
                }
                for commit in std::mem::take(&mut self.commits) {
                    let _ = commit.send(self.commit().await);
                }
                if !is_open {
                    return;
                }
            }
            tokio::select! {
                biased;
                completed = self.requests.next() => self.complete_request(completed),
                command = commands.recv(), if is_open => match command {
                    Some(command) => {
                        self.handle_command(command).await;
                        while let Ok(command) = commands.try_recv() {
                            self.handle_command(command).await;
                        }
                    }
                    None => is_open = false,
                },
                () = time::sleep(wake) => {}
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.requests.is_empty() && self.queues.values().all(|queue| queue.batches.is_empty())
    }

    /// Returns whether a flush or commit is pending, in which case batches must not linger.
    fn is_flush_pending(&self) -> bool {
        !self.flushes.is_empty() || !self.commits.is_empty()
    }

    fn now(&self) -> Monotonic {
        self.client.io().clock.monotonic()
    }

    async fn handle_command(&mut self, command: Command) {
        let entry = match command {
            Command::Record(entry) => entry,
            Command::Flush(reply) => return self.flushes.push(reply),
            Command::Commit(reply) => return self.commits.push(reply),
            Command::InitTransactions(reply) => {
                let _ = reply.send(self.init_producer().await);
                return;
            }
        };
        // Fail the record now, because it would be aborted with the rest of the transaction.
        if let Some(failure) = self.transactions.as_ref().and_then(Transactions::failure) {
            let _ = entry.reply.send(Err(failure.clone()));
            return;
        }
        match self.choose_partition(&entry).await {
            Ok(partition) => self.enqueue(partition, entry),
            Err(error) => {
                let _ = entry.reply.send(Err(error));
            }
        }
    }

    async fn choose_partition(&mut self, entry: &BufferedRecord) -> Result<TopicPartition, ClientError> {
        let size = entry.record.size_bytes();
        if size > self.config.record_bytes_max {
            let message = format!(
                "The message is {size} bytes when serialized which is larger than {}, which is the value of the \
                 max.request.size configuration.",
                self.config.record_bytes_max
            );
            return Err(ClientError::Code {
                code: ErrorCode::MESSAGE_TOO_LARGE,
                message: Some(message),
            });
        }
        let topic = &entry.record.topic;
        // The caller may have learned of a new partition before the metadata has expired.
        let is_new = |partition: i32| {
            let known = self.leader_cache.topic(topic);
            known.is_some_and(|known| partition as usize >= known.leaders.len())
        };
        if entry.enqueued_at > self.metadata_expiry || entry.record.partition.is_some_and(is_new) {
            self.refresh_metadata().await;
        }
        if self.leader_cache.topic(topic).is_none_or(|t| t.leaders.is_empty()) {
            self.wait_for_topic(topic, entry.enqueued_at).await?;
        }
        let leaders = self.leader_cache.topic(topic).map_or(&[][..], |t| &t.leaders);
        let partition = self
            .selector
            .select(&entry.record, leaders, &self.config, &*self.client.io().random);
        if partition < 0 || partition as usize >= leaders.len() {
            return Err(ClientError::from_code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        }
        Ok(TopicPartition::new(topic, partition))
    }

    /// Waits until the topic is in the metadata. The request auto-creates the topic if the broker allows it. The
    /// timeout runs from `start`, so it includes time spent queued behind other records.
    async fn wait_for_topic(&mut self, topic: &str, start: Monotonic) -> Result<(), ClientError> {
        let timeout = self.config.block_max;
        let mut backoff = self.client.backoff();
        loop {
            let request = requests::metadata(Some([topic]), true);
            self.leader_cache
                .update(&self.client.send_metadata_request(&request).await?);
            let code = match self.leader_cache.topic(topic) {
                Some(t) if t.error.is_none() && !t.leaders.is_empty() => return Ok(()),
                Some(t) => t.error,
                None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            };
            if code.is_error() && !code.is_retriable() {
                return Err(ClientError::Code { code, message: None });
            }
            if self.now() >= start.plus(timeout) {
                let ms = timeout.as_millis();
                return Err(ClientError::Timeout(format!(
                    "Topic {topic} not present in metadata after {ms} ms."
                )));
            }
            backoff.wait().await;
        }
    }

    fn enqueue(&mut self, partition: TopicPartition, entry: BufferedRecord) {
        let size = entry.record.size_bytes();
        let queue = self.queues.entry(partition).or_default();
        match queue.batches.back_mut() {
            Some(batch) if batch.identity.is_none() && batch.size_bytes + size <= self.config.batch_bytes => {
                batch.size_bytes += size;
                batch.entries.push(entry);
            }
            _ => {
                queue.batches.push_back(Batch {
                    size_bytes: size,
                    entries: vec![entry],
                    created: self.client.io().clock.monotonic(),
                    retries: 0,
                    identity: None,
                    follows_unacknowledged: false,
                    is_out_of_order: false,
                });
            }
        }
    }

    /// Fails the queued batches that exceeded the delivery timeout. In-flight batches are checked when their request
    /// completes.
    fn expire_batches(&mut self) {
        let now = self.now();
        let error = ClientError::Timeout("the record could not be delivered in time".to_owned());
        let mut has_failed = false;
        let mut has_sequence_gap = false;
        for queue in self.queues.values_mut() {
            while let Some(batch) = queue
                .batches
                .pop_front_if(|b| now >= b.created.plus(self.config.delivery_timeout))
            {
                has_sequence_gap |= batch
                    .identity
                    .is_some_and(|identity| identity.producer == self.producer);
                batch.fail(&error);
                has_failed = true;
            }
        }
        if has_sequence_gap && self.config.is_idempotent {
            // The broker still expects the expired batch's sequence number, so continue under a new producer ID.
            self.producer = None;
        }
        if has_failed {
            self.fail_transaction(&error);
        }
    }

    /// Marks the transaction as failed and fails its queued batches, because it can no longer be committed.
    fn fail_transaction(&mut self, error: &ClientError) {
        let Some(transactions) = &mut self.transactions else {
            return;
        };
        transactions.fail(error);
        self.fail_queued(error);
    }

    fn fail_queued(&mut self, error: &ClientError) {
        for queue in self.queues.values_mut() {
            queue.batches.drain(..).for_each(|batch| batch.fail(error));
        }
    }

    /// Ends the transaction. Called once all of its records have completed.
    async fn commit(&mut self) -> Result<(), ClientError> {
        if let Some(failure) = self.transactions.as_mut().and_then(Transactions::take_failure) {
            // Bumping the producer epoch makes the coordinator abort the open transaction. If the bump fails now, it is
            // retried before the next record is sent.
            self.producer = None;
            if let Err(error) = self.init_producer().await {
                tracing::debug!(%error, "cannot initialize the producer ID");
            }
            return Err(failure);
        }
        let (Some(transactions), Some(producer)) = (&mut self.transactions, self.producer) else {
            return Ok(());
        };
        let next = transactions.commit(producer).await;
        self.producer = next.as_ref().ok().copied();
        next.map(|_| ())
    }

    /// Sends the batches that are ready. Returns the time until the next batch could become ready.
    async fn send_ready(&mut self, is_flushing: bool) -> Duration {
        let now = self.now();
        if now < self.not_before {
            return self.not_before.since(now);
        }
        if self.is_metadata_stale {
            self.refresh_metadata().await;
        }
        let needs_id = self.config.is_idempotent && self.producer.is_none();
        if needs_id
            && self.queues.values().any(|q| !q.batches.is_empty())
            && let Err(error) = self.init_producer().await
        {
            tracing::debug!(%error, "cannot initialize the producer ID");
            // As in Kafka, a rejection by the server is fatal, and so is a TLS or authentication failure. An outage is
            // retried until the records' delivery timeout.
            let is_rejected = matches!(&error, ClientError::Code { code, .. } if !code.is_retriable());
            if is_rejected || error.is_authentication_failure() {
                self.fail_transaction(&error);
                self.fail_queued(&error);
            }
            self.not_before = self.now().plus(self.client.config().retry_backoff);
            return self.client.config().retry_backoff;
        }
        if let (Some(transactions), Some(producer)) = (&mut self.transactions, self.producer) {
            let non_empty = self.queues.iter().filter(|(_, queue)| !queue.batches.is_empty());
            if let Err(error) = transactions.add_partitions(producer, non_empty.map(|(tp, _)| tp)).await {
                self.fail_transaction(&error);
            }
        }
        let (by_node, wake) = self.collect_ready_batches(is_flushing, now);
        for (node, batches) in by_node {
            self.send_produce_request(node, batches);
        }
        wake
    }

    async fn refresh_metadata(&mut self) {
        let topics: Vec<String> = self.queues.keys().map(|tp| tp.topic.to_string()).collect();
        match self.client.metadata(Some(&topics)).await {
            Ok(response) => self.leader_cache.update(&response),
            Err(error) => tracing::debug!(%error, "cannot refresh metadata"),
        }
        self.is_metadata_stale = false;
        self.metadata_expiry = self.now().plus(self.config.metadata_age_max);
    }

    /// Collects the batches to send to each node that is below its in-flight limit. A request takes at most one batch per
    /// partition and must stay within the request size limit.
    fn collect_ready_batches(
        &mut self,
        is_flushing: bool,
        now: Monotonic,
    ) -> (BTreeMap<i32, Vec<(TopicPartition, Batch)>>, Duration) {
        let mut by_node: BTreeMap<i32, Vec<(TopicPartition, Batch)>> = BTreeMap::new();
        let mut bytes: BTreeMap<i32, usize> = BTreeMap::new();
        let mut wake = IDLE_SLEEP;
        // Serve partitions round-robin, because a request may be too small to hold a batch from every partition.
        let mut queues: Vec<_> = self.queues.iter_mut().collect();
        queues.sort_by_key(|(_, queue)| queue.last_send_index);
        for (tp, queue) in queues {
            if queue.is_paused {
                if queue.in_flight > 0 {
                    continue;
                }
                queue.is_paused = false;
            }
            // Send no second batch until the first is acknowledged. A broker accepts any sequence from an unknown producer,
            // so if the second batch overtook the first on a new connection, the first would be rejected permanently.
            if self.config.is_idempotent && queue.acked_sequence.is_none() && queue.in_flight > 0 {
                continue;
            }
            let Some(batch) = queue.batches.front() else { continue };
            let lingered = now.since(batch.created);
            let is_full = queue.batches.len() > 1 || batch.size_bytes >= self.config.batch_bytes;
            if !is_flushing && !is_full && batch.identity.is_none() && lingered < self.config.linger {
                wake = wake.min(self.config.linger - lingered);
                continue;
            }
            let Some(leader) = self.leader_cache.leader(&tp.topic, tp.partition.0) else {
                self.is_metadata_stale = true;
                self.not_before = now.plus(self.client.config().retry_backoff);
                wake = wake.min(self.client.config().retry_backoff);
                continue;
            };
            if let Some(until) = self.throttled_until.get(&leader.node).filter(|until| now < **until) {
                wake = wake.min(until.since(now));
                continue;
            }
            let request_bytes = bytes.entry(leader.node).or_default();
            let is_busy = self
                .busy_nodes
                .get(&leader.node)
                .is_some_and(|n| *n >= self.config.in_flight_max);
            if is_busy || (*request_bytes > 0 && *request_bytes + batch.size_bytes > self.config.request_bytes_max) {
                continue;
            }
            *request_bytes += batch.size_bytes;
            if let Some(batch) = queue.batches.pop_front() {
                queue.in_flight += 1;
                self.sent_batches_count += 1;
                queue.last_send_index = self.sent_batches_count;
                by_node.entry(leader.node).or_default().push((tp.clone(), batch));
            }
        }
        for batches in by_node.values_mut() {
            // Sort the batches by partition, so that each topic appears only once in the request.
            batches.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        (by_node, wake)
    }

    async fn init_producer(&mut self) -> Result<(), ClientError> {
        if let Some(transactions) = &mut self.transactions {
            self.producer = Some(transactions.init_producer_id().await?);
            return Ok(());
        }
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: i32::MAX,
            ..InitProducerIdRequest::default()
        };
        let response = self.client.send_once(Target::Any, &request).await?;
        ClientError::check(response.error_code, None)?;
        self.producer = Some((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch)));
        Ok(())
    }

    fn send_produce_request(&mut self, node: i32, mut batches: Vec<(TopicPartition, Batch)>) {
        let is_transactional = self.transactions.is_some();
        let mut topics: Vec<TopicProduceData> = Vec::new();
        for (tp, batch) in &mut batches {
            if let Some(queue) = self.queues.get_mut(tp) {
                let identity = batch
                    .identity
                    .get_or_insert_with(|| queue.next_identity(self.producer, batch.entries.len()));
                batch.follows_unacknowledged = identity.sequence != queue.acked_sequence.unwrap_or(Sequence(0));
            }
            let data = PartitionProduceData {
                index: tp.partition.0,
                records: Some(Records::Bytes(batch.encode(self.config.compression, is_transactional))),
                ..PartitionProduceData::default()
            };
            match topics.last_mut() {
                Some(topic) if topic.name == *tp.topic => topic.partition_data.push(data),
                _ => topics.push(TopicProduceData {
                    name: tp.topic.to_string(),
                    topic_id: self.leader_cache.topic(&tp.topic).map(|t| t.id).unwrap_or_default(),
                    partition_data: vec![data],
                    ..TopicProduceData::default()
                }),
            }
        }
        let timeout = self.client.config().connection.request_timeout;
        let transactions = self.transactions.as_ref();
        let version_max = transactions.map_or(i16::MAX, Transactions::produce_version_max);
        let request = ProduceRequest {
            transactional_id: transactions.map(|transactions| transactions.id().to_owned()),
            acks: self.config.acks,
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: topics,
            ..ProduceRequest::default()
        };
        *self.busy_nodes.entry(node).or_default() += 1;
        let client = self.client.clone();
        self.requests.push(async move {
            let response = async {
                let connection = client.connection(Target::Node(node)).await?;
                match request.acks {
                    0 => connection
                        .send_without_response(&request)
                        .await
                        .map(|()| ProduceResponse::default()),
                    _ => {
                        let version = connection.negotiated_version::<ProduceRequest>()?.min(version_max);
                        connection.send_version(&request, version).await
                    }
                }
            };
            CompletedRequest {
                node,
                response: response.await,
                batches,
            }
        });
    }

    fn complete_request(&mut self, completed: CompletedRequest) {
        if let Some(count) = self.busy_nodes.get_mut(&completed.node) {
            *count = count.saturating_sub(1);
        }
        if let Ok(ProduceResponse {
            throttle_time_ms: ms @ 1..,
            ..
        }) = completed.response
        {
            let until = self.now().plus(Duration::from_millis(ms.unsigned_abs().into()));
            self.throttled_until.insert(completed.node, until);
        }
        for (tp, batch) in completed.batches {
            let outcome = match &completed.response {
                Err(error) => Err(error.clone()),
                Ok(_) if self.config.acks == 0 => Ok((-1, -1)),
                Ok(response) => self.partition_result(response, &tp),
            };
            self.complete_batch(&tp, batch, outcome);
        }
    }

    /// Returns the base offset and log append time of one partition, or its error.
    fn partition_result(&self, response: &ProduceResponse, tp: &TopicPartition) -> Result<(i64, i64), ClientError> {
        let id = self.leader_cache.topic(&tp.topic).map(|t| t.id).unwrap_or_default();
        let partition: Option<&PartitionProduceResponse> = response
            .responses
            .iter()
            .filter(|topic| {
                if topic.name.is_empty() {
                    topic.topic_id == id
                } else {
                    topic.name == *tp.topic
                }
            })
            .flat_map(|topic| &topic.partition_responses)
            .find(|partition| partition.index == tp.partition.0);
        let Some(partition) = partition else {
            return Err(ClientError::from_code(ErrorCode::UNKNOWN_SERVER_ERROR));
        };
        let code = ErrorCode(partition.error_code);
        // DUPLICATE_SEQUENCE_NUMBER counts as success: an earlier attempt was written and its response was lost.
        if code.is_none() || code == ErrorCode::DUPLICATE_SEQUENCE_NUMBER {
            return Ok((partition.base_offset, partition.log_append_time_ms));
        }
        Err(ClientError::Code {
            code,
            message: partition.error_message.clone(),
        })
    }

    fn complete_batch(&mut self, tp: &TopicPartition, mut batch: Batch, outcome: Result<(i64, i64), ClientError>) {
        let now = self.now();
        let Some(queue) = self.queues.get_mut(tp) else { return };
        queue.in_flight = queue.in_flight.saturating_sub(1);
        let error = match outcome {
            Ok((base_offset, append_time)) => {
                if let Some(identity) = batch.identity {
                    queue.acked_sequence = Some(identity.sequence.plus(batch.entries.len() as i32));
                }
                return batch.succeed(tp.partition.0, base_offset, append_time, now);
            }
            Err(error) => error,
        };
        let is_outdated = batch.identity.is_none_or(|identity| identity.producer != self.producer);
        // Refresh the metadata even if this batch is abandoned, because the next batch also needs the current leader.
        self.is_metadata_stale |= error.is_retriable();
        // An out-of-order error is retriable if earlier batches were unacknowledged: this batch may have overtaken them on
        // another connection, and the broker rejects it until they are written.
        let is_out_of_order =
            batch.follows_unacknowledged && error.code() == Some(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        let is_transaction_failed = self.transactions.as_ref().is_some_and(|t| t.failure().is_some());
        let may_retry = !is_transaction_failed
            && batch.retries < self.config.retries_max
            && now < batch.created.plus(self.config.delivery_timeout);
        if !(error.is_retriable() || is_out_of_order) || !may_retry {
            if self.config.is_idempotent {
                if error.code().is_some_and(|code| !code.is_retriable()) {
                    // The broker rejected this batch and thus wrote no later batch, so the later batches can be renumbered.
                    queue.reset_sequences();
                }
                // The sequence now has a gap, so restart with a new producer ID.
                self.producer = self.producer.filter(|_| is_outdated);
                self.fail_transaction(&error);
            }
            return batch.fail(&error);
        }
        batch.retries += 1;
        batch.is_out_of_order = is_out_of_order;
        queue.is_paused = true;
        let is_before =
            |b: &Batch| matches!((b.identity, batch.identity), (Some(b), Some(a)) if b.sequence < a.sequence);
        let index = queue.batches.iter().take_while(|b| is_before(b)).count();
        queue.batches.insert(index, batch);
        if queue.has_sequence_gap() {
            queue.reset_sequences();
            self.producer = self.producer.filter(|_| is_outdated);
        }
        self.is_metadata_stale = true;
        self.not_before = now.plus(self.client.config().retry_backoff);
    }
}

/// How long the sender task sleeps if no batch is due to be sent.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);
