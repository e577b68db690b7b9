//! The application of one topic in one cluster: plain, idempotent and transactional writes, and offset commits.
//!
//! Every value is unique and starts with the name of its cluster. A producer is replaced after an error or a cancellation.

use std::collections::BTreeMap;
use std::future::Future;

use anyhow::{Context, Result, ensure};
use klamm_builders::{batches, requests};
use klamm_io::Random;
use klamm_io::sim::SimRandom;
use klamm_protocol::messages::InitProducerIdRequest;
use klamm_records::{BatchSpec, Compression};

use super::eventually;
use super::plan::{GROUP, SOURCE, Topic};
use super::site::Site;
use super::snapshot::Entry;
use super::topic_client::TopicClient;
use crate::coverage::Coverage;
use crate::link::Route;
use crate::operator::{choose, sleep_between};

pub(super) struct Application<'a> {
    client: TopicClient<'a>,
    random: SimRandom,
    values_count: u64,
    idempotent: Option<Producer>,
    transactional: Option<Producer>,
    /// The acknowledged writes that a `read_committed` consumer must see.
    acknowledged: Vec<Write>,
    /// The acknowledged group offsets, by partition.
    group_offsets: BTreeMap<i32, i64>,
}

/// One epoch of a producer.
struct Producer {
    id: i64,
    epoch: i16,
    writes: Vec<Write>,
}

#[derive(Clone, Debug)]
struct Write {
    partition: i32,
    offset: i64,
    value: Option<String>,
}

impl<'a> Application<'a> {
    pub(super) fn new(site: &'a Site, topic: Topic) -> Self {
        Self {
            client: TopicClient::new(site, topic, "application"),
            random: site.world.random.fork(topic.name()),
            values_count: 0,
            idempotent: None,
            transactional: None,
            acknowledged: Vec::new(),
            group_offsets: BTreeMap::new(),
        }
    }

