//! Reports to the controller which log directory holds each replica (KIP-858), like Kafka's `AssignmentsManager`.
//!
//! Assignments linger briefly, so that the partitions of a topic share one request. At most one request is in flight, a
//! newer assignment of a replica replaces an older one, and failures are retried.
//!
//! Assignments to the offline alias of a hung disk go only to a Klamm controller. The request has no partition epoch, so only
//! the controller can check that it does not remove the last in-sync replica, and Kafka's controller does not check that.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use klamm_client::ClientError;
use klamm_io::{Backoff, Io, Monotonic, TaskKind, Tasks, time};
use klamm_metadata::MetadataImage;
use klamm_protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use klamm_protocol::messages::assign_replicas_to_dirs_response::AssignReplicasToDirsResponse;
use klamm_quorum::MetadataCache;
use klamm_replica::DirectoryAssignment;
use klamm_types::{ErrorCode, NodeId, PartitionId, Uuid};
use tokio::sync::mpsc;
use tracing::{error, info};

use crate::controller_channel::ControllerChannel;

/// A handle to the task that reports assignments. Clones share it.
#[derive(Clone, Debug)]
pub struct DirectoryAssignments(mpsc::Sender<Report>);

#[derive(Debug)]
enum Report {
    Assignments(Vec<DirectoryAssignment>),
    Suspensions(Vec<DirectoryAssignment>),
}

/// A replica of this broker.
type Replica = (Uuid, PartitionId);
type AssignmentResult = Result<AssignReplicasToDirsResponse, ClientError>;

struct AssignmentsManager {
    io: Io,
    node_id: NodeId,
    metadata: MetadataCache,
    channel: ControllerChannel,
    /// Unsent assignments: at most one for each replica of this broker.
    ready: BTreeMap<Replica, Uuid>,
    /// The unsent part of the latest list of assignments to offline aliases.
    suspensions: Vec<DirectoryAssignment>,
    /// The assignments of the in-flight request, without its suspensions.
    sent: BTreeMap<Replica, Uuid>,
    request: Option<Pin<Box<dyn Future<Output = AssignmentResult> + Send>>>,
    send_at: Option<Monotonic>,
    /// The number of consecutive requests that failed as a whole.
    failures: u32,
}

impl DirectoryAssignments {
    pub fn start(io: &Io, node_id: NodeId, metadata: MetadataCache, channel: ControllerChannel) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        io.metrics.queue("directory-assignments", &sender);
        let manager = AssignmentsManager {
            io: io.clone(),
            node_id,
            metadata,
            channel,
            ready: BTreeMap::new(),
            suspensions: Vec::new(),
            sent: BTreeMap::new(),
            request: None,
            send_at: None,
            failures: 0,
        };
        let scope = io.tasks.child("directory-assignments");
        scope.spawn(TaskKind::DirectoryAssignments, manager.run(receiver, scope.clone()));
        Self(sender)
    }

    /// Queues assignments, which are sent as soon as the controller is reachable.
    pub async fn report(&self, assignments: Vec<DirectoryAssignment>) {
        if !assignments.is_empty() {
            // The task exits only when the node stops.
            let _ = self.0.send(Report::Assignments(assignments)).await;
        }
    }

    /// Replaces the queued assignments to offline aliases. The caller must repeat them until the metadata shows them.
    pub async fn report_suspensions(&self, suspensions: Vec<DirectoryAssignment>) {
        // The task exits only when the node stops.
        let _ = self.0.send(Report::Suspensions(suspensions)).await;
    }
}

impl AssignmentsManager {
    async fn run(mut self, mut incoming: mpsc::Receiver<Report>, scope: Tasks) {
        loop {
            let send_at = self.send_at.filter(|_| self.request.is_none());
            tokio::select! {
                biased;
                () = scope.cancelled() => return,
                Some(report) = incoming.recv() => match report {
                    Report::Assignments(assignments) => self.add(assignments),
                    Report::Suspensions(suspensions) => self.replace_suspensions(suspensions),
                },
                result = await_response(&mut self.request) => self.on_response(result),
                () = time::sleep_until(&*self.io.clock, send_at.unwrap_or(Monotonic(u64::MAX))) => self.send(),
            }
        }
    }

    fn add(&mut self, assignments: Vec<DirectoryAssignment>) {
        for assignment in assignments {
            let replica = (assignment.topic_id, assignment.partition);
            self.ready.insert(replica, assignment.directory);
        }
        self.schedule();
    }

    fn replace_suspensions(&mut self, suspensions: Vec<DirectoryAssignment>) {
        self.suspensions = suspensions;
        self.schedule();
    }

    /// Schedules the next request. A full request is sent immediately, and any other request after a short delay. After a
    /// failure, a backoff is added to the delay.
    fn schedule(&mut self) {
        if self.ready.is_empty() && self.suspensions.is_empty() {
            return;
        }
        let delay = match self.failures {
            0 if self.ready.len() > REPLICAS_MAX && self.request.is_none() => Duration::ZERO,
            failures => Backoff::without_jitter(DELAY, DELAY_MAX).delay_after(failures),
        };
        let send_at = self.io.clock.monotonic().plus(delay);
        self.send_at = Some(self.send_at.map_or(send_at, |earlier| earlier.min(send_at)));
    }

