//! Supplies the records of `klamm consume` and the console consumer, from a group or from assigned partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::{
    Client, ClientError, ConsumedRecord, ConsumerConfig, GroupConfig, GroupConsumer, IsolationLevel, LATEST_TIMESTAMP,
    PartitionConsumer, StartOffset, Target, requests,
};
use klamm_config::Properties;
use klamm_io::{Monotonic, time};
use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_types::{ErrorCode, TopicPartition, Uuid};

use crate::consumer_config;
use crate::failure::{Failure, Outcome, bail};
use crate::terminal::printable;
use crate::topic_filter::TopicFilter;

pub(crate) struct RecordSource {
    client: Client,
    config: ConsumerConfig,
    consumer: Consumer,
    subscription: Option<Subscription>,
    next_refresh: Monotonic,
    required_topic: Option<RequiredTopic>,
}

/// A topic whose deletion ends the consumption. Kafka's consumers keep waiting instead.
struct RequiredTopic {
    name: String,
    /// The ID from the first check.
    id: Option<Uuid>,
}

/// The topics whose partitions are consumed, including those that appear later.
pub(crate) struct Subscription {
    pub(crate) topics: Topics,
    /// The start of a new partition without a group, or `None` for `auto.offset.reset`.
    pub(crate) start: Option<StartOffset>,
    /// `allow.auto.create.topics`
    pub(crate) creates_topic: bool,
}

pub(crate) enum Topics {
    Named(String),
    Matching {
        filter: Box<TopicFilter>,
        excludes_internal: bool,
    },
}

enum Consumer {
    Partitions(Box<PartitionConsumer>),
    Group(Box<GroupConsumer>),
}

impl RecordSource {
    /// Creates a member of the group `group.id`, or else a consumer without a group.
    pub(crate) fn new(
        client: &Client,
        properties: &Properties,
        config: ConsumerConfig,
        commit_metadata: String,
    ) -> Result<Self, Failure> {
        let group = consumer_config::group_config(properties, config.clone())?;
        let mut source = Self::for_partitions(client, config);
        if let Some(group) = group {
            source.consumer = Consumer::Group(Box::new(GroupConsumer::new(
                client,
                GroupConfig {
                    commit_metadata,
                    ..group
                },
            )));
        }
        Ok(source)
    }

    pub(crate) fn for_partitions(client: &Client, config: ConsumerConfig) -> Self {
        Self {
            client: client.clone(),
            consumer: Consumer::Partitions(Box::new(PartitionConsumer::new(client.clone(), config.clone()))),
            config,
            subscription: None,
            next_refresh: Monotonic::default(),
            required_topic: None,
        }
    }

    pub(crate) fn subscribe(&mut self, subscription: Subscription) {
        self.subscription = Some(subscription);
    }

    /// Makes the polls fail once `topic` is deleted, even if it is created again.
    pub(crate) fn require_topic(&mut self, topic: &str) {
        self.required_topic = Some(RequiredTopic {
            name: topic.to_owned(),
            id: None,
        });
    }

    /// Adds a partition, unless it is assigned already or a group assigns the partitions.
    pub(crate) fn assign(&mut self, partition: TopicPartition, start: StartOffset) {
        if let Consumer::Partitions(consumer) = &mut self.consumer
            && !consumer.is_assigned(&partition)
        {
            consumer.assign(partition, start);
        }
    }

    /// Returns the offset after the returned records of each partition, by its number. It is empty for a group.
    pub(crate) fn positions(&self) -> BTreeMap<i32, i64> {
        let Consumer::Partitions(consumer) = &self.consumer else {
            return BTreeMap::new();
        };
        consumer
            .positions()
            .map(|(tp, offset)| (tp.partition.0, offset))
            .collect()
    }