    /// Runs until `work` completes, and then stops abruptly, often with an open transaction.
    pub(super) async fn run_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                // Faults cause errors, after which the outcome is unknown.
                _ = Box::pin(self.step()) => {}
            }
        }
    }

    /// Requires one write of each kind to succeed, and leaves no transaction open.
    pub(super) async fn write_each_kind(&mut self) -> Result<()> {
        eventually("write", async || self.write_plain().await).await?;
        eventually("write idempotently", async || self.write_idempotent().await).await?;
        eventually("commit a transaction", async || {
            self.write_transactional().await?;
            self.end_transaction(true).await
        })
        .await?;
        eventually("commit an offset", async || self.commit_offset().await).await
    }

    /// Stops cleanly. A new producer epoch aborts the open transaction.
    pub(super) async fn close(&mut self) -> Result<()> {
        self.transactional = None;
        eventually("abort the open transaction", async || {
            self.init_producer(true).await.map(drop)
        })
        .await
    }

    /// Checks that the application's acknowledged writes and commits exist.
    pub(super) async fn check_acknowledged(&mut self) -> Result<()> {
        let snapshots = self.client.read().await?;
        for write in &self.acknowledged {
            let snapshot = &snapshots[write.partition as usize];
            if self.client.topic == Topic::Retained && write.offset < snapshot.start {
                continue;
            }
            let found = snapshot.entries.get(&write.offset);
            ensure!(
                found.map(Entry::value) == Some(write.value.as_deref()),
                "{write:?} is now {found:?}"
            );
            ensure!(snapshot.committed.contains(&write.offset), "{write:?} is not committed");
        }
        for (partition, offset) in &self.group_offsets {
            let found = snapshots[*partition as usize].group_offset;
            ensure!(
                found >= Some(*offset),
                "the group offset {offset} of partition {partition} is now {found:?}"
            );
        }
        self.client
            .site
            .world
            .counters
            .add(Coverage::CutoverWriteKept, self.acknowledged.len() as u64);
        Ok(())
    }

    pub(super) async fn write_transactional(&mut self) -> Result<()> {
        let mut producer = match self.transactional.take() {
            Some(producer) => producer,
            None => self.init_producer(true).await?,
        };
        let writes = self
            .write(|partition| batches::transactional(producer.id, producer.epoch, producer.sequence(partition)))
            .await?;
        producer.writes.extend(writes);
        self.transactional = Some(producer);
        Ok(())
    }

    /// Creates the topic, and replaces a committed offset in a transaction that stays open.
    pub(super) async fn leave_commit_pending(&mut self) -> Result<()> {
        self.client.create().await?;
        self.client.commit_offset(0, 0).await?;
        let producer = self.init_producer(true).await?;
        let name = self.client.topic.name();
        let request = requests::commit_txn_offset(name, producer.id, producer.epoch, GROUP, name, 1);
        let response = self
            .client
            .call(Route::Coordinator(GROUP), &request, TRANSACTION_VERSION)
            .await?;
        self.client.check(response.topics[0].partitions[0].error_code)
    }

    async fn step(&mut self) -> Result<()> {
        sleep_between(&self.random, 20, 300).await;
        match self.random.below(8) {
            0 => self.write_plain().await,
            1 | 2 => self.write_idempotent().await,
            3 | 4 => self.write_transactional().await,
            5 | 6 => self.end_transaction(!self.random.one_in(3)).await,
            _ => self.commit_offset().await,
        }
    }

    async fn write_plain(&mut self) -> Result<()> {
        let writes = self.write(|_| BatchSpec::default()).await?;
        self.acknowledged.extend(writes);
        Ok(())
    }

    async fn write_idempotent(&mut self) -> Result<()> {
        let mut producer = match self.idempotent.take() {
            Some(producer) => producer,
            None => self.init_producer(false).await?,
        };
        let writes = self
            .write(|partition| batches::idempotent(producer.id, producer.epoch, producer.sequence(partition)))
            .await?;
        self.acknowledged.extend_from_slice(&writes);
        producer.writes.extend(writes);
        self.idempotent = Some(producer);
        Ok(())
    }

    async fn end_transaction(&mut self, is_commit: bool) -> Result<()> {
        let producer = self.transactional.take_if(|producer| !producer.writes.is_empty());
        let producer = producer.context("no transaction is open")?;
        let name = self.client.topic.name();
        let request = requests::end_txn(name, producer.id, producer.epoch, is_commit);
        let response = self
            .client
            .call(Route::TransactionCoordinator(name), &request, TRANSACTION_VERSION)
            .await?;
        if is_commit {
            self.client.count(Coverage::TransactionCommitted, response.error_code)?;
            self.acknowledged.extend(producer.writes);
        } else {
            self.client.count(Coverage::TransactionAborted, response.error_code)?;
        }
        self.transactional = Some(Producer::new(response.producer_id, response.producer_epoch));
        Ok(())
    }

    /// Commits the end of the acknowledged writes of a partition, so a group offset never decreases.
    async fn commit_offset(&mut self) -> Result<()> {
        let partition = self
            .acknowledged
            .last()
            .context("the topic has no record yet")?
            .partition;
        let writes = self.acknowledged.iter().filter(|write| write.partition == partition);
        let offset = writes.map(|write| write.offset + 1).fold(0, i64::max);
        self.client.commit_offset(partition, offset).await?;
        self.group_offsets.insert(partition, offset);
        Ok(())
    }

    async fn init_producer(&mut self, is_transactional: bool) -> Result<Producer> {
        let name = self.client.topic.name();
        let request = InitProducerIdRequest {
            transactional_id: is_transactional.then(|| name.to_owned()),
            ..requests::init_transactions(name, TRANSACTION_TIMEOUT_MS)
        };
        let response = self
            .client
            .call(Route::TransactionCoordinator(name), &request, TRANSACTION_VERSION)
            .await?;
        self.client.check(response.error_code)?;
        Ok(Producer::new(response.producer_id, response.producer_epoch))
    }

    /// Writes a batch to a random partition, with the header that `spec` returns for that partition.
    async fn write(&mut self, spec: impl FnOnce(i32) -> BatchSpec) -> Result<Vec<Write>> {
        let partition = self.random.below(self.client.partitions()? as u64) as i32;
        let compression = choose(
            &self.random,
            &[Compression::None, Compression::None, Compression::Snappy],
        );
        let records = Vec::from_iter((0..self.random.between(1, 3)).map(|_| self.draw_record()));
        let result = self
            .client
            .produce(
                partition,
                BatchSpec {
                    compression,
                    ..spec(partition)
                },
                &records,
            )
            .await;
        self.client.site.world.verdict.trace(|| {
            let outcome = result.as_ref().map_err(ToString::to_string);
            format!(
                "writer: {}-{partition} {records:?}: {outcome:?}",
                self.client.topic.name()
            )
        });
        Ok((result?..)
            .zip(records)
            .map(|(offset, (_, value))| Write {
                partition,
                offset,
                value,
            })
            .collect())
    }

    /// Returns a key and a value. Only the source reuses keys, so compaction removes no record written after a cutover.
    fn draw_record(&mut self) -> (String, Option<String>) {
        self.values_count += 1;
        let value = format!("{}-{}", self.client.site.name, self.values_count);
        if self.client.topic.is_compacted() && self.client.site.name == SOURCE {
            (
                self.random.below(KEYS).to_string(),
                (!self.random.one_in(3)).then_some(value),
            )
        } else {
            (value.clone(), Some(value))
        }
    }
}

impl Producer {
    fn new(id: i64, epoch: i16) -> Self {
        Self {
            id,
            epoch,
            writes: Vec::new(),
        }
    }

    fn sequence(&self, partition: i32) -> i32 {
        self.writes.iter().filter(|write| write.partition == partition).count() as i32
    }
}

const KEYS: u64 = 16;
/// The timeout exceeds a run, so that no abandoned transaction changes a log during a check.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// With this version, each transaction has its own epoch (KIP-890).
const TRANSACTION_VERSION: i16 = 5;
