//! Creates the components of replica management in dependency order, and passes each component its dependencies.

use std::sync::Arc;

use klamm_io::watch;
use parking_lot::Mutex;

use super::ReplicaManager;
use super::housekeeping::Maintenance;
use crate::context::BrokerContext;
use crate::directories::assignments::DirectoryAssignments;
use crate::directories::closing::LogCloser;
use crate::directories::directory::Directory;
use crate::directories::failures::FailureHandler;
use crate::directories::incomplete_logs::IncompleteLogs;
use crate::directories::loading::LoadingStatus;
use crate::directories::log_directories::LogDirectories;
use crate::directories::move_table::MoveTable;
use crate::directories::moves::{DirectoryMoves, MoveState};
use crate::directories::opening::LogOpener;
use crate::directories::strays::StrayDirectories;
use crate::fetcher::Fetchers;
use crate::fetcher::fetcher_table::FetcherTable;
use crate::fetcher::set_aside::SetAsideRecords;
use crate::fetcher::throttle::Throttles;
use crate::maintenance::corrupt_segments::CorruptSegments;
use crate::maintenance::{
    Checkpointer, Cleaner, DiskSpaceMonitor, Flusher, LogDeleter, Retention, Scrubber, SegmentRepairer, StrayCollector,
    TopicIdSyncer, WritebackPacer,
};
use crate::metadata::cluster::ClusterView;
use crate::metadata::metadata_state::MetadataState;
use crate::metadata::readiness::Readiness;
use crate::metadata::topic_table::TopicTable;
use crate::partition::FlushQueue;
use crate::partition::isr::IsrTracker;

/// The state that several components share. This struct exists only during their construction; afterwards each component
/// keeps just the parts that it uses.
struct SharedState {
    context: Arc<BrokerContext>,
    table: Arc<TopicTable>,
    directories: Arc<LogDirectories>,
    metadata: Arc<MetadataState>,
    cluster: Arc<ClusterView>,
    throttles: Arc<Throttles>,
    move_table: Arc<MoveTable>,
    fetcher_table: Arc<FetcherTable>,
    corrupt_segments: Arc<CorruptSegments>,
    flush_queue: Arc<FlushQueue>,
    failures: Arc<FailureHandler>,
    readiness: Arc<Readiness>,
    set_aside: Arc<SetAsideRecords>,
}

pub(super) fn build_manager(context: Arc<BrokerContext>, directories: Vec<Arc<Directory>>) -> ReplicaManager {
    let shared = SharedState::new(context, directories);
    let SharedState {
        context,
        table,
        directories,
        metadata,
        cluster,
        throttles,
        move_table,
        fetcher_table,
        failures,
        readiness,
        ..
    } = &shared;
    let maintenance = shared.build_maintenance();
    let checkpointer = &maintenance.checkpointer;
    let flusher = &maintenance.flusher;
    let strays = StrayDirectories::new(context, table, directories, metadata, checkpointer, failures);
    let moves = shared.build_moves(&maintenance, &strays);
    let opener = shared.build_opener(checkpointer, &moves, &strays);
    let incomplete_logs = &opener.incomplete_logs;
    ReplicaManager {
        assignments: DirectoryAssignments::new(
            context,
            table,
            directories,
            metadata,
            move_table,
            incomplete_logs,
            readiness,
        ),
        closer: LogCloser::new(context, table, directories, move_table, checkpointer, failures),
        fetchers: Fetchers::new(
            context,
            (cluster, &shared.set_aside),
            directories,
            fetcher_table,
            throttles,
            (flusher, checkpointer, &maintenance.cleaner),
            failures,
        ),
        isr: IsrTracker::new(context, table, cluster, throttles),
        context: shared.context,
        table: shared.table,
        directories: shared.directories,
        metadata: shared.metadata,
        cluster: shared.cluster,
        throttles: shared.throttles,
        move_table: shared.move_table,
        fetcher_table: shared.fetcher_table,
        failures: shared.failures,
        readiness: shared.readiness,
        maintenance,
        strays,
        moves,
        opener,
        past_traffic: Mutex::default(),
    }
}

