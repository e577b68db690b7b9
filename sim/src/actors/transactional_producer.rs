//! An exactly-once consume-transform-produce application. Each transaction writes numbers to several
//! partitions and commits the input offset.
//!
//! Two instances may share a transactional ID, in which case the later one fences the earlier. After any
//! unexpected error, the producer restarts from the committed offset like a real application.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_builders::{batches, requests};
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use klamm_protocol::Request;
use klamm_protocol::messages::*;
use klamm_records::BatchBuilder;
use klamm_types::{ErrorCode, Uuid};

use super::{dedicated_topic, think};
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::transaction_history::{PARTITIONS, TOPIC};
use crate::world::World;

pub struct TransactionalProducer {
    world: World,
    link: Link,
    random: SimRandom,
    /// The transactional ID, which is also the group ID.
    name: String,
    /// The name of this instance among those that share the transactional ID.
    instance: String,
    /// Whether the brokers add partitions to the transaction implicitly (KIP-890).
    uses_transaction_v2: bool,
    state: Option<ProducerState>,
}

/// The producer state between two InitProducerId requests.
struct ProducerState {
    producer_id: i64,
    epoch: i16,
    sequences: BTreeMap<i32, i32>,
    /// The next number that the producer will write. Each record holds one number of an increasing sequence.
    next: i64,
}

/// An error after which the producer reinitializes.
struct ReinitializeError;

impl TransactionalProducer {
    pub fn new(world: World, link: Link, random: SimRandom, name: &str, instance: &str) -> Self {
        Self {
            uses_transaction_v2: !random.one_in(3),
            world,
            link,
            random,
            name: name.to_owned(),
            instance: instance.to_owned(),
            state: None,
        }
    }

    pub async fn run(mut self) {
        let topic = loop {
            match dedicated_topic::open(&mut self.link, TOPIC, PARTITIONS).await {
                Some(topic) => break topic,
                None => time::sleep(PAUSE).await,
            }
        };
        self.world.transactions.set_topic(topic);
        loop {
            think(&self.random, self.world.swarm.think_ms_max).await;
            let is_liveness = self.world.phase.is_liveness();
            if !is_liveness && self.random.one_in(20) {
                // Stall, possibly for longer than the transaction timeout.
                time::sleep(Duration::from_millis(self.random.between(100, 3000))).await;
            }
            if !self.world.transactions.try_start_work(&self.instance) {
                return;
            }
            let result = match &self.state {
                None => self.start().await,
                Some(_) => self.transact(topic).await,
            };
            if result.is_err() {
                self.state = None;
            }
            self.world.transactions.finish_work(&self.instance);
        }
    }

    async fn start(&mut self) -> Result<(), ReinitializeError> {
        let before = self.world.transactions.committed(&self.name);
        let request = requests::init_transactions(&self.name, TIMEOUT_MS);
        let started = self.call_coordinator(&request, 5).await?;
        self.check(started.error_code)?;
        let next = committed(&mut self.link, &self.name).await.ok_or(ReinitializeError)?;
        if next < before {
            let message = format!("the committed offset of {} fell from {before} to {next}", self.name);
            self.world.verdict.report("transactions", message);
        }
        self.world.transactions.record_commit(&self.name, next);
        self.state = Some(ProducerState {
            producer_id: started.producer_id,
            epoch: started.producer_epoch,
            sequences: BTreeMap::new(),
            next,
        });
        Ok(())
    }

    async fn transact(&mut self, topic: Uuid) -> Result<(), ReinitializeError> {
        let Some(next) = self.state.as_ref().map(|state| state.next) else {
            return Err(ReinitializeError);
        };
        let end = next + self.random.between(1, 4) as i64;
        let mut added = Vec::new();
        for number in next..end {
            let partition = self.random.below(PARTITIONS as u64) as i32;
            if !self.uses_transaction_v2 && !added.contains(&partition) {
                self.add_partition(partition).await?;
                added.push(partition);
            }
            self.write(topic, partition, number).await?;
        }
        self.commit_offset(end).await?;
        if !self.world.phase.is_liveness() && self.random.one_in(12) {
            // Simulate a crash. Either the next producer instance or the transaction timeout aborts the open transaction.
            self.world.counters.hit(Coverage::TransactionAbandoned);
            return Err(ReinitializeError);
        }
        let is_commit = !self.random.one_in(5);
        self.end_transaction(is_commit).await?;
        if is_commit {
            self.world.counters.hit(Coverage::TransactionCommitted);
            self.world.transactions.record_commit(&self.name, end);
            if let Some(state) = &mut self.state {
                state.next = end;
            }
        } else {
            self.world.counters.hit(Coverage::TransactionAborted);
        }
        Ok(())
    }

    async fn add_partition(&mut self, partition: i32) -> Result<(), ReinitializeError> {
        let (producer_id, epoch) = self.producer()?;
        let request = requests::add_partition_to_txn(&self.name, producer_id, epoch, TOPIC, partition);
        for _ in 0..TRIES_MAX {
            let added = self.call_coordinator(&request, 3).await?;
            let topic = added.results_by_topic_v3_and_below.first().ok_or(ReinitializeError)?;
            let result = topic.results_by_partition.first().ok_or(ReinitializeError)?;
            match ErrorCode(result.partition_error_code) {
                ErrorCode::CONCURRENT_TRANSACTIONS => time::sleep(PAUSE).await,
                error => return self.check(error.0),
            }
        }
        Err(ReinitializeError)
    }

