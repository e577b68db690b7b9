//! The reasons why a partition cannot move, or why its move makes no progress.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use klamm_types::TopicPartition;

use crate::plan::Reason;
use crate::{ByteSize, TimeSpan};

/// A partition that should move, with the reason why it does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedPartition {
    pub partition: TopicPartition,
    /// The reason why the partition should move.
    pub reason: Reason,
    pub obstacle: Obstacle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    TooFewBrokers {
        replicas: usize,
    },
    /// The replica must leave its log directory, but can neither stay on this broker nor move to another one.
    NoOtherDirectory {
        broker: i32,
    },
    /// The replica on this running broker is offline, and no other broker takes its place.
    FailedReplica {
        broker: i32,
    },
    TooFewRacks {
        racks: usize,
    },
    NoSpace {
        bytes: u64,
        limit_percent: u8,
    },
    /// No replica is on a broker that may lead.
    NoOtherLeader,
    /// The replicas that could take over the leadership are out of sync.
    NoInSyncLeader,
    NoLeader,
    /// A reassignment or a move between log directories is in progress.
    AlreadyMoving,
    /// The partition's replicas have changed since the plan was made.
    Outdated,
    UnknownPartition,
    /// A reassignment file lists a broker twice, or changes the replication factor.
    InvalidReplicas {
        replicas: usize,
    },
    BrokerDown {
        broker: i32,
    },
    /// The broker is cordoned, in maintenance, being decommissioned or not registered.
    BrokerClosed {
        broker: i32,
    },
    DirectoryClosed {
        broker: i32,
        path: String,
    },
    DiskFull {
        broker: i32,
        path: String,
        limit_percent: u8,
    },
    /// The move would remove an in-sync replica while the ISR is too small.
    MinIsr {
        in_sync: usize,
        min: usize,
    },
    /// See [`Partition::depends_on_min_isr_cap`](crate::Partition::depends_on_min_isr_cap).
    MinIsrAboveReplicas {
        replicas: usize,
    },
    /// A throttle that the balancer did not set is below the rate at which the partition grows.
    ThrottleTooLow {
        broker: i32,
        throttle: u64,
        write_rate: u64,
    },
    /// The new replica copies data, but no faster than producers write it.
    FallsBehind {
        write_rate: u64,
    },
    /// The move copies nothing, but other moves from or to this broker do.
    SharesThrottle {
        broker: i32,
    },
    NoProgress {
        duration: Duration,
    },
    /// The cluster rejected the move with this message.
    Rejected {
        message: String,
    },
}

