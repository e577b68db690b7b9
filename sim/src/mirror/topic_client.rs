//! Administers, writes and reads one topic in one cluster. Each call makes one attempt.

use anyhow::{Context, Result, anyhow, bail, ensure};
use klamm_builders::requests;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_protocol::messages::{ElectLeadersRequest, FetchRequest, ListOffsetsRequest, ProduceRequest};
use klamm_protocol::{Records, Request};
use klamm_records::control::ControlRecord;
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_types::{PartitionId, Uuid};

use super::plan::{GROUP, Topic};
use super::site::Site;
use super::snapshot::{Entry, Snapshot};
use crate::actors::{list_offsets, read_committed};
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};

pub(super) struct TopicClient<'a> {
    pub(super) site: &'a Site,
    pub(super) topic: Topic,
    link: Link,
}

impl<'a> TopicClient<'a> {
    pub(super) fn new(site: &'a Site, topic: Topic, role: &str) -> Self {
        let name = format!("{}-{}-{role}", site.name, topic.name());
        let link = Link::new(&site.world.swarm, site.simulation.host(&name).io(), &name);
        Self { site, topic, link }
    }

    pub(super) fn id(&self) -> Result<Uuid> {
        Ok(self.site.topic(self.topic.name())?.id)
    }

    pub(super) fn partitions(&self) -> Result<i32> {
        Ok(self.site.topic(self.topic.name())?.partitions.len() as i32)
    }

    /// Creates the topic with one partition, unless it exists.
    pub(super) async fn create(&mut self) -> Result<()> {
        let mut topic = klamm_client::new_topic(self.topic.name(), self.topic.configs());
        if self.topic == Topic::Unclean {
            // The third node keeps the quorum available while either replica is down.
            topic.replication_factor = 2;
        }
        let response = self
            .call(Route::Any, &requests::create_topic(topic, TIMEOUT_MS), NEWEST)
            .await?;
        self.id().map(drop).with_context(|| format!("{response:?}"))
    }

    pub(super) async fn delete(&mut self, id: Uuid) -> Result<()> {
        let response = self
            .call(Route::Any, &requests::delete_topic_by_id(id, TIMEOUT_MS), NEWEST)
            .await?;
        ensure!(self.id().ok() != Some(id), "the topic still exists: {response:?}");
        Ok(())
    }

    pub(super) async fn add_partition(&mut self) -> Result<()> {
        let request = requests::create_partitions(self.topic.name(), self.partitions()? + 1, TIMEOUT_MS);
        let response = self.call(Route::Any, &request, NEWEST).await?;
        self.count(Coverage::PartitionsAdded, first(&response.results)?.error_code)
    }

    pub(super) async fn set_config(&mut self, key: &str, value: &str) -> Result<()> {
        let request = requests::set_config(TOPIC_RESOURCE, self.topic.name(), key, value);
        let response = self.call(Route::Any, &request, NEWEST).await?;
        self.check(first(&response.responses)?.error_code)
    }

    /// Writes one record to partition 0. Its value is the cluster's name.
    pub(super) async fn write_key(&mut self, key: &str, is_tombstone: bool) -> Result<()> {
        let records = [(key.to_owned(), (!is_tombstone).then(|| self.site.name.to_owned()))];
        self.produce(0, BatchSpec::default(), &records).await.map(drop)
    }