    /// Writes one number and retries the batch until the outcome is known.
    async fn write(&mut self, topic: Uuid, partition: i32, number: i64) -> Result<(), ReinitializeError> {
        let (producer_id, epoch) = self.producer()?;
        let sequence = self
            .state
            .as_ref()
            .and_then(|state| state.sequences.get(&partition).copied());
        let mut batch = BatchBuilder::new(batches::transactional(producer_id, epoch, sequence.unwrap_or(0)));
        let value = format!("{}:{number}", self.name);
        batch.push(self.link.io().clock.wall(), None, Some(value.as_bytes()));
        let request = ProduceRequest {
            transactional_id: Some(self.name.clone()),
            ..requests::produce(TOPIC, partition, batch.build(), -1, 2000)
        };
        let version = if self.uses_transaction_v2 { 12 } else { 11 };
        for _ in 0..TRIES_MAX {
            if let Ok(reply) = self.link.call(Route::Leader(topic, partition), &request, version).await {
                let reply = reply
                    .responses
                    .first()
                    .and_then(|topic| topic.partition_responses.first());
                let code = reply.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |reply| ErrorCode(reply.error_code));
                let instance = &self.instance;
                self.world
                    .verdict
                    .trace(|| format!("{instance} writes {value} to {partition} in epoch {epoch}: {code}"));
                self.link.handle_error(code);
                match code {
                    ErrorCode::NONE => {
                        if let Some(state) = &mut self.state {
                            state.sequences.insert(partition, sequence.unwrap_or(0) + 1);
                        }
                        return Ok(());
                    }
                    code if !code.is_retriable() && code != ErrorCode::CONCURRENT_TRANSACTIONS => {
                        return Err(ReinitializeError);
                    }
                    _ => {}
                }
            }
            time::sleep(PAUSE).await;
        }
        Err(ReinitializeError)
    }

    async fn commit_offset(&mut self, offset: i64) -> Result<(), ReinitializeError> {
        let (producer_id, epoch) = self.producer()?;
        if !self.uses_transaction_v2 {
            let request = requests::add_offsets_to_txn(&self.name, producer_id, epoch, &self.name);
            let added = self.call_coordinator(&request, NEWEST).await?;
            self.check(added.error_code)?;
        }
        let request = requests::commit_txn_offset(&self.name, producer_id, epoch, &self.name, TOPIC, offset);
        let version = if self.uses_transaction_v2 { 5 } else { 4 };
        let name = self.name.clone();
        let committed = self
            .link
            .call(Route::Coordinator(&name), &request, version)
            .await
            .map_err(|_| ReinitializeError)?;
        let partition = committed.topics.first().and_then(|topic| topic.partitions.first());
        self.check(partition.ok_or(ReinitializeError)?.error_code)
    }

    /// Sends EndTxn and retries until the outcome is known.
    async fn end_transaction(&mut self, committed: bool) -> Result<(), ReinitializeError> {
        let (producer_id, epoch) = self.producer()?;
        let request = requests::end_txn(&self.name, producer_id, epoch, committed);
        let version = if self.uses_transaction_v2 { 5 } else { 4 };
        for _ in 0..TRIES_MAX {
            if let Ok(ended) = self.call_coordinator(&request, version).await {
                let code = ErrorCode(ended.error_code);
                match code {
                    ErrorCode::NONE => {
                        if let Some(state) = &mut self.state
                            && self.uses_transaction_v2
                        {
                            (state.producer_id, state.epoch) = (ended.producer_id, ended.producer_epoch);
                            state.sequences.clear();
                        }
                        return Ok(());
                    }
                    code if !code.is_retriable() && code != ErrorCode::CONCURRENT_TRANSACTIONS => {
                        return Err(ReinitializeError);
                    }
                    _ => {}
                }
            }
            time::sleep(PAUSE).await;
        }
        Err(ReinitializeError)
    }

    async fn call_coordinator<R: Request>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, ReinitializeError> {
        let name = self.name.clone();
        let reply = self
            .link
            .call(Route::TransactionCoordinator(&name), request, version)
            .await;
        reply.map_err(|_| ReinitializeError)
    }

    fn producer(&self) -> Result<(i64, i16), ReinitializeError> {
        let state = self.state.as_ref().ok_or(ReinitializeError)?;
        Ok((state.producer_id, state.epoch))
    }

    fn check(&mut self, code: i16) -> Result<(), ReinitializeError> {
        let code = ErrorCode(code);
        self.link.handle_error(code);
        if code == ErrorCode::PRODUCER_FENCED || code == ErrorCode::INVALID_PRODUCER_EPOCH {
            self.world.counters.hit(Coverage::TransactionalProducerFenced);
        }
        match code {
            ErrorCode::NONE => Ok(()),
            _ => Err(ReinitializeError),
        }
    }
}

/// Returns the committed offset of a transactional ID's group, or `None` if the request fails.
pub async fn committed(link: &mut Link, transactional_id: &str) -> Option<i64> {
    let request = OffsetFetchRequest {
        require_stable: true,
        ..requests::fetch_offset(transactional_id, TOPIC, 0)
    };
    let response = link
        .call(Route::Coordinator(transactional_id), &request, TOPIC_NAME_VERSION)
        .await
        .ok()?;
    let group = response.groups.first()?;
    link.handle_error(ErrorCode(group.error_code));
    let partition = group.topics.first()?.partitions.first()?;
    (group.error_code == 0 && partition.error_code == 0).then_some(partition.committed_offset.max(0))
}

/// The last OffsetFetch version with topic names.
const TOPIC_NAME_VERSION: i16 = 9;
const TIMEOUT_MS: i32 = 4000;
const TRIES_MAX: usize = 40;
const PAUSE: Duration = Duration::from_millis(50);
