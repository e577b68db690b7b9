//! The balancer's persistent state, stored in the names of cluster-wide dynamic configs.
//!
//! Apache Kafka stores a broker config that it does not know and lists its name, but hides its value. All information is
//! therefore in the name, after `klamm.balancer.state.`:
//!
//! | name | meaning |
//! |---|---|
//! | `run.STARTED.NONCE.HOLDER` | the run that may move replicas; the newest one wins |
//! | `heartbeat.TIME` | the last time at which that run was alive |
//! | `drain.NONCE` | that run only empties the brokers and log directories that are being decommissioned |
//! | `cancelled.TIME` | `klamm balance cancel` stopped the last run |
//! | `leaving.BROKER`, `leaving.BROKER.PATH` | the broker, or one of its log directories, is being decommissioned |
//! | `maintenance.BROKER` | the broker must not lead |
//! | `order.REPLICAS.PARTITIONS.TOPIC` | a maintenance changed this replica order of an excluded topic |
//! | `cordon.BROKER`, `cordon.BROKER.PREVIOUS` | the balancer cordoned the broker, replacing this `cordoned.log.dirs` |
//! | `throttle.BROKER.KIND`, `throttle.BROKER.KIND.PREVIOUS` | the balancer set a throttle rate, replacing this one |
//!
//! Times are milliseconds since the Unix epoch. Unknown names are ignored, so that a later version can add its own.

use std::collections::BTreeSet;
use std::time::Duration;

use klamm_channels::{Cluster, NameChange};
use klamm_client::{ClientError, LeaderCheck};
use klamm_config::keys::{BALANCER_STATE_PREFIX, CORDONED_LOG_DIRS};

use crate::saved_orders::SavedOrder;
use crate::throttle::RateKind;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal(BTreeSet<Entry>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    Run(RunKey),
    Heartbeat(i64),
    Drain(u32),
    Cancelled(i64),
    Leaving {
        broker: i32,
        directory: Option<String>,
    },
    Maintenance(i32),
    Order(SavedOrder),
    Cordon {
        broker: i32,
        previous: Option<String>,
    },
    Throttle {
        broker: i32,
        kind: RateKind,
        previous: Option<u64>,
    },
}

/// The identity of a run. Of two runs that start concurrently, the greater key wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunKey {
    /// The start time in milliseconds since the Unix epoch.
    pub started_ms: i64,
    pub(crate) nonce: u32,
    pub holder: RunHolder,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunHolder {
    Controller,
    Tool,
}

impl Journal {
    /// Reads the journal from a broker with current metadata.
    pub async fn read(cluster: &Cluster) -> Result<Self, ClientError> {
        cluster.prove_current(LeaderCheck::Lease).await?;
        Self::read_from_entry_broker(cluster).await
    }

    pub(crate) async fn read_from_entry_broker(cluster: &Cluster) -> Result<Self, ClientError> {
        let keys = cluster.read_stored_names().await?;
        Ok(Self::from_keys(keys.iter().map(String::as_str)))
    }