    /// Waits up to `limit` for records, but may return earlier without any. The records of all earlier calls count as processed.
    pub(crate) async fn poll(&mut self, limit: Duration) -> Result<Vec<ConsumedRecord>, Failure> {
        let interval = self
            .config
            .metadata_age_max
            .clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX);
        self.mark_polled();
        if self.now() >= self.next_refresh {
            if let Some(topic) = &mut self.required_topic {
                Box::pin(topic.check(&self.client)).await?;
            }
            Box::pin(self.refresh()).await?;
            self.next_refresh = self.now().plus(interval);
        }
        let polled = match &mut self.consumer {
            Consumer::Partitions(consumer) => consumer.poll(limit.min(interval)).await,
            Consumer::Group(consumer) => consumer.poll(limit.min(interval)).await,
        };
        if polled.is_err()
            && let Some(topic) = &mut self.required_topic
        {
            Box::pin(topic.check(&self.client)).await?;
        }
        Ok(polled?)
    }

    /// Like [`Self::poll`], but returns `None` at the end offsets. With end offsets, it fails if no partition advances within
    /// the call timeout.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<ConsumedRecord>>, Failure> {
        let timeout = self.client.config().call_timeout;
        let mut deadline = self.now().plus(timeout);
        let mut positions = Vec::new();
        loop {
            let records = self.poll(timeout).await?;
            if !records.is_empty() {
                return Ok(Some(records));
            }
            let Some(ends) = &self.config.end_offsets else { continue };
            let (is_at_end, current): (bool, Vec<i64>) = match &self.consumer {
                Consumer::Partitions(consumer) => (
                    consumer.is_at_end(),
                    ends.keys().filter_map(|tp| consumer.position(tp)).collect(),
                ),
                Consumer::Group(consumer) => (
                    consumer.is_at_end(),
                    ends.keys().filter_map(|tp| consumer.position(tp)).collect(),
                ),
            };
            if is_at_end {
                self.mark_polled();
                return Ok(None);
            }
            if current != positions {
                positions = current;
                deadline = self.now().plus(timeout);
            } else if self.now() >= deadline {
                if let Some((partition, offset)) = Box::pin(self.find_open_transaction(ends)).await {
                    bail!(
                        "The end of the topic was not reached, because the transaction at offset {offset} of {partition} is \
                         still open. Repeat the command after it has ended; klamm transactions find-hanging shows whether it hangs."
                    );
                }
                let cause = if positions.is_empty() {
                    "The group has assigned no partition, or none has a leader"
                } else {
                    "A leader may be unavailable"
                };
                bail!(
                    "The end of the topic was not reached: no record arrived for {} ms. {cause}; run klamm status.",
                    timeout.as_millis()
                );
            }
        }
    }

    /// Returns the first partition whose last stable offset is before its end.
    async fn find_open_transaction(&self, ends: &BTreeMap<TopicPartition, i64>) -> Option<(TopicPartition, i64)> {
        let isolation = Some(self.config.isolation).filter(|level| *level == IsolationLevel::ReadCommitted)?;
        let requested = ends
            .keys()
            .map(|partition| (partition.clone(), LATEST_TIMESTAMP))
            .collect();
        let listed = time::timeout(PROBE_TIMEOUT, self.client.list_available_offsets(&requested, isolation)).await;
        listed.ok()?.ok()?.into_iter().find_map(|(partition, stable)| {
            let offset = stable.ok()?.offset;
            (offset < *ends.get(&partition)?).then_some((partition, offset))
        })
    }

    pub(crate) fn stop_committing(&mut self) {
        if let Consumer::Group(consumer) = &mut self.consumer {
            consumer.stop_committing();
        }
    }

    /// Marks a record as processed, so that a group's next commit includes it.
    pub(crate) fn mark(&mut self, record: &ConsumedRecord) {
        if let Consumer::Group(consumer) = &mut self.consumer {
            consumer.mark(record);
        }
    }

    pub(crate) fn is_group(&self) -> bool {
        matches!(self.consumer, Consumer::Group(_))
    }

    pub(crate) fn is_heartbeat_due(&self) -> bool {
        matches!(&self.consumer, Consumer::Group(consumer) if consumer.keep_alive_delay().is_zero())
    }

    /// Sends a group's heartbeat between two polls if it is due. This may also commit the marked offsets.
    pub(crate) async fn keep_alive(&mut self) -> Outcome {
        if self.is_heartbeat_due()
            && let Consumer::Group(consumer) = &mut self.consumer
        {
            Box::pin(consumer.keep_alive()).await?;
        }
        Ok(())
    }

    /// Calls [`Self::keep_alive`] until `work` completes.
    pub(crate) async fn keep_alive_during(&mut self, mut work: impl Future<Output = Outcome> + Unpin) -> Outcome {
        loop {
            self.keep_alive().await?;
            let Consumer::Group(consumer) = &self.consumer else {
                return work.await;
            };
            let delay = consumer.keep_alive_delay();
            if let Ok(outcome) = time::timeout(delay, &mut work).await {
                return outcome;
            }
        }
    }

    /// Commits the marked offsets and leaves the group. Returns `false` if the group has rejected the commit.
    pub(crate) async fn close(self) -> Result<bool, ClientError> {
        let Consumer::Group(consumer) = self.consumer else {
            return Ok(true);
        };
        let closed = time::timeout(CLOSE_TIMEOUT, consumer.close()).await;
        closed.unwrap_or_else(|_| Err(ClientError::Timeout("The coordinator did not respond.".to_owned())))
    }

    fn mark_polled(&mut self) {
        if let Consumer::Group(consumer) = &mut self.consumer {
            consumer.mark_polled();
        }
    }

    fn now(&self) -> Monotonic {
        self.client.io().clock.monotonic()
    }

    /// Adds the topics and partitions that are not being consumed yet.
    async fn refresh(&mut self) -> Outcome {
        let Some(subscription) = &self.subscription else {
            return Ok(());
        };
        let start = subscription
            .start
            .or((!self.config.forbids_reset).then_some(self.config.reset));
        let is_group = self.is_group();
        // A group has its own checks for new partitions, so it requests a named topic only once.
        if is_group && matches!(subscription.topics, Topics::Named(_)) && self.next_refresh != Monotonic::default() {
            return Ok(());
        }
        let topics = subscription.find_topics(&self.client).await?;
        if let Consumer::Group(consumer) = &mut self.consumer {
            consumer.subscribe(topics.into_iter().map(|(name, _)| name).collect());
            return Ok(());
        }
        for (name, count) in topics {
            for partition in (0..).take(count).map(|index| TopicPartition::new(&name, index)) {
                let start = start.ok_or_else(|| ClientError::NoOffset(partition.to_string()))?;
                self.assign(partition, start);
            }
        }
        Ok(())
    }
}