impl Obstacle {
    /// Returns whether the obstacle remains until an operator changes the cluster or the request.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::TooFewBrokers { .. }
                | Self::NoOtherDirectory { .. }
                | Self::FailedReplica { .. }
                | Self::TooFewRacks { .. }
                | Self::NoSpace { .. }
                | Self::MinIsrAboveReplicas { .. }
                | Self::NoOtherLeader
                | Self::UnknownPartition
                | Self::InvalidReplicas { .. }
                | Self::BrokerClosed { .. }
                | Self::DirectoryClosed { .. }
        )
    }

    fn cause(&self) -> String {
        match self {
            Self::TooFewBrokers { replicas } => format!("too few brokers accept its {replicas} replicas"),
            Self::NoOtherDirectory { broker } => {
                format!("no other log directory of broker {broker} and no other broker accepts its replica")
            }
            Self::FailedReplica { broker } => {
                format!("its replica on broker {broker} is offline, and only another broker can take its place")
            }
            Self::TooFewRacks { racks } => format!("its replicas would no longer be in {racks} racks"),
            Self::NoSpace {
                bytes: 0,
                limit_percent,
            } => format!("no eligible disk is less than {limit_percent}% full"),
            Self::NoSpace { bytes, limit_percent } => format!(
                "no eligible disk stays within {limit_percent}% with {} more",
                ByteSize(*bytes)
            ),
            Self::NoOtherLeader => "it has no replica on another broker that may lead".to_owned(),
            Self::NoInSyncLeader => "no other replica is in sync and can take over the leadership".to_owned(),
            Self::NoLeader => "it has no leader to copy from".to_owned(),
            Self::AlreadyMoving => "an earlier reassignment of this partition is still in progress".to_owned(),
            Self::Outdated => "its replicas have changed since the plan was made".to_owned(),
            Self::UnknownPartition => "the partition does not exist".to_owned(),
            Self::InvalidReplicas { replicas } => format!("it needs {replicas} different brokers"),
            Self::BrokerDown { broker } => format!("broker {broker} is down or does not respond"),
            Self::BrokerClosed { broker } => {
                format!("broker {broker} is cordoned, in maintenance, being decommissioned or not registered")
            }
            Self::DirectoryClosed { broker, path } => {
                format!("log directory {path} of broker {broker} is cordoned, offline or unknown")
            }
            Self::DiskFull {
                broker,
                path,
                limit_percent,
            } => format!("log directory {path} of broker {broker} would be more than {limit_percent}% full"),
            Self::MinIsr { in_sync, min } => {
                format!("the move would leave {in_sync} in-sync replicas, and min.insync.replicas is {min}")
            }
            Self::MinIsrAboveReplicas { .. } => {
                "min.insync.replicas exceeds its replication factor, so it would reject acks=all during the move"
                    .to_owned()
            }
            Self::ThrottleTooLow {
                broker,
                throttle,
                write_rate,
            } => format!(
                "broker {broker} has its own replication throttle of {}/s, but the partition grows by {}/s",
                ByteSize(*throttle),
                ByteSize(*write_rate)
            ),
            Self::FallsBehind { write_rate } => format!(
                "the new replica does not catch up with writes of {}/s",
                ByteSize(*write_rate)
            ),
            Self::SharesThrottle { broker } => {
                format!("no progress while other moves use the throttle of broker {broker}")
            }
            Self::NoProgress { duration } => format!("no progress for {}", TimeSpan(*duration)),
            Self::Rejected { message } => format!("the cluster rejected the move: {message}"),
        }
    }

    /// Returns what resolves the obstacle, unless that is obvious from the cause.
    fn remedy(&self) -> Option<Cow<'static, str>> {
        let remedy = match self {
            Self::TooFewBrokers { .. } => "add a broker or lower the replication factor",
            Self::NoOtherDirectory { .. } => "uncordon or add a log directory, raise --disk-limit, or add a broker",
            Self::FailedReplica { .. } => "replace the disk and restart the broker, or add a broker",
            Self::TooFewRacks { .. } => "add a broker to the rack or use --allow-fewer-racks",
            Self::NoSpace { .. } => "add disk space or raise --disk-limit",
            Self::NoLeader => "start a broker that has an in-sync replica",
            Self::UnknownPartition => "remove it from the file",
            Self::InvalidReplicas { .. } => "klamm topic alter --replicas changes the replication factor",
            Self::MinIsr { .. } => "waiting for the other replicas to catch up",
            Self::MinIsrAboveReplicas { replicas } => {
                return Some(format!("set min.insync.replicas={replicas} on the topic").into());
            }
            Self::ThrottleTooLow { .. } => "raise or remove that throttle",
            Self::FallsBehind { .. } => "check its disk and network",
            Self::SharesThrottle { .. } => "wait or raise --throttle",
            Self::NoProgress { .. } => "check the logs of the leader and of the new replica",
            Self::NoOtherLeader
            | Self::NoInSyncLeader
            | Self::AlreadyMoving
            | Self::Outdated
            | Self::BrokerDown { .. }
            | Self::BrokerClosed { .. }
            | Self::DirectoryClosed { .. }
            | Self::DiskFull { .. }
            | Self::Rejected { .. } => return None,
        };
        Some(remedy.into())
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause())?;
        self.remedy().map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

impl fmt::Display for BlockedPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.partition, self.obstacle)
    }
}
