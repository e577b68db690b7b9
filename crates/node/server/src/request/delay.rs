//! The follower or the disk for which a request has waited, for the log of slow requests.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use klamm_replica::Partition;
use klamm_types::NodeId;

#[derive(Debug)]
pub(crate) struct Delay {
    pub(crate) partition: Arc<Partition>,
    /// The followers that lacked the records. If there are none, the request has waited for the partition's disk.
    pub(crate) followers: Vec<NodeId>,
    /// The part of a fetch's wait that was not for new records.
    pub(crate) read_time: Duration,
}

impl Delay {
    pub(crate) fn new(partition: &Arc<Partition>, followers: Vec<NodeId>) -> Box<Self> {
        Box::new(Self {
            partition: partition.clone(),
            followers,
            read_time: Duration::ZERO,
        })
    }
}

impl fmt::Display for Delay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.partition.name();
        if self.followers.is_empty() {
            return write!(f, "the disk of {name} in {}", self.partition.log_dir().display());
        }
        let followers = Vec::from_iter(self.followers.iter().map(NodeId::to_string));
        write!(f, "follower {} of {name}", followers.join(" and "))
    }
}