    /// Moves the leadership of partition 0 to its next replica.
    pub(super) async fn move_leader(&mut self) -> Result<()> {
        let topic = self.site.topic(self.topic.name())?;
        let mut replicas = Vec::from_iter(topic.partitions[&PartitionId(0)].replicas.iter().map(|id| id.0));
        replicas.rotate_left(1);
        let request = requests::reassign(self.topic.name(), 0, Some(replicas), TIMEOUT_MS);
        self.call(Route::Any, &request, NEWEST).await?;
        let request = ElectLeadersRequest {
            topic_partitions: None,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let response = self.call(Route::Any, &request, NEWEST).await?;
        let mut results = response
            .replica_election_results
            .iter()
            .flat_map(|topic| &topic.partition_result);
        self.count(
            Coverage::LeaderMoved,
            results.next().context("no election was needed")?.error_code,
        )
    }

    /// Deletes the records of partition 0 below `offset`.
    pub(super) async fn delete_records(&mut self, offset: i64) -> Result<()> {
        let request = requests::delete_records(self.topic.name(), 0, offset, TIMEOUT_MS);
        let response = self.call(Route::Leader(self.id()?, 0), &request, NEWEST).await?;
        self.count(
            Coverage::RecordsDeleted,
            first(&first(&response.topics)?.partitions)?.error_code,
        )
    }

    /// Writes a batch of keys and values, and returns its base offset.
    pub(super) async fn produce(
        &mut self,
        partition: i32,
        spec: BatchSpec,
        records: &[(String, Option<String>)],
    ) -> Result<i64> {
        let transactional_id = spec.is_transactional.then(|| self.topic.name().to_owned());
        let mut batch = BatchBuilder::new(spec);
        for (key, value) in records {
            batch.push(
                self.link.io().clock.wall(),
                Some(key.as_bytes()),
                value.as_deref().map(str::as_bytes),
            );
        }
        let request = ProduceRequest {
            transactional_id,
            ..requests::produce(self.topic.name(), partition, batch.build(), -1, TIMEOUT_MS)
        };
        let response = self
            .call(Route::Leader(self.id()?, partition), &request, PRODUCE_VERSION)
            .await?;
        let result = first(&first(&response.responses)?.partition_responses)?;
        self.count(Coverage::Acked, result.error_code)?;
        Ok(result.base_offset)
    }

    pub(super) async fn commit_offset(&mut self, partition: i32, offset: i64) -> Result<()> {
        let name = self.topic.name();
        let request = requests::commit_offset(GROUP, name, partition, offset);
        let response = self.call(Route::Coordinator(GROUP), &request, GROUP_VERSION).await?;
        self.count(
            Coverage::OffsetCommitted,
            first(&first(&response.topics)?.partitions)?.error_code,
        )
    }

    /// Reads all partitions. A replaced coordinator can return outdated group offsets.
    pub(super) async fn read(&mut self) -> Result<Vec<Snapshot>> {
        let mut snapshots = Vec::new();
        for partition in 0..self.partitions()? {
            let snapshot = Box::pin(self.read_partition(partition)).await;
            snapshots.push(snapshot.with_context(|| format!("cannot read partition {partition}"))?);
        }
        Ok(snapshots)
    }

    pub(super) async fn call<R: Request>(&mut self, to: Route<'_>, request: &R, version: i16) -> Result<R::Response> {
        Ok(Box::pin(self.link.call(to, request, version)).await?)
    }

    pub(super) fn check(&mut self, error_code: i16) -> Result<()> {
        self.link
            .check(self.site.name, error_code)
            .map_err(|reason| anyhow!(reason))
    }

    /// Counts a successful response, or returns its error.
    pub(super) fn count(&mut self, coverage: Coverage, error_code: i16) -> Result<()> {
        self.check(error_code).map(|()| self.site.world.counters.hit(coverage))
    }

    /// Returns the leader in the newest metadata, because a replaced leader would return an outdated log.
    fn true_leader(&self, partition: i32) -> Result<Route<'static>> {
        let topic = self.site.topic(self.topic.name())?;
        let registration = topic
            .partition(PartitionId(partition))
            .context("the partition does not exist")?;
        Ok(Route::Node(registration.leader))
    }