    fn send(&mut self) {
        self.send_at = None;
        let published = self.metadata.load();
        let mut invalid = 0;
        while self.sent.len() < REPLICAS_MAX
            && let Some((replica, directory)) = self.ready.pop_first()
        {
            if self.is_assigned_here(replica, &published.image) {
                self.sent.insert(replica, directory);
            } else {
                invalid += 1;
            }
        }
        let mut all = self.sent.clone();
        while all.len() < REPLICAS_MAX
            && let Some(suspension) = self.suspensions.pop()
        {
            all.entry((suspension.topic_id, suspension.partition))
                .or_insert(suspension.directory);
        }
        if invalid > 0 || !self.sent.is_empty() {
            info!(
                target: TARGET,
                "{} maybeSendAssignments: sending {} assignments; invalidated {invalid} assignments prior to sending.",
                self.prefix(),
                self.sent.len()
            );
        }
        let epoch = published
            .image
            .cluster
            .broker(self.node_id)
            .map_or(-1, |broker| broker.epoch.0);
        if all.is_empty() {
            return self.schedule();
        }
        let build = |assignments: &BTreeMap<Replica, Uuid>| AssignReplicasToDirsRequest {
            broker_id: self.node_id.0,
            broker_epoch: epoch,
            directories: by_directory(assignments),
            ..AssignReplicasToDirsRequest::default()
        };
        let request = build(&all);
        let fallback = (all.len() > self.sent.len()).then(|| build(&self.sent));
        let channel = self.channel.clone();
        self.request = Some(Box::pin(async move {
            let is_not_controller =
                |response: &AssignReplicasToDirsResponse| ErrorCode(response.error_code) == ErrorCode::NOT_CONTROLLER;
            channel
                .send_with_fallback(&request, fallback.as_ref(), is_not_controller)
                .await
        }));
    }

    /// Returns whether the replica is still assigned to this broker.
    fn is_assigned_here(&self, (topic, partition): Replica, image: &MetadataImage) -> bool {
        let partition = image.topics.get(topic).and_then(|topic| topic.partition(partition));
        partition.is_some_and(|partition| partition.replicas.contains(&self.node_id))
    }

    fn on_response(&mut self, result: AssignmentResult) {
        self.request = None;
        let mut sent = std::mem::take(&mut self.sent);
        let failure = match &result {
            Ok(response) if response.error_code == 0 => None,
            Ok(response) => Some(format!("Response-level error: {}", ErrorCode(response.error_code))),
            Err(reason) => Some(reason.to_string()),
        };
        if let Some(failure) = failure {
            self.failures = self.failures.saturating_add(1);
            let count = sent.len();
            error!(
                target: TARGET,
                "{} handleResponse: {count} assignments failed; global error: {failure}. Retrying.", self.prefix()
            );
        } else {
            self.failures = 0;
            for replica in result.iter().flat_map(accepted_replicas) {
                sent.remove(&replica);
            }
        }
        for (replica, directory) in sent {
            self.ready.entry(replica).or_insert(directory);
        }
        self.schedule();
    }

    fn prefix(&self) -> String {
        format!("[AssignmentsManager id={}]", self.node_id)
    }
}

/// Returns the replicas whose assignment the controller accepted.
fn accepted_replicas(response: &AssignReplicasToDirsResponse) -> impl Iterator<Item = Replica> {
    let topics = response.directories.iter().flat_map(|directory| &directory.topics);
    topics.flat_map(|topic| {
        let succeeded = topic.partitions.iter().filter(|partition| partition.error_code == 0);
        succeeded.map(|partition| (topic.topic_id, PartitionId(partition.partition_index)))
    })
}

fn by_directory(assignments: &BTreeMap<Replica, Uuid>) -> Vec<DirectoryData> {
    let mut directories: BTreeMap<Uuid, Vec<TopicData>> = BTreeMap::new();
    for ((topic_id, partition), directory) in assignments {
        let topics = directories.entry(*directory).or_default();
        let partition = PartitionData {
            partition_index: partition.0,
            ..PartitionData::default()
        };
        // The replicas are sorted by topic, so only the last topic entry of the request can match.
        match topics.last_mut() {
            Some(topic) if topic.topic_id == *topic_id => topic.partitions.push(partition),
            _ => topics.push(TopicData {
                topic_id: *topic_id,
                partitions: vec![partition],
                ..TopicData::default()
            }),
        }
    }
    let directory = |(id, topics)| DirectoryData {
        id,
        topics,
        ..DirectoryData::default()
    };
    directories.into_iter().map(directory).collect()
}

/// Waits for the in-flight request. Never completes if there is none.
async fn await_response(
    request: &mut Option<Pin<Box<dyn Future<Output = AssignmentResult> + Send>>>,
) -> AssignmentResult {
    match request {
        Some(request) => request.await,
        None => std::future::pending().await,
    }
}

const TARGET: &str = "org.apache.kafka.server.AssignmentsManager";
/// Capacity of the queue of unprocessed assignment lists, one per metadata change.
const QUEUE_MAX: usize = 64;
/// The maximum number of replicas per AssignReplicasToDirs request. This limit keeps the request below 64 KiB.
const REPLICAS_MAX: usize = 2250;
const DELAY: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
