//! Stores, for each replica, the leader epoch since which every election is proven to have been clean (decision 41).
//!
//! The other replicas have the committed records of that epoch and of all later ones. They may lack earlier records, even if they
//! are in sync, because a leader can be elected with a gap. A metadata snapshot shows no elections, so each log directory has a file:
//!
//! ```text
//! TOPIC_ID PARTITION FIRST_EPOCH LAST_EPOCH [uncompared] [unclean=EPOCH]
//! ```
//! The epochs are proofs, so outdated or unreadable ones only cause more records to be kept. `uncompared` marks a log that no
//! leader has confirmed since an unclean election. `unclean` is the epoch of the last such election. A leader reports it at the
//! start of each fetch session, so it also reaches the replicas that were away, did not exist yet, or crashed before they stored it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use klamm_io::{TaskKind, is_out_of_descriptors, is_out_of_space};
use klamm_metadata::{MetadataImage, PartitionRegistration};
use klamm_protocol::UnknownTaggedFields;
use klamm_protocol::private_tags::UNCLEAN_EPOCH_TAG;
use klamm_types::{LeaderEpoch, Offset, PartitionId, Uuid};
use parking_lot::Mutex;

use crate::context::BrokerContext;
use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::log_directories::LogDirectories;
use crate::maintenance::{Schedule, Scheduler};
use crate::partition::{FetchPosition, Partition};

#[derive(Debug)]
pub(crate) struct ElectionHistory {
    context: Arc<BrokerContext>,
    directories: Arc<LogDirectories>,
    failures: Arc<FailureHandler>,
    /// Whether no log directory had the file at startup, as after Kafka or an earlier release.
    is_first_start: bool,
    state: Mutex<HistoryState>,
    write_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct HistoryState {
    /// At most one entry for each replica. A missing entry stands for [`CleanSpan::INITIAL`].
    spans: BTreeMap<ReplicaKey, CleanSpan>,
    has_changed: bool,
    /// Whether the logs that were found at startup have been added.
    is_complete: bool,
}

/// The elections after the epoch `first`, up to that of the epoch `last`, were clean. A newer span compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CleanSpan {
    last: LeaderEpoch,
    first: LeaderEpoch,
    /// Whether an election is known to have been unclean, and no leader has confirmed the log since.
    is_uncompared: bool,
    /// The epoch of the last election that is known to have been unclean, or `NONE`.
    unclean: LeaderEpoch,
}

type ReplicaKey = (Uuid, PartitionId);