    async fn read_partition(&mut self, partition: i32) -> Result<Snapshot> {
        let start = self
            .list_offset(partition, list_offsets::EARLIEST, READ_UNCOMMITTED)
            .await?;
        // In this order, no offset can exceed the end.
        let mut snapshot = Snapshot {
            start,
            group_offset: self.fetch_group_offset(partition).await?,
            last_stable_offset: self
                .list_offset(partition, list_offsets::LATEST, READ_COMMITTED)
                .await?,
            end: self
                .list_offset(partition, list_offsets::LATEST, READ_UNCOMMITTED)
                .await?,
            ..Snapshot::default()
        };
        for (isolation_level, end) in [
            (READ_UNCOMMITTED, snapshot.end),
            (READ_COMMITTED, snapshot.last_stable_offset),
        ] {
            let mut position = start;
            while position < end {
                let data = self.fetch(partition, position, isolation_level).await?;
                let next = if isolation_level == READ_COMMITTED {
                    read_committed::visit_committed(&data, position, |record| {
                        snapshot
                            .committed
                            .extend((record.offset.0 < end).then_some(record.offset.0));
                    })
                } else {
                    add_entries(&mut snapshot, &data, position)?
                };
                // A gap or compaction can remove the offsets directly before an open transaction.
                if next <= position && end < snapshot.end && snapshot.entries.range(position..end).next().is_none() {
                    break;
                }
                ensure!(
                    next > position,
                    "the {} returns nothing at {position} of {end}",
                    self.site.name
                );
                position = next;
            }
        }
        Ok(snapshot)
    }

    async fn fetch_group_offset(&mut self, partition: i32) -> Result<Option<i64>> {
        let name = self.topic.name();
        let request = requests::fetch_offset(GROUP, name, partition);
        let response = self.call(Route::Coordinator(GROUP), &request, GROUP_VERSION).await?;
        let group = first(&response.groups)?;
        self.check(group.error_code)?;
        let result = first(&first(&group.topics)?.partitions)?;
        self.check(result.error_code)?;
        Ok((result.committed_offset >= 0).then_some(result.committed_offset))
    }

    async fn list_offset(&mut self, partition: i32, timestamp: i64, isolation_level: i8) -> Result<i64> {
        let request = ListOffsetsRequest {
            isolation_level,
            ..requests::list_offsets(self.topic.name(), partition, timestamp)
        };
        let response = self.call(self.true_leader(partition)?, &request, NEWEST).await?;
        let result = first(&first(&response.topics)?.partitions)?;
        self.check(result.error_code).map(|()| result.offset)
    }

    async fn fetch(&mut self, partition: i32, offset: i64, isolation_level: i8) -> Result<PartitionData> {
        let id = self.id()?;
        let request = FetchRequest {
            isolation_level,
            ..requests::fetch(id, partition, offset, 1 << 20)
        };
        let response = self.call(self.true_leader(partition)?, &request, NEWEST).await?;
        let data = first(&first(&response.responses)?.partitions)?;
        self.check(data.error_code).map(|()| data.clone())
    }
}

/// Adds the fetched entries between `position` and the snapshot's end, and returns the next offset to fetch.
fn add_entries(snapshot: &mut Snapshot, data: &PartitionData, mut position: i64) -> Result<i64> {
    let Some(Records::Bytes(bytes)) = &data.records else {
        return Ok(position);
    };
    let limits = DecompressionLimits::default();
    let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    for batch in Batches::new(bytes).map_while(Result::ok) {
        batch.verify_crc()?;
        let mut records = batch.records(&limits)?;
        while let Some(record) = records.next_record()? {
            let offset = record.offset.0;
            let entry = match batch.is_control().then(|| ControlRecord::decode(&record)) {
                None => Entry::Record {
                    timestamp: record.timestamp.0,
                    key: to_text(record.key.unwrap_or_default()),
                    value: record.value.map(to_text),
                },
                Some(Ok(ControlRecord::EndTransaction(marker))) if marker.is_commit => Entry::Commit,
                Some(Ok(ControlRecord::EndTransaction(_))) => Entry::Abort,
                Some(_) => bail!("offset {offset} has a control record that is not a marker"),
            };
            if (position..snapshot.end).contains(&offset) {
                snapshot.entries.insert(offset, entry);
                snapshot
                    .producers
                    .extend(batch.is_transactional().then_some((offset, batch.producer_id().0)));
            }
        }
        position = batch.next_offset().0;
    }
    Ok(position)
}

fn first<T>(results: &[T]) -> Result<&T> {
    results.first().context("the response is empty")
}

pub(super) const TOPIC_RESOURCE: i8 = 2;
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
const TIMEOUT_MS: i32 = 1000;
/// With this version, the broker adds the partition to the transaction (KIP-890).
const PRODUCE_VERSION: i16 = 12;
/// The last version of OffsetCommit and OffsetFetch with topic names.
const GROUP_VERSION: i16 = 9;