    /// Parses the names of the cluster-wide dynamic configs.
    pub fn from_keys<'a>(keys: impl Iterator<Item = &'a str>) -> Self {
        Self(keys.filter_map(Entry::parse).collect())
    }

    /// Removes the entries for which `is_removed` holds and adds `added`, atomically up to 5,000 changes.
    /// Waits until the entry broker shows the change, so that the next read includes it.
    pub(crate) async fn update(
        &mut self,
        cluster: &Cluster,
        is_removed: impl Fn(&Entry) -> bool,
        added: &[Entry],
    ) -> Result<(), ClientError> {
        let removed: Vec<Entry> = self
            .0
            .iter()
            .filter(|entry| is_removed(entry) && !added.contains(entry))
            .cloned()
            .collect();
        let deletions = removed.iter().map(|entry| NameChange::Remove(entry.key()));
        let new = added.iter().filter(|entry| !self.0.contains(entry));
        let changes: Vec<_> = deletions.chain(new.map(|entry| NameChange::Add(entry.key()))).collect();
        if changes.is_empty() {
            return Ok(());
        }
        cluster.change_stored_names(&changes).await?;
        *self = Self::read(cluster).await?;
        Ok(())
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter()
    }

    /// Returns the run that holds the lease, even if its process has died.
    pub fn run(&self) -> Option<RunKey> {
        let runs = self
            .0
            .iter()
            .filter_map(|entry| if let Entry::Run(key) = entry { Some(*key) } else { None });
        runs.max()
    }

    /// Returns the run that holds the lease, unless its last heartbeat is too old.
    pub fn live_run(&self, now_ms: i64) -> Option<RunKey> {
        let is_recent = |entry: &Entry| matches!(entry, Entry::Heartbeat(at) if at.abs_diff(now_ms) < LEASE_MS);
        self.run().filter(|_| self.0.iter().any(is_recent))
    }

    /// Returns whether a run only empties the brokers and log directories that are being decommissioned.
    pub fn is_drain(&self, run: RunKey) -> bool {
        self.0.contains(&Entry::Drain(run.nonce))
    }

    pub(crate) fn cancelled_at(&self) -> Option<i64> {
        self.0
            .iter()
            .filter_map(|entry| {
                if let Entry::Cancelled(at) = entry {
                    Some(*at)
                } else {
                    None
                }
            })
            .max()
    }

    /// Returns how much longer a cancellation suspends the continuous balancer, or `None` if it does not.
    pub fn suspension(&self, now_ms: i64) -> Option<Duration> {
        let elapsed = self.cancelled_at()?.abs_diff(now_ms);
        SUSPENSION_MS.checked_sub(elapsed).map(Duration::from_millis)
    }

    /// Returns the brokers and the log directories that are being decommissioned.
    pub fn leaving(&self) -> impl Iterator<Item = (i32, Option<&str>)> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Leaving { broker, directory } => Some((*broker, directory.as_deref())),
            _ => None,
        })
    }

    pub fn is_leaving(&self, broker: i32, directory: Option<&str>) -> bool {
        self.leaving().any(|leaving| leaving == (broker, directory))
    }

    pub fn in_maintenance(&self) -> impl Iterator<Item = i32> {
        self.0.iter().filter_map(|entry| {
            if let Entry::Maintenance(broker) = entry {
                Some(*broker)
            } else {
                None
            }
        })
    }

    /// Returns the brokers whose decommissioning has ended but whose cordon is still stored, each with the value that the
    /// cordon replaced. A stopped broker's config cannot be changed, so the cordon stays until its ID is used again.
    pub(crate) fn obsolete_cordons(&self) -> impl Iterator<Item = (i32, Option<&str>)> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Cordon { broker, previous } if !self.is_leaving(*broker, None) => {
                Some((*broker, previous.as_deref()))
            }
            _ => None,
        })
    }

    /// Returns the dynamic configs of a broker that the balancer has set temporarily, each with the value that it replaced.
    pub fn replaced_configs(&self, id: i32) -> impl Iterator<Item = (&'static str, Option<String>)> {
        self.0.iter().filter_map(move |entry| match entry {
            Entry::Cordon { broker, previous } if *broker == id => Some((CORDONED_LOG_DIRS.name(), previous.clone())),
            Entry::Throttle { broker, kind, previous } if *broker == id => {
                Some((kind.key(), previous.map(|rate| rate.to_string())))
            }
            _ => None,
        })
    }

    /// Returns the throttle rates that the balancer has set, each with the rate that it replaced.
    pub(crate) fn throttles(&self) -> impl Iterator<Item = ((i32, RateKind), Option<u64>)> {
        self.0.iter().filter_map(|entry| match entry {
            Entry::Throttle { broker, kind, previous } => Some(((*broker, *kind), *previous)),
            _ => None,
        })
    }
}

impl Entry {
    /// Returns whether the entry belongs to the lease: a run, its scope, its heartbeat or its cancellation.
    pub(crate) fn is_lease(&self) -> bool {
        matches!(
            self,
            Self::Run(_) | Self::Drain(_) | Self::Heartbeat(_) | Self::Cancelled(_)
        )
    }

    fn key(&self) -> String {
        let suffix = |part: Option<String>| part.map(|part| format!(".{part}")).unwrap_or_default();
        let name = match self {
            Self::Run(RunKey {
                started_ms,
                nonce,
                holder,
            }) => format!("run.{started_ms}.{nonce}.{}", holder.name()),
            Self::Heartbeat(at) => format!("heartbeat.{at}"),
            Self::Drain(nonce) => format!("drain.{nonce}"),
            Self::Cancelled(at) => format!("cancelled.{at}"),
            Self::Leaving { broker, directory } => format!("leaving.{broker}{}", suffix(directory.clone())),
            Self::Maintenance(broker) => format!("maintenance.{broker}"),
            Self::Order(order) => format!("order.{}", order.format()),
            Self::Cordon { broker, previous } => format!("cordon.{broker}{}", suffix(previous.clone())),
            Self::Throttle { broker, kind, previous } => {
                format!(
                    "throttle.{broker}.{}{}",
                    kind.name(),
                    suffix(previous.map(|rate| rate.to_string()))
                )
            }
        };
        format!("{BALANCER_STATE_PREFIX}{name}")
    }