impl RequiredTopic {
    async fn check(&mut self, client: &Client) -> Outcome {
        if self.is_missing(client).await {
            // The broker's metadata may be stale.
            time::sleep(REFRESH_INTERVAL_MIN).await;
            if self.is_missing(client).await {
                bail!(
                    "Topic {} was deleted. If it is created again, repeat the command.",
                    printable(&self.name)
                );
            }
        }
        Ok(())
    }

    async fn is_missing(&mut self, client: &Client) -> bool {
        probe_topic(client, &self.name)
            .await
            .is_some_and(|found| match ErrorCode(found.error_code) {
                ErrorCode::NONE => *self.id.get_or_insert(found.topic_id) != found.topic_id,
                code => code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            })
    }
}

impl Subscription {
    /// Returns the sorted names and partition counts of the topics. A named topic that does not exist has no partitions.
    async fn find_topics(&self, client: &Client) -> Result<Vec<(String, usize)>, Failure> {
        let (filter, excludes_internal) = match &self.topics {
            Topics::Matching {
                filter,
                excludes_internal,
            } => (filter, *excludes_internal),
            Topics::Named(name) => {
                return Ok(vec![(
                    name.clone(),
                    count_partitions(client, name, self.creates_topic).await?,
                )]);
            }
        };
        let mut topics = Vec::new();
        for topic in client.metadata(None).await?.topics {
            let name = topic.name.unwrap_or_default();
            if !(topic.is_internal && excludes_internal) && filter.matches(&name)? {
                topics.push((name, topic.partitions.len()));
            }
        }
        topics.sort_unstable();
        Ok(topics)
    }
}

/// Returns a topic's number of partitions, or 0 if it does not exist. With `creates`, it waits for the broker's auto-creation.
pub(crate) async fn count_partitions(client: &Client, topic: &str, creates: bool) -> Result<usize, ClientError> {
    let clock = &client.io().clock;
    let deadline = clock.monotonic().plus(AUTO_CREATION_TIME_MAX);
    let mut backoff = client.backoff();
    loop {
        let response = client
            .send_metadata_request(&requests::metadata(Some([topic]), creates))
            .await?;
        match response
            .topics
            .first()
            .filter(|found| !ErrorCode(found.error_code).is_retriable())
        {
            Some(found) => return ClientError::check(found.error_code, None).map(|()| found.partitions.len()),
            None if !creates || clock.monotonic() >= deadline => return Ok(0),
            None => backoff.wait().await,
        }
    }
}

/// Describes a topic with one short attempt, or returns `None`, so that an outage does not fail a running command.
pub(crate) async fn probe_topic(client: &Client, topic: &str) -> Option<MetadataResponseTopic> {
    let request = requests::metadata(Some([topic]), false);
    let response = time::timeout(PROBE_TIMEOUT, client.send_once(Target::Any, &request)).await;
    response.ok()?.ok()?.topics.pop()
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const AUTO_CREATION_TIME_MAX: Duration = Duration::from_secs(3);
/// The timeout of `close` in Java's consumer, which is half of its `default.api.timeout.ms`.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limits on the interval between checks for new partitions. A check interrupts a lookup of offsets.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(5);