impl SharedState {
    fn new(context: Arc<BrokerContext>, directories: Vec<Arc<Directory>>) -> Self {
        let directories = LogDirectories::new(&context, directories);
        let table = Arc::default();
        let metadata = MetadataState::new();
        let move_table = Arc::default();
        let fetcher_table = Arc::default();
        let corrupt_segments = Arc::default();
        let cluster = ClusterView::new(&context);
        let failures = FailureHandler::new(
            &context,
            &table,
            &directories,
            &metadata,
            &move_table,
            &fetcher_table,
            &corrupt_segments,
        );
        let set_aside = SetAsideRecords::new(&context, &directories, &metadata, &table);
        Self {
            failures,
            readiness: Readiness::new(&table),
            cluster,
            set_aside,
            throttles: Arc::new(Throttles::new(&context.config())),
            flush_queue: Arc::default(),
            context,
            table,
            directories,
            metadata,
            move_table,
            fetcher_table,
            corrupt_segments,
        }
    }

    fn build_maintenance(&self) -> Maintenance {
        let Self {
            context,
            table,
            directories,
            move_table,
            flush_queue,
            failures,
            ..
        } = self;
        let checkpointer = Checkpointer::new(context, table, directories, move_table, flush_queue, failures);
        let flusher = Flusher::new(context, table, flush_queue, &checkpointer, failures);
        let retention = Retention::new(context, flush_queue, failures);
        let deleter = LogDeleter::new(context, directories, &checkpointer);
        let cleaner = Cleaner::new(
            context,
            table,
            directories,
            move_table,
            &flusher,
            &checkpointer,
            failures,
        );
        let repairer = SegmentRepairer::new(
            context,
            &self.cluster,
            &self.metadata,
            &cleaner,
            &self.set_aside,
            failures,
        );
        Maintenance {
            scrubber: Scrubber::new(context, table, &self.corrupt_segments, &repairer, failures),
            topic_ids: TopicIdSyncer::new(context, directories, failures),
            disk_space: DiskSpaceMonitor::new(context, directories, &retention, &deleter, failures),
            stray_collector: StrayCollector::new(context, directories, &self.metadata, &self.cluster, &deleter),
            writeback: WritebackPacer::new(context, directories, failures),
            checkpointer,
            flusher,
            retention,
            deleter,
            cleaner,
        }
    }

    fn build_moves(&self, maintenance: &Maintenance, strays: &Arc<StrayDirectories>) -> Arc<DirectoryMoves> {
        Arc::new(DirectoryMoves {
            context: self.context.clone(),
            table: self.table.clone(),
            directories: self.directories.clone(),
            metadata: self.metadata.clone(),
            move_table: self.move_table.clone(),
            throttles: self.throttles.clone(),
            failures: self.failures.clone(),
            checkpointer: maintenance.checkpointer.clone(),
            flusher: maintenance.flusher.clone(),
            cleaner: maintenance.cleaner.clone(),
            deleter: maintenance.deleter.clone(),
            strays: strays.clone(),
            state: MoveState::new(&self.context.config()),
        })
    }

    fn build_opener(
        &self,
        checkpointer: &Arc<Checkpointer>,
        moves: &Arc<DirectoryMoves>,
        strays: &Arc<StrayDirectories>,
    ) -> Arc<LogOpener> {
        Arc::new(LogOpener {
            context: self.context.clone(),
            table: self.table.clone(),
            directories: self.directories.clone(),
            metadata: self.metadata.clone(),
            flush_queue: self.flush_queue.clone(),
            failures: self.failures.clone(),
            checkpointer: checkpointer.clone(),
            moves: moves.clone(),
            strays: strays.clone(),
            incomplete_logs: IncompleteLogs::new(&self.directories, checkpointer, &self.failures),
            loading: Arc::new(watch::Sender::new(LoadingStatus::default())),
        })
    }
}