    fn parse(key: &str) -> Option<Self> {
        let (kind, rest) = key.strip_prefix(BALANCER_STATE_PREFIX)?.split_once('.')?;
        let (first, rest) = split_first(rest);
        let entry = match kind {
            "run" => {
                let (nonce, holder) = split_first(rest?);
                let holder = [RunHolder::Controller, RunHolder::Tool]
                    .into_iter()
                    .find(|known| Some(known.name()) == holder)?;
                Self::Run(RunKey {
                    started_ms: first.parse().ok()?,
                    nonce: nonce.parse().ok()?,
                    holder,
                })
            }
            "heartbeat" => Self::Heartbeat(first.parse().ok()?),
            "drain" => Self::Drain(first.parse().ok()?),
            "cancelled" => Self::Cancelled(first.parse().ok()?),
            "leaving" => Self::Leaving {
                broker: first.parse().ok()?,
                directory: rest.map(str::to_owned),
            },
            "maintenance" => Self::Maintenance(first.parse().ok()?),
            "order" => Self::Order(SavedOrder::parse(first, rest?)?),
            "cordon" => Self::Cordon {
                broker: first.parse().ok()?,
                previous: rest.map(str::to_owned),
            },
            "throttle" => {
                let (kind, previous) = split_first(rest?);
                Self::Throttle {
                    broker: first.parse().ok()?,
                    kind: RateKind::ALL.into_iter().find(|known| known.name() == kind)?,
                    previous: previous.map(str::parse).transpose().ok()?,
                }
            }
            _ => return None,
        };
        // An entry is deleted by its canonical name, so any other spelling could never be deleted.
        (entry.key() == key).then_some(entry)
    }
}

impl RunHolder {
    pub fn name(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Tool => "tool",
        }
    }
}

fn split_first(text: &str) -> (&str, Option<&str>) {
    text.split_once('.')
        .map_or((text, None), |(first, rest)| (first, Some(rest)))
}

/// The interval between a run's heartbeats. It is long because Apache Kafka logs its whole configuration for each one.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(120);
/// The age of the last heartbeat at which a run counts as dead.
const LEASE_MS: u64 = 3 * HEARTBEAT_INTERVAL.as_millis() as u64;
/// The time for which a cancellation suspends the continuous balancer, so that the operator can change its settings.
const SUSPENSION_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(names: &[&str]) -> Journal {
        let keys: Vec<String> = names
            .iter()
            .map(|name| format!("{BALANCER_STATE_PREFIX}{name}"))
            .collect();
        Journal::from_keys(keys.iter().map(String::as_str))
    }

    /// The names are a stored format, which later versions must still read.
    #[test]
    fn stored_names_are_parsed_and_other_names_are_ignored() {
        let known = [
            "run.1700000000000.42.tool",
            "heartbeat.1700000000000",
            "cancelled.5",
            "leaving.4",
            "leaving.5./data/kafka.1",
            "maintenance.2",
            "drain.42",
            "order.2_1_3.0_7.my.topic",
            "cordon.4",
            "cordon.6./a,/b",
            "throttle.1.leader",
            "throttle.1.directory.1000",
        ];
        let parsed = journal(&known);
        assert_eq!(parsed.entries().count(), known.len());
        assert_eq!(
            parsed.leaving().collect::<Vec<_>>(),
            [(4, None), (5, Some("/data/kafka.1"))]
        );
        assert_eq!(parsed.obsolete_cordons().collect::<Vec<_>>(), [(6, Some("/a,/b"))]);
        let unknown = [
            "",
            "leaving.",
            "leaving.04",
            "maintenance.2.x",
            "throttle.1.other",
            "run.1.2",
            "order..0.t",
            "future.1",
        ];
        assert_eq!(journal(&unknown), Journal::default());
    }

    #[test]
    fn the_newest_run_holds_the_lease_until_its_heartbeat_expires() {
        let journal = journal(&["run.10.9.controller", "run.20.1.tool", "heartbeat.20", "cancelled.0"]);
        assert_eq!(journal.live_run(1000).map(|run| run.holder), Some(RunHolder::Tool));
        assert_eq!(journal.live_run(400_000), None);
        assert_eq!(journal.suspension(600_000), Some(Duration::from_secs(3000)));
        assert_eq!(journal.suspension(3_600_001), None);
    }
}