impl ElectionHistory {
    /// Reads the files of all log directories. Blocks on disk I/O.
    pub(crate) fn load(
        context: &Arc<BrokerContext>,
        directories: &Arc<LogDirectories>,
        failures: &Arc<FailureHandler>,
    ) -> Arc<Self> {
        let mut state = HistoryState::default();
        let mut is_first_start = true;
        for directory in directories.all() {
            let path = directory.log_dir().path().join(FILE_NAME);
            match context.io.disk.read(&path) {
                Ok(bytes) => {
                    for (key, span) in String::from_utf8_lossy(&bytes).lines().filter_map(parse_line) {
                        let mut newest = span.max(state.span(key));
                        newest.unclean = span.unclean.max(state.span(key).unclean);
                        state.spans.insert(key, newest);
                    }
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    state.has_changed = true;
                    continue;
                }
                Err(error) => tracing::warn!(
                    path = %path.display(), %error,
                    "cannot read the election history, so reassigned logs may be kept as strays; check the disk"
                ),
            }
            is_first_start = false;
        }
        Arc::new(Self {
            context: context.clone(),
            directories: directories.clone(),
            failures: failures.clone(),
            is_first_start,
            state: Mutex::new(state),
            write_lock: Mutex::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>, scheduler: &Scheduler) {
        let schedule = Schedule::every(WRITE_INTERVAL).skipping_hung_disks();
        scheduler.spawn(TaskKind::LogRetention, schedule, self, |history, _| history.write());
    }

    /// Starts the history of a log that has just been opened, if the log is new or was taken over.
    pub(crate) fn add(&self, partition: &Partition, registration: &PartitionRegistration) {
        if self.is_first_start || partition.log_end_offset() == Some(Offset::ZERO) {
            let mut span = CleanSpan::starting_at(registration);
            let mut state = self.state.lock();
            span.unclean = span.unclean.max(state.span(key_of(partition)).unclean);
            state.set(key_of(partition), span);
        }
    }

    /// Applies the elections since the last call. Call it before the replica acts on `registration`.
    pub(crate) fn update(&self, partition: &Partition, registration: &PartitionRegistration) {
        let key = key_of(partition);
        let is_empty = partition.log_end_offset() == Some(Offset::ZERO);
        let mut state = self.state.lock();
        let mut span = state.span(key).extended_to(registration);
        // Past elections matter to an empty log only while it may still copy older records, but they matter to its late followers.
        if is_empty && (registration.isr.contains(&self.context.node_id) || !state.spans.contains_key(&key)) {
            span = CleanSpan {
                unclean: span.unclean,
                ..CleanSpan::INITIAL
            };
        }
        span.is_uncompared &= !is_empty && registration.leader != self.context.node_id;
        if registration
            .replicas
            .iter()
            .all(|replica| *replica == self.context.node_id)
        {
            // Every new replica starts as a copy of this log. `unclean` stays for a stopped broker that is assigned again.
            span.first = LeaderEpoch::NONE;
        }
        state.set(key, span);
    }

    /// Returns the tagged fields of a fetch response that report the last unclean election to a follower.
    pub(crate) fn report(&self, partition: &Partition) -> UnknownTaggedFields {
        let unclean = self.state.lock().span(key_of(partition)).unclean;
        let field =
            (unclean != LeaderEpoch::NONE).then(|| (UNCLEAN_EPOCH_TAG, unclean.0.to_be_bytes().to_vec().into()));
        Vec::from_iter(field)
    }

    /// Applies the leader's [`Self::report`]. Call it before the follower acts on the rest of that response.
    pub(crate) fn apply_report(&self, partition: &Partition, fields: &UnknownTaggedFields) {
        let field = fields.iter().find(|(tag, _)| *tag == UNCLEAN_EPOCH_TAG);
        let Some(bytes) = field.and_then(|(_, field)| field.first_chunk()) else {
            return;
        };
        let unclean = LeaderEpoch(i32::from_be_bytes(*bytes));
        let key = key_of(partition);
        let mut state = self.state.lock();
        let mut span = state.span(key);
        span.is_uncompared |= unclean > span.unclean;
        span.unclean = span.unclean.max(unclean);
        span.first = span.first.max(unclean);
        state.set(key, span);
    }

    /// Returns the oldest leader epoch whose committed records no election can have lost.
    pub(crate) fn clean_since(&self, partition: &Partition) -> LeaderEpoch {
        let key = key_of(partition);
        self.state.lock().span(key).first
    }

    /// Returns whether an unclean election has followed the follower's last record, and no leader has confirmed the log since.
    pub(crate) fn is_uncompared(&self, partition: &Partition, position: FetchPosition) -> bool {
        let span = self.state.lock().span(key_of(partition));
        span.is_uncompared && position.last_epoch < span.unclean
    }

    /// Records that the leader has confirmed the log at `position`, or that the log was set aside.
    pub(crate) fn clear_uncompared(&self, partition: &Partition, position: FetchPosition) {
        if position.last_epoch >= position.leader_epoch {
            // The mark has no effect on such a log, so steady replication takes no lock.
            return;
        }
        let key = key_of(partition);
        let mut state = self.state.lock();
        let mut span = state.span(key);
        span.is_uncompared &= span.unclean > position.leader_epoch;
        state.set(key, span);
    }

    /// Ends the history of a replica that `image` no longer assigns to this broker, and returns its [`Self::clean_since`].
    pub(crate) fn remove(&self, partition: &Partition, image: &MetadataImage) -> LeaderEpoch {
        let key = key_of(partition);
        let mut state = self.state.lock();
        let span = state.span(key);
        state.set(key, CleanSpan::INITIAL);
        let registration = image.topics.partition(key.0, key.1);
        registration.map_or(span, |current| span.extended_to(current)).first
    }

    /// Drops the replicas that were removed while the broker was down, and enables [`Self::write`].
    pub(crate) fn finish_startup(&self, image: &MetadataImage) {
        let mut state = self.state.lock();
        state.spans.retain(|key, _| {
            let registration = image.topics.partition(key.0, key.1);
            registration.is_some_and(|current| current.replicas.contains(&self.context.node_id))
        });
        state.is_complete = true;
    }

    /// Creates the files at the first start, because a broker without them trusts the elections that a snapshot hides.
    /// Blocks on disk I/O.
    pub(crate) fn create_files(&self) {
        if self.is_first_start {
            self.write();
        }
    }

    /// Writes a changed history to the responsive log directories. Blocks on disk I/O.
    pub(crate) fn write(&self) {
        let Some(_guard) = self.write_lock.try_lock() else {
            return;
        };
        let Some(spans) = self.state.lock().take_changed() else {
            return;
        };
        let text = String::from_iter(spans.into_iter().map(|(key, span)| format_line(key, span)));
        let mut is_written = false;
        for directory in self.directories.online() {
            is_written |= directory.is_responsive() && self.write_to(directory, &text);
        }
        self.state.lock().has_changed |= !is_written;
    }

    /// Returns whether the file was written.
    fn write_to(&self, directory: &Directory, text: &str) -> bool {
        let path = directory.log_dir().path().join(FILE_NAME);
        let write = || self.context.io.disk.replace(&path, text.as_bytes());
        let Err(error) = directory.disk_guard().health().track_sync(write) else {
            return true;
        };
        if !is_out_of_space(&error) && !is_out_of_descriptors(&error) {
            let reason = format!("cannot write {}: {error}", path.display());
            self.failures.fail_directory(directory.id(), &reason);
        }
        false
    }
}

impl HistoryState {
    fn span(&self, key: ReplicaKey) -> CleanSpan {
        self.spans.get(&key).copied().unwrap_or(CleanSpan::INITIAL)
    }

    fn set(&mut self, key: ReplicaKey, span: CleanSpan) {
        let previous = if span == CleanSpan::INITIAL {
            self.spans.remove(&key)
        } else {
            self.spans.insert(key, span)
        };
        self.has_changed |= previous.unwrap_or(CleanSpan::INITIAL) != span;
    }

    fn take_changed(&mut self) -> Option<BTreeMap<ReplicaKey, CleanSpan>> {
        (self.is_complete && std::mem::take(&mut self.has_changed)).then(|| self.spans.clone())
    }
}

impl CleanSpan {
    /// The span of a new partition, which is true of every partition.
    const INITIAL: Self = Self {
        last: LeaderEpoch(0),
        first: LeaderEpoch::NONE,
        is_uncompared: false,
        unclean: LeaderEpoch::NONE,
    };

    /// Returns a span that trusts all past elections, except one that is known to have been unclean.
    fn starting_at(registration: &PartitionRegistration) -> Self {
        let is_uncompared = registration.has_unclean_election_after(LeaderEpoch::NONE);
        let first = if is_uncompared {
            registration.oldest_known_epoch()
        } else {
            LeaderEpoch::NONE
        };
        Self {
            last: registration.leader_epoch,
            first,
            is_uncompared,
            unclean: first,
        }
    }

    /// Extends the span to the current epoch. It starts again after an election that was unclean or was not replayed.
    fn extended_to(self, registration: &PartitionRegistration) -> Self {
        let first = if registration.has_only_clean_elections_after(self.last) {
            self.first
        } else {
            self.first.max(registration.oldest_known_epoch())
        };
        let was_unclean = registration.has_unclean_election_after(self.last);
        Self {
            last: registration.leader_epoch,
            first,
            is_uncompared: self.is_uncompared || was_unclean,
            unclean: if was_unclean {
                self.unclean.max(registration.oldest_known_epoch())
            } else {
                self.unclean
            },
        }
    }
}

fn key_of(partition: &Partition) -> ReplicaKey {
    (partition.topic_id(), partition.name().partition)
}

fn format_line((topic_id, partition): ReplicaKey, span: CleanSpan) -> String {
    let mark = if span.is_uncompared { " uncompared" } else { "" };
    let unclean = match span.unclean {
        LeaderEpoch::NONE => String::new(),
        epoch => format!(" unclean={}", epoch.0),
    };
    let (first, last) = (span.first.0, span.last.0);
    format!("{topic_id} {} {first} {last}{mark}{unclean}\n", partition.0)
}

fn parse_line(line: &str) -> Option<(ReplicaKey, CleanSpan)> {
    let mut fields = line.split(' ');
    let topic_id: Uuid = fields.next()?.parse().ok()?;
    let partition = PartitionId(fields.next()?.parse().ok()?);
    let first = LeaderEpoch(fields.next()?.parse().ok()?);
    let last = LeaderEpoch(fields.next()?.parse().ok()?);
    let is_uncompared = fields.clone().any(|field| field == "uncompared");
    let unclean = fields.find_map(|field| field.strip_prefix("unclean=")?.parse().ok());
    Some((
        (topic_id, partition),
        CleanSpan {
            last,
            first,
            is_uncompared,
            unclean: unclean.map_or(if is_uncompared { first } else { LeaderEpoch::NONE }, LeaderEpoch),
        },
    ))
}

const FILE_NAME: &str = "clean-elections";
const WRITE_INTERVAL: Duration = Duration::from_secs(10);
