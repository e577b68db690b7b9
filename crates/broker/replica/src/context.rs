//! The environment that all parts of replica management share: I/O, the node ID and the current configuration.

use std::sync::Arc;

use arc_swap::ArcSwap;
use klamm_config::{NodeConfig, Overrides, TopicConfig};
use klamm_io::{Blocking, Io, TaskKind, Tasks, watch};
use klamm_log::{ColdPages, LogConfig, LogEnv, OpenFiles, RemovalCounts, TailCache};
use klamm_metadata::{ConfigResource, MetadataImage};
use klamm_mirror::StoredState;
use klamm_types::NodeId;
use tokio::sync::Notify;

use crate::metadata::log_settings;
use crate::partition::{Partition, PartitionConfig, WorkQueues};

#[derive(Debug)]
pub(crate) struct BrokerContext {
    pub(crate) io: Io,
    pub(crate) node_id: NodeId,
    /// Limits the number of files that all logs keep open.
    pub(crate) open_files: Arc<OpenFiles>,
    pub(crate) cold_pages: Arc<ColdPages>,
    /// The partitions that the background tasks must visit.
    pub(crate) work: Arc<WorkQueues>,
    /// Wakes its current waiters when a disk starts to hang.
    pub(crate) disk_hang_started: Notify,
    /// The mirror state in the applied metadata.
    pub(crate) mirrors: watch::Sender<Arc<StoredState>>,
    log_env: Arc<LogEnv>,
    /// The current configuration, including dynamic values.
    config: ArcSwap<NodeConfig>,
}

/// The settings that all partitions of a topic share.
pub(crate) type TopicSettings = (Arc<LogConfig>, PartitionConfig);

impl BrokerContext {
    pub(crate) fn new(io: Io, node_id: NodeId, config: Arc<NodeConfig>) -> Arc<Self> {
        let open_files = Arc::new(OpenFiles::for_descriptor_limit(io.disk.open_files_max()));
        Arc::new(Self {
            log_env: Arc::new(LogEnv {
                files: open_files.clone(),
                ..LogEnv::new(io.disk.clone(), io.clock.clone(), io.random.clone())
            }),
            open_files,
            cold_pages: ColdPages::for_memory(io.usable_memory_bytes()),
            work: Arc::default(),
            disk_hang_started: Notify::new(),
            mirrors: watch::Sender::new(Arc::default()),
            io,
            node_id,
            config: ArcSwap::new(config),
        })
    }

    /// Runs a job that changes the files of `partition` on a disk thread. In the simulator, it waits while their disk hangs.
    pub(crate) async fn run_on_disk_of<T: Send + 'static>(
        &self,
        partition: &Partition,
        job: impl FnOnce(Blocking) -> T + Send + 'static,
    ) -> T {
        let disk = partition.disk().clone();
        disk.wait_out_simulated_hang(&self.io).await;
        self.io.disk_threads.run_blocking(job).await
    }

    /// Runs `jobs` on the disk threads, and waits until they finish or a disk starts to hang. In that case they finish in
    /// `scope`, so the caller can continue with the other disks. The jobs must skip the disks that already hang.
    pub(crate) async fn run_until_disk_hangs<F>(&self, scope: &Tasks, jobs: Vec<F>)
    where
        F: FnOnce(Blocking) + Send + 'static,
    {
        let threads = self.io.disk_threads.clone();
        let work = async move {
            threads.run_all(jobs).await;
        };
        self.wait_until_disk_hangs(scope, work).await;
    }

    /// Waits until `work` finishes or a disk starts to hang. In that case `work` finishes in `scope`.
    pub(crate) async fn wait_until_disk_hangs(&self, scope: &Tasks, work: impl Future<Output = ()> + Send + 'static) {
        let hang_started = self.disk_hang_started.notified();
        let mut running = Box::pin(work);
        tokio::select! {
            biased;
            () = &mut running => return,
            () = hang_started => {}
        }
        scope.spawn(TaskKind::Checkpoints, running);
    }

    pub(crate) fn config(&self) -> Arc<NodeConfig> {
        self.config.load_full()
    }

    pub(crate) fn store_config(&self, config: Arc<NodeConfig>) {
        self.config.store(config);
    }

    pub(crate) fn file_delete_delay_ms(&self) -> i64 {
        self.config.load().get(klamm_config::keys::LOG_SEGMENT_DELETE_DELAY_MS)
    }

    pub(crate) fn settings(&self, topic: &str, image: &MetadataImage) -> TopicSettings {
        let resource = ConfigResource::topic(topic);
        let values = image.configs.for_resource(&resource);
        let mut overrides: Overrides = values.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let mirrors = self.mirrors.borrow().clone();
        let topic_id = image.topics.id(topic);
        if let Some(entry) = topic_id.and_then(|id| mirrors.topic(id).entry()) {
            log_settings::lift_barrier(entry, &mut overrides);
        }
        let node = self.config.load();
        let (resolved, ignored) = TopicConfig::resolve_lenient(&overrides, &node);
        for error in ignored {
            // The controller validated the topic configuration, but a controller of another version may accept values that
            // this broker rejects.
            tracing::warn!(topic, %error, "ignoring a topic configuration value that is invalid on this broker");
        }
        let mirror_state = topic_id.and_then(|id| log_settings::mirror_state(&mirrors, id));
        (
            Arc::new(log_settings::log_config(topic, &resolved, &node)),
            log_settings::partition_config(topic, &resolved, &node, mirror_state),
        )
    }

    pub(crate) fn removals(&self) -> &RemovalCounts {
        &self.log_env.removals
    }

    pub(crate) fn producer_count(&self) -> usize {
        self.log_env.producer_count.get()
    }

    pub(crate) fn tail_cache(&self) -> &Arc<TailCache> {
        &self.log_env.tail_cache
    }

    pub(crate) fn log_env(&self) -> Arc<LogEnv> {
        self.log_env.clone()
    }
}
