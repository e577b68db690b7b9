//! What clients have recently done, as one broker reports it and as a sum over the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use klamm_client::BrokerSender;
use klamm_io::time;
use serde::{Deserialize, Serialize};

use super::BrokerQuery;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageQuery {
    pub grouping: Grouping,
    /// The topics whose usage counts. If it is empty, all requests count.
    pub topics: Vec<String>,
    /// The period of the rates, which a broker rounds to ten seconds and limits to a minute.
    pub window: Duration,
}

/// The fields of [`UsageKey`] that distinguish the rows of a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grouping {
    /// All fields but the topic.
    Instance,
    /// The client ID and the user.
    #[default]
    Client,
    User,
    Address,
    Software,
    Topic,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UsageKey {
    /// Whether the row is the sum of the light clients that a full table has dropped.
    pub is_other: bool,
    pub client_id: String,
    /// The principal, such as `User:alice`.
    pub user: String,
    pub address: String,
    /// The name and version of the client library (KIP-511), or an empty string if the client did not send them.
    pub software: String,
    pub topic: String,
}

/// Rates per second, and the times of the last use in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// For a topic, each partition of a request counts.
    pub requests: f64,
    pub records_in: f64,
    pub bytes_in: f64,
    pub bytes_out: f64,
    pub errors: f64,
    /// The seconds of throttling per second, summed over connections.
    pub throttled: f64,
    /// The connections that are open now. A topic has none.
    pub connections: u64,
    pub last_request: Option<i64>,
    pub last_write: Option<i64>,
    pub last_read: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UsageReport {
    pub rows: Vec<(UsageKey, Usage)>,
    /// If the query names one topic, the offsets per second of the partitions that this broker leads.
    pub partitions: BTreeMap<i32, f64>,
    /// When the broker started to count.
    pub since: i64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClusterUsage {
    /// The rows, with the most traffic first.
    pub rows: Vec<(UsageKey, Usage)>,
    pub partitions: BTreeMap<i32, f64>,
    /// The time since which all counted brokers have counted, or `None` if there is no such broker.
    pub since: Option<i64>,
    /// The brokers that are missing from the figures, each with a lowercase clause.
    pub uncounted: Vec<(i32, String)>,
}

impl Grouping {
    /// The groupings that a user can select, with their names.
    pub const NAMED: [(&str, Self); 5] = [
        ("client", Self::Client),
        ("user", Self::User),
        ("address", Self::Address),
        ("software", Self::Software),
        ("topic", Self::Topic),
    ];

    /// Returns the key of the row to which a client's use of a topic belongs.
    pub fn select(self, client: &UsageKey, topic: &str) -> UsageKey {
        let keep = |text: &str, groupings: &[Self]| {
            if groupings.contains(&self) {
                text.to_owned()
            } else {
                String::new()
            }
        };
        UsageKey {
            is_other: client.is_other && self != Self::Topic,
            client_id: keep(&client.client_id, &[Self::Instance, Self::Client]),
            user: keep(&client.user, &[Self::Instance, Self::Client, Self::User]),
            address: keep(&client.address, &[Self::Instance, Self::Address]),
            software: keep(&client.software, &[Self::Instance, Self::Software]),
            topic: keep(topic, &[Self::Topic]),
        }
    }
}

impl Usage {
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.errors += other.errors;
        self.throttled += other.throttled;
        self.connections += other.connections;
        self.last_request = self.last_request.max(other.last_request);
        self.last_write = self.last_write.max(other.last_write);
        self.last_read = self.last_read.max(other.last_read);
    }

    /// Returns a measure of the load, in bytes per second. A request costs a broker about as much as a kilobyte of records.
    pub fn weight(&self) -> f64 {
        self.bytes_in + self.bytes_out + 1000.0 * self.requests
    }
}

impl UsageQuery {
    pub const WINDOW_MAX: Duration = Duration::from_secs(60);

    pub fn new(grouping: Grouping, topics: Vec<String>) -> Self {
        Self {
            grouping,
            topics,
            window: Self::WINDOW_MAX,
        }
    }

    /// Sums the reports of brokers, which are given with whether they are fenced.
    pub async fn send(&self, sender: &impl BrokerSender, brokers: &[(i32, bool)]) -> ClusterUsage {
        let query = &BrokerQuery::Usage(self.clone());
        let query_broker = async |&(broker, is_fenced): &(i32, bool)| {
            if is_fenced {
                return Err("it is fenced".to_owned());
            }
            let response = time::timeout(TIMEOUT, query.send(sender, broker)).await;
            let response = response
                .map_err(|_| "it did not respond")?
                .map_err(|error| match error.code() {
                    Some(klamm_types::ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                        "this needs Describe on the cluster".to_owned()
                    }
                    _ => error.to_string(),
                })?;
            Ok(response.usage.ok_or("it runs Apache Kafka or an earlier release")?)
        };
        let queries = Vec::from_iter(brokers.iter().map(query_broker));
        let mut sum = ClusterUsage::default();
        let mut rows = BTreeMap::<UsageKey, Usage>::new();
        for ((broker, _), report) in brokers.iter().zip(join_all(queries).await) {
            match report {
                Err(reason) => sum.uncounted.push((*broker, reason)),
                Ok(report) => {
                    report
                        .rows
                        .into_iter()
                        .for_each(|(key, usage)| rows.entry(key).or_default().add(&usage));
                    sum.partitions.extend(report.partitions);
                    sum.since = sum.since.max(Some(report.since));
                }
            }
        }
        sum.rows = Vec::from_iter(rows);
        sum.rows.sort_by(|(_, a), (_, b)| {
            b.weight()
                .total_cmp(&a.weight())
                .then(b.last_request.cmp(&a.last_request))
        });
        sum
    }
}

impl ClusterUsage {
    /// Returns a sentence for each reason why brokers are missing.
    pub fn describe_uncounted(&self) -> Vec<String> {
        let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
        for (broker, reason) in &self.uncounted {
            by_reason.entry(reason).or_default().push(broker.to_string());
        }
        let describe = |(reason, brokers): (&str, Vec<String>)| {
            format!(
                "Not counted: broker {}, because {}.",
                brokers.join(", "),
                reason.trim_end_matches('.')
            )
        };
        by_reason.into_iter().map(describe).collect()
    }
}

const TIMEOUT: Duration = Duration::from_secs(3);
