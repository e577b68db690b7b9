//! How far the groups are behind that this broker coordinates, in records and in seconds.
//!
//! Looked up only when metrics are asked for, over the listener between brokers: coordinators know what was read, leaders
//! how far their logs go and when the first unread record came. The names are those of kafka_exporter and KMinion, so that their
//! dashboards work unchanged, and one more for seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::{ClientError, GroupPosition, Unread, group_positions};
use klamm_driver::BrokerChannels;
use klamm_io::metrics::{Collect, Labels, Metric, Sample};
use klamm_io::{Io, Monotonic, time};
use klamm_types::NodeId;
use parking_lot::Mutex;

#[derive(Debug)]
pub struct GroupLags {
    io: Io,
    node_id: NodeId,
    brokers: BrokerChannels,
    latest: Mutex<Vec<GroupLag>>,
    /// When it was looked up last; held while it is.
    looked_at: tokio::sync::Mutex<Option<Monotonic>>,
}

#[derive(Debug)]
struct GroupLag {
    read: GroupPosition,
    unread: Unread,
}

impl GroupLags {
    /// `brokers` leads to them by the listener between brokers.
    pub fn new(io: &Io, node_id: NodeId, brokers: BrokerChannels) -> Self {
        Self {
            io: io.clone(),
            node_id,
            brokers,
            latest: Mutex::default(),
            looked_at: tokio::sync::Mutex::default(),
        }
    }

    /// Looks anew, unless somebody has just done so. What cannot be found out in time is left out.
    pub async fn refresh(&self) {
        let mut looked_at = self.looked_at.lock().await;
        let now = self.io.clock.monotonic();
        if looked_at.is_some_and(|at| now.since(at) < FRESH) {
            return;
        }
        let found = match time::timeout(LOOK_TIME_MAX, self.look()).await {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot tell how far groups are behind");
                Vec::new()
            }
            Err(_) => {
                tracing::warn!("cannot tell how far groups are behind: brokers do not answer in time");
                Vec::new()
            }
        };
        *self.latest.lock() = found;
        *looked_at = Some(self.io.clock.monotonic());
    }

    async fn look(&self) -> Result<Vec<GroupLag>, ClientError> {
        let read = group_positions(&self.brokers, self.node_id.0, |_| true).await?;
        let unread = self.brokers.unread(&read).await;
        let lag = |read: GroupPosition| {
            let unread = (*unread.get(&(read.partition.clone(), read.offset))?).ok()?;
            Some(GroupLag { read, unread })
        };
        Ok(read.into_iter().filter_map(lag).collect())
    }
}

impl Collect for GroupLags {
    fn collect(&self, samples: &mut Vec<Sample>) {
        /// Of records behind, and of offsets.
        type Sums = (i64, i64);
        let (latest, now) = (self.latest.lock(), self.io.clock.wall().0);
        let mut sums: BTreeMap<(&str, &str), Sums> = BTreeMap::new();
        for GroupLag { read, unread } in &*latest {
            let (records, seconds) = read.lag(unread, now);
            let (group, topic) = (read.group.as_str(), read.partition.topic.as_str());
            let partition = read.partition.partition.to_string();
            let labels = |names: [&'static str; 3]| -> Labels {
                let values = [group.to_owned(), topic.to_owned(), partition.clone()];
                names.into_iter().zip(values).collect()
            };
            let mut gauge = |metric, names, value| samples.push(Sample::gauge(metric, labels(names), value));
            gauge(&LAG, EXPORTER, records);
            gauge(&LAG_SECONDS, EXPORTER, seconds.round() as i64);
            gauge(&OFFSET, EXPORTER, read.offset);
            gauge(&KMINION_LAG, KMINION, records);
            let sum = sums.entry((group, topic)).or_default();
            *sum = (sum.0 + records, sum.1 + read.offset);
        }
        for ((group, topic), (records, offsets)) in sums {
            let labels = |names: [&'static str; 3]| -> Labels {
                vec![(names[0], group.to_owned()), (names[1], topic.to_owned())]
            };
            let mut gauge = |metric, names, value| samples.push(Sample::gauge(metric, labels(names), value));
            gauge(&LAG_SUM, EXPORTER, records);
            gauge(&OFFSET_SUM, EXPORTER, offsets);
            gauge(&KMINION_TOPIC_LAG, KMINION, records);
            gauge(&KMINION_OFFSET_SUM, KMINION, offsets);
        }
    }
}

/// What the two exporters call a group, a topic and a partition.
const EXPORTER: [&str; 3] = ["consumergroup", "topic", "partition"];
const KMINION: [&str; 3] = ["group_id", "topic_name", "partition_id"];

macro_rules! metrics {
    ($($name:ident $text:literal $help:literal;)*) => {
        $(static $name: Metric = Metric { name: $text, mbean: None, help: $help };)*
    };
}

metrics! {
    LAG "kafka_consumergroup_lag" "Records that a group has not read, by partition";
    LAG_SECONDS "kafka_consumergroup_lag_seconds" "Age of the first record that a group has not read; 0 where it has read all";
    OFFSET "kafka_consumergroup_current_offset" "The offset up to which a group has read, by partition";
    LAG_SUM "kafka_consumergroup_lag_sum" "Records that a group has not read, by topic";
    OFFSET_SUM "kafka_consumergroup_current_offset_sum" "The offsets up to which a group has read, summed by topic";
    KMINION_LAG "kminion_kafka_consumer_group_topic_partition_lag" "As kafka_consumergroup_lag, under KMinion's name";
    KMINION_TOPIC_LAG "kminion_kafka_consumer_group_topic_lag" "As kafka_consumergroup_lag_sum, under KMinion's name";
    KMINION_OFFSET_SUM "kminion_kafka_consumer_group_topic_offset_sum"
        "As kafka_consumergroup_current_offset_sum, under KMinion's name";
}

/// Several may ask at once, or one soon after another.
const FRESH: Duration = Duration::from_secs(1);
/// Those who ask for metrics commonly wait for ten seconds.
const LOOK_TIME_MAX: Duration = Duration::from_secs(5);
