//! Defines the states that a run of many seeds must reach, so that the checks are not vacuous. For example, a simulator
//! that never truncates a log proves nothing about truncation.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::runner::RunKind;

macro_rules! coverage {
    ($($(#[$doc:meta])* $name:ident $text:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Coverage {
            $($(#[$doc])* $name,)*
        }

        impl Coverage {
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            pub fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

coverage! {
    Acked "batches acknowledged";
    SentWithoutAcks "batches sent with acks=0";
    EnclosedWithoutAcks "acks=0 batches between two acknowledged batches of their connection";
    Pipelined "batches acknowledged that were sent before the response to the previous one";
    RecordsFetched "records fetched and compared";
    SessionFetch "fetches within a session";
    DeletedTopicFetched "fetches of topics that were deleted";
    SessionLost "fetch sessions that were evicted or lost";
    DuplicateDetected "retries acknowledged with the original offset";
    DuplicateAfterRestart "retries acknowledged with the original offset after a restart";
    SequenceRejected "gaps in sequence numbers rejected";
    ProducerFenced "old producer epochs rejected";
    RetryAcked "batches acknowledged after a retry";
    SentBeforeRetry "batches sent to a new leader while earlier ones were in flight to the old one";
    GroupJoined "group members that got an assignment";
    GroupShared "assignments shared by several members";
    OffsetCommitted "offsets committed";
    OffsetFetched "committed offsets compared";
    CommitFenced "commits of former members rejected";
    StaticMemberReplaced "static members of classic groups that rejoined with another member ID";
    ConsumerJoined "members that joined a consumer group";
    ConsumerLeft "members that left a consumer group permanently";
    StaticMemberLeft "static members that left a consumer group temporarily";
    InstanceUnreleased "joins rejected because the instance ID was in use";
    RevocationRequested "members that had to revoke partitions";
    ConsumerFenced "members of consumer groups that were fenced";
    RolledToConsumer "clients rolled to the consumer protocol";
    RolledToClassic "clients rolled back to the classic protocol";
    GroupUpgraded "classic members whose group became a consumer group";
    GroupDowngraded "classic members whose group became a classic one again";
    ClassicInConsumerGroup "assignments of consumer groups to classic members";
    ClassicRevokes "cooperative classic members that revoked partitions";
    MigrationRejected "clients that a group rejected for their protocol";
    TransactionCommitted "transactions committed";
    TransactionAborted "transactions aborted";
    TransactionAbandoned "transactions left open";
    TransactionalProducerFenced "transactional producers fenced";
    NumberCopied "records copied exactly once";
    RecordAccepted "records that share consumers accepted";
    RecordReleasedOrRejected "records that share consumers released or rejected";
    RecordRedelivered "records redelivered";
    LastDelivery "records at their last delivery";
    LockLost "acknowledgements of records whose lock was lost";
    UnheldAckRejected "acknowledgements of records that the consumer did not hold";
    RecordsDeleted "DeleteRecords acknowledged";
    TopicCreated "topics created";
    TopicDeleted "topics deleted";
    PartitionsAdded "partitions added";
    ConfigAltered "configurations altered";
    TopicRecreated "topics deleted and immediately recreated";
    KilledInRecreation "kills while a topic is deleted and created again";
    DirectoryUnavailable "log directories that were missing until the next restart";
    DirectoryFull "log directories that were full until the next restart";
    StaleCopyFound "stale copies of partitions in other log directories";
    MoveStarted "moves of replicas to other log directories";
    MoveInterrupted "starts that found an unfinished move to another log directory";
    GapLeft "gaps that a cleaner left between segments";
    RecoveryMeasured "starts whose reads were counted";
    SeveralCrashed "crashes of several nodes simultaneously";
    AllCrashed "crashes of all nodes simultaneously";
    ClusterLostPower "power cuts of all nodes";
    RackLostPower "power cuts of a rack";
    RecordRescued "committed records that survived a power cut on only some replicas";
    Paused "process pauses";
    LeaderMovedDuringPause "leaders moved while a node was paused";
    PipelinedBeforeLeaderChange "connections with several failed batches for which the old leader could not work ahead";
    LookupsDelayed "periods of slow name lookups";
    ConnectionsForgotten "nodes whose connections a firewall dropped";
    NodesPartitioned "network partitions between nodes";
    Killed "kills of the process";
    KilledDuringDiskChange "kills during a disk operation";
    PowerLost "power losses";
    PowerLostDuringDiskChange "power losses during a disk operation";
    CrashedWhileStarting "crashes while starting";
    StoppedCleanly "clean stops";
    DiskFull "full disks";
    DiskHung "hung disks";
    WriteFailed "failed writes";
    SyncFailed "failed syncs";
    NodeStoppedItself "nodes that stopped because a disk failed";
    ConnectionsReset "connections reset";
    Partitioned "network partitions between a client and a node";
    ClockStepped "steps of the wall clock";
    LogTruncated "recoveries that lost a log tail, as permitted";
    UnackedSurvived "records found that were never acknowledged";
    LogStartMoved "log start offsets that advanced";
    SnapshotLoaded "starts from a metadata snapshot";
    EpochsInLog "logs with several leader epochs";
    UnknownOutcome "metadata changes with an unknown outcome that was resolved later";
    ReplicasCompared "replicas compared byte for byte";
    SeveralSegments "logs of several segments";
    Reassigned "reassignments started";
    ReassignmentCancelled "reassignments cancelled";
    FollowersThrottled "follower throttles set";
    FetchedFromFollower "fetches that a follower served records to";
    UncleanElection "unclean leader elections";
    VoterRemoved "voters removed";
    VoterAdded "voters added";
    DirectoryFailed "log directories that failed in a cluster";
    PartitionsDamaged "outages with corrupt partition directories";
    BackupRestored "outages with log directories restored from an older copy";
    PageCacheLost "outages with a volume that lost its page cache";
    CheckpointDamaged "outages with a corrupt checkpoint or marker";
    MetadataLogDamaged "outages with a corrupt metadata log";
    HoleLeft "holes between segments found after corruption";
    ClockWrongByHours "wall clocks that were wrong by hours";
    BucketFaulty "periods in which the bucket was slow or failed";
    RemoteBytesRead "bytes that consumers read from remote storage";
    RemoteSegmentsVerified "remote segments verified after a garbage collection";
    PacketsLost "periods of packet loss";
    ShareGroupReset "share groups that consumed again after a deletion or reset";
    BalancerMoveEnded "moves of the balancer that ended";
    BalancerFailedOver "moves of the balancer that outlived the active controller";
    BalancerInterrupted "balancer commands that were killed";
    BalancerCancelled "cancellations of the balancer's moves";
    BalancerConverged "clusters that the balancer left balanced";
    TopicSettingChanged "topic settings that the operator changed";
    BrokerSettingChanged "broker settings that the operator changed";
    DefaultSettingChanged "cluster defaults that the operator changed";
    InternalRetentionRequested "requests for a short retention of an internal topic";
    CommandKilled "commands of the operator that were killed";
    StatusChecked "positive verdicts of status compared with the true state";
    DecommissionChecked "completed decommissions compared with the true state";
    ExportChecked "exports compared with the true state";
    ImportChecked "imports compared with the true state";
    RestoreChecked "restored topics compared with their source";
    VerifyChecked "buckets that were verified before and after a loss";
    FailedDiskReplaced "failed disks whose replicas were replaced";
    LongAbsence "absences that outlasted the retention of tombstones";
    TombstoneWritten "tombstones acknowledged";
    CompactedTransactionEnded "transactions that ended in a compacted topic";
    ReplicaKeysCompared "replicas compared key by key";
    /// The states of the registry runs start here.
    SchemaRegistered "schema registrations acknowledged";
    SchemaReadBack "registrations read back from a broker";
    SchemaDeleted "subjects deleted permanently";
    SchemaWriteConflict "writes decided again after a conflict";
    SchemaWriteRejected "writes rejected because of another registry";
    ForeignSchemaRegistered "schemas that another registry wrote";
    SchemasReloaded "reloads after compaction overtook a reader";
    RegistryUnavailable "requests with a server error or no response";
    NodeIsolated "nodes isolated from the other nodes";
    NodeDelayed "nodes whose requests were delayed";
    /// This and all later states belong to the mirror runs.
    SourceUnreachable "network faults between the clusters";
    LeaderMoved "leaders moved by the operator";
    MirrorPaused "mirrored topics paused";
    MirrorWriteRejected "writes to mirrored topics rejected";
    MirrorCaughtUp "copies that equaled their source after the faults";
    CompactedCopyCompared "copies compared with a source that had compaction gaps";
    ReadDuringSwap "fetches that returned records in the middle of a slow segment swap";
    GapReported "gaps reported after deleted records";
    CompactionReported "copies reported as overtaken by compaction";
    RecreationReported "recreated source topics reported";
    TruncationReported "truncated sources reported";
    Promoted "promotions checked";
    PromotionCancelled "unfinished promotions cancelled";
    PromotedAfterDeletion "promotions from a source that had deleted records";
    PromotionRejected "promotions rejected for a reason";
    FailedOver "failovers checked";
    FailoverAborted "partitions in which a failover aborted a transaction";
    FailoverLagged "partitions that lagged at a failover";
    CutoverDuringFaults "cutovers that started during the faults";
    Reversed "mirrors reversed and promoted again";
    CutoverWriteKept "writes found after a cutover and a restart";
}

impl Coverage {
    /// Returns whether runs of this kind must reach the state. The client and operator runs count together.
    pub fn is_required(self, kind: RunKind) -> bool {
        let is_specific = match kind {
            RunKind::Clients | RunKind::Operator => self < Self::SchemaRegistered,
            RunKind::Registry => (Self::SchemaRegistered..Self::SourceUnreachable).contains(&self),
            RunKind::Mirror => self >= Self::NodeIsolated || SHARED_WITH_MIRROR_RUNS.contains(&self),
        };
        is_specific || matches!(self, Self::Killed | Self::PowerLost)
    }
}

/// The number of times each state was reached. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct Counters(Arc<Mutex<Vec<u64>>>);

impl Default for Counters {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(vec![0; Coverage::ALL.len()])))
    }
}

impl Counters {
    pub fn hit(&self, state: Coverage) {
        self.add(state, 1);
    }

    pub fn add(&self, state: Coverage, count: u64) {
        self.0.lock()[state as usize] += count;
    }

    pub fn get(&self, state: Coverage) -> u64 {
        self.0.lock()[state as usize]
    }

    pub fn merge(&self, other: &Self) {
        for state in Coverage::ALL {
            self.add(*state, other.get(*state));
        }
    }
}

const SHARED_WITH_MIRROR_RUNS: &[Coverage] = &[
    Coverage::Acked,
    Coverage::OffsetCommitted,
    Coverage::OffsetFetched,
    Coverage::TransactionCommitted,
    Coverage::TransactionAborted,
    Coverage::RecordsDeleted,
    Coverage::PartitionsAdded,
    Coverage::TopicRecreated,
    Coverage::UncleanElection,
    Coverage::CommandKilled,
];
