//! Tests a broker with two log directories and real threads while calls to one disk do not return.

mod failover;
mod ownership;
mod swaps;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use klamm_io::metrics::Reading;
use klamm_io::sim::{DiskOp, SimDisk};
use klamm_io::{DirEntry, Disk, DiskSpace, DiskThreads, FileHandle, Io, Lock, OpenMode, time};
use klamm_metadata::{MetadataDelta, MetadataImage};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::partition_change_record::PartitionChangeRecord;
use klamm_protocol::messages::register_broker_record::RegisterBrokerRecord;
use klamm_records::BatchSpec;
use klamm_replica::{
    AppendResult, Commit, DirectoryAssignment, Isolation, LeaderStatus, OffsetQuery, Partition, PartitionError,
    PendingWrite, ReadRequest, ReplicaManager,
};
use klamm_types::{LeaderEpoch, Offset, PartitionId, Uuid};
use parking_lot::{Condvar, Mutex};

use crate::fixture::{self, NODE, WriteNow, directory, directory_id, topic_config_record, topic_id};

/// A simulated disk that can block `open`, `rename` or `sync_dir`.
#[derive(Debug)]
struct HangingDisk {
    inner: SimDisk,
    /// The operations that block, each with the path under which it blocks.
    hung: Mutex<Vec<(DiskOp, PathBuf)>>,
    released: Condvar,
    blocked_calls: AtomicUsize,
}

impl HangingDisk {
    fn hang(&self, op: DiskOp, path: PathBuf) {
        self.hung.lock().push((op, path));
    }

    fn release(&self) {
        self.hung.lock().clear();
        self.released.notify_all();
    }

    fn has_blocked(&self) -> bool {
        self.blocked_calls.load(Ordering::SeqCst) > 0
    }

    fn block_if_hung(&self, op: DiskOp, path: &Path) {
        let mut hung = self.hung.lock();
        if hung
            .iter()
            .any(|(hung_op, prefix)| *hung_op == op && path.starts_with(prefix))
        {
            self.blocked_calls.fetch_add(1, Ordering::SeqCst);
            let result = self.released.wait_for(&mut hung, 2 * TIMEOUT);
            assert!(!result.timed_out(), "the test did not release the disk");
        }
    }
}

impl Disk for HangingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<FileHandle> {
        self.block_if_hung(DiskOp::Open, path);
        self.inner.open(path, mode)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.block_if_hung(DiskOp::SyncDir, dir);
        self.inner.sync_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.create_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.block_if_hung(DiskOp::Rename, to);
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(dir)
    }

    fn sync_file_system(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_file_system(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        self.inner.space(dir)
    }

    fn open_files_max(&self) -> usize {
        self.inner.open_files_max()
    }

    fn dirty_bytes_max(&self) -> u64 {
        self.inner.dirty_bytes_max()
    }

    fn lock(&self, path: &Path) -> io::Result<Lock> {
        self.inner.lock(path)
    }
}

struct ThreadedBroker {
    io: Io,
    disk: Arc<HangingDisk>,
    manager: Arc<ReplicaManager>,
    image: MetadataImage,
}

impl ThreadedBroker {
    /// Starts a broker that has more partitions in each log directory than it has disk threads.
    async fn start() -> Self {
        Self::start_with("").await
    }

    async fn start_with(properties: &str) -> Self {
        let disk = Arc::new(HangingDisk {
            inner: SimDisk::new(1),
            hung: Mutex::default(),
            released: Condvar::new(),
            blocked_calls: AtomicUsize::new(0),
        });
        let io = Io {
            disk: disk.clone(),
            ..Io::real(12).unwrap()
        };
        let (manager, config) = fixture::create_manager_with_io(io.clone(), NODE, &[0, 1], None, properties);
        manager.start_housekeeping(&io.tasks, &config);
        manager.start_disk_watchdogs(&io.tasks);
        let mut delta = MetadataDelta::new(fixture::initial_image());
        let mut records = fixture::topic_records("orders", topic_id(1), 32);
        records.push(topic_config_record("orders", "flush.messages", "1"));
        records.push(topic_config_record("orders", "retention.ms", "-1"));
        records.iter().for_each(|record| delta.replay(record).unwrap());
        manager.apply_metadata(&delta, delta.image());
        manager.wait_for_disk_work().await;
        let image = delta.into_image();
        Self {
            io,
            disk,
            manager,
            image,
        }
    }

    fn apply(&mut self, records: &[MetadataRecord]) -> Vec<DirectoryAssignment> {
        let mut delta = MetadataDelta::new(self.image.clone());
        records.iter().for_each(|record| delta.replay(record).unwrap());
        let assignments = self.manager.apply_metadata(&delta, delta.image());
        self.image = delta.into_image();
        assignments
    }

    /// Creates a topic with one partition in the given log directory.
    async fn create_topic_in(&mut self, number: usize, name: &str, id: Uuid) {
        let mut records = fixture::topic_records(name, id, 1);
        records.push(fixture::directory_record(id, 0, number));
        self.apply(&records);
        wait_until(|| self.manager.partition_by_id(id, PartitionId(0)).is_some()).await;
    }

    /// Returns a delta that applies `change` to each of `partitions`, and registers the broker 98.
    fn change(&self, partitions: &[Arc<Partition>], change: &PartitionChangeRecord) -> MetadataDelta {
        let mut delta = MetadataDelta::new(self.image.clone());
        let peer = RegisterBrokerRecord {
            broker_id: 98,
            fenced: false,
            log_dirs: vec![directory_id(7)],
            ..Default::default()
        };
        delta.replay(&MetadataRecord::RegisterBroker(peer)).unwrap();
        for partition in partitions {
            let record = PartitionChangeRecord {
                topic_id: partition.topic_id(),
                partition_id: partition.name().partition.0,
                ..change.clone()
            };
            delta.replay(&MetadataRecord::PartitionChange(record)).unwrap();
        }
        delta
    }

    /// Starts an append to the first partition of the second directory, and waits until its disk counts as hung.
    async fn start_hung_append(&self) -> JoinHandle<()> {
        let partition = self.partitions_in(1).remove(0);
        let dir = directory(1).join(partition.name().to_string());
        self.disk.hang(DiskOp::Open, dir.join("00000000000000000000.log"));
        let appending = thread::spawn(move || assert_eq!(append(&partition).unwrap(), Offset::ZERO));
        wait_until(|| self.disk.has_blocked()).await;
        // An append that creates a segment may sync, so only the probe reveals the hang quickly.
        self.disk.hang(DiskOp::Open, directory(1).join(".klamm_reserve"));
        wait_until(|| self.manager.directories()[1].is_hung()).await;
        appending
    }

    fn partitions_in(&self, number: usize) -> Vec<Arc<Partition>> {
        let mut partitions = self.manager.partitions();
        partitions.retain(|partition| partition.directory_id() == directory_id(number));
        assert!(partitions.len() > self.io.disk_threads.threads());
        partitions
    }
}

fn append(partition: &Partition) -> Result<Offset, PartitionError> {
    let options = crate::fixture::CLIENT_APPEND;
    let appended = partition.write(&mut fixture::build_batch(BatchSpec::default(), &["a"])[..], options)?;
    Ok(appended.info.last_offset)
}

fn submit(partition: &Arc<Partition>) -> PendingWrite<AppendResult> {
    let mut batch = fixture::build_batch(BatchSpec::default(), &["a"]);
    partition.append(batch.as_mut_slice().into(), fixture::CLIENT_APPEND)
}

async fn offset_of(write: PendingWrite<AppendResult>) -> Offset {
    write.result().await.unwrap().info.last_offset
}

fn fetch_bytes(partition: &Arc<Partition>) -> Result<usize, PartitionError> {
    let request = ReadRequest::new(Offset::ZERO, 1000, Isolation::ReadUncommitted);
    Ok(partition.read(request)?.size_bytes())
}

fn is_committed(partition: &Partition, offset: Offset) -> bool {
    partition.commit_of(offset, LeaderEpoch(0)) == Commit::Done
}

async fn wait_until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(time::timeout(TIMEOUT, poll).await.is_ok(), "timed out");
}

#[test]
fn group_commits_do_not_wait_for_another_disk() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let healthy = broker.partitions_in(0);
        let hung = broker.partitions_in(1);
        broker.disk.hang(DiskOp::SyncDir, directory(1));
        for partition in &hung {
            wait_until(|| append(partition).is_ok()).await;
        }
        wait_until(|| broker.disk.has_blocked()).await;
        for partition in &healthy {
            wait_until(|| append(partition).is_ok()).await;
            wait_until(|| is_committed(partition, Offset::ZERO)).await;
        }
        assert!(!hung.iter().any(|partition| is_committed(partition, Offset::ZERO)));
        broker.disk.release();
        wait_until(|| hung.iter().all(|partition| is_committed(partition, Offset::ZERO))).await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn metrics_are_collected_while_an_append_hangs() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let appending = broker.start_hung_append().await;
        let samples = broker.io.metrics.list();
        assert!(broker.manager.traffic_by_topic().is_empty());
        assert!(broker.manager.client_bytes_by_partition().is_empty());
        broker.disk.release();
        appending.join().unwrap();
        assert_eq!(broker.manager.client_bytes_by_partition().len(), 1);
        let find = |name: &str| samples.iter().find(|sample| sample.metric.name == name);
        let blocked = find("klamm_replica_blocked_partitions").unwrap();
        assert!(matches!(blocked.reading, Reading::Gauge(1..)));
        assert!(find("kafka_log_log_size").is_some());
        wait_until(|| broker.manager.longest_disk_hang().is_zero()).await;
        let samples = broker.io.metrics.list();
        let mut delays = samples
            .iter()
            .filter(|sample| sample.metric.name == "klamm_log_directory_slow_ms_total");
        assert!(delays.any(|sample| matches!(sample.reading, Reading::Counter(400..))));
        assert!(find("kafka_server_brokertopicmetrics_bytesin_total").is_some());
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn writes_wait_in_order_for_a_hung_disk_while_another_disk_works() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let healthy = broker.partitions_in(0).remove(0);
        let hung = broker.partitions_in(1).remove(0);
        let appending = broker.start_hung_append().await;
        let mut first = submit(&hung);
        let abandoned = submit(&hung);
        let mut second = submit(&hung);
        drop(abandoned);
        assert_eq!(offset_of(submit(&healthy)).await, Offset::ZERO);
        assert!(first.try_result().is_none() && second.try_result().is_none());
        broker.disk.release();
        appending.join().unwrap();
        assert_eq!(
            [offset_of(first).await, offset_of(second).await],
            [Offset(1), Offset(2)]
        );
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn the_search_for_a_retry_is_left_to_a_writer_thread() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let partition = broker.partitions_in(0).remove(0);
        let send = |sequence| {
            let mut batch = fixture::build_batch(klamm_builders::batches::idempotent(7, 0, sequence), &["a"]);
            partition.append(batch.as_mut_slice().into(), fixture::CLIENT_APPEND)
        };
        for sequence in 0..10 {
            assert_eq!(offset_of(send(sequence)).await, Offset(sequence.into()));
        }
        wait_until(|| !send(9).is_queued()).await;
        let retry = send(0);
        assert!(retry.is_queued());
        assert_eq!(offset_of(retry).await, Offset::ZERO);
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_leader_change_fails_the_waiting_writes_without_waiting_for_the_disk() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1).remove(0);
        let appending = broker.start_hung_append().await;
        let waiting = submit(&hung);
        broker.manager.resign_leaderships();
        assert!(
            !broker
                .manager
                .partitions()
                .iter()
                .any(|partition| partition.is_leader())
        );
        assert!(matches!(waiting.result().await, Err(PartitionError::NotLeader)));
        broker.disk.release();
        appending.join().unwrap();
        hung.wait_for_writes().result().await.unwrap();
        assert_eq!(hung.log_end_offset(), Some(Offset(1)));
        assert!(broker.manager.directories()[1].is_online());
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn readers_get_the_last_completed_state_of_a_hung_partition() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1).remove(0);
        let appending = broker.start_hung_append().await;
        assert_eq!(hung.commit_of(Offset::ZERO, LeaderEpoch(0)), Commit::Waiting);
        assert_eq!(
            hung.flush_of(Offset::ZERO, LeaderEpoch(0), LeaderStatus::Confirmed),
            Commit::Waiting
        );
        assert_eq!(hung.size_and_lag(), Some((0, 0)));
        let listed = hung.list_offset(OffsetQuery::Latest, Isolation::ReadUncommitted, LeaderEpoch::NONE);
        assert_eq!(listed.unwrap().unwrap().offset, Offset::ZERO);
        assert!(hung.end_offset_for_epoch(LeaderEpoch(0), LeaderEpoch::NONE).is_ok());
        assert_eq!(fetch_bytes(&hung).unwrap(), 0);
        let mut producers = hung.active_producers();
        assert!(producers.try_result().is_none());
        broker.disk.release();
        appending.join().unwrap();
        assert_eq!(producers.result().await.unwrap(), []);
        wait_until(|| matches!(fetch_bytes(&hung), Ok(1..))).await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn concurrent_checkpoints_skip_only_the_hung_disk() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let appending = broker.start_hung_append().await;
        let start_writer = |()| {
            let manager = broker.manager.clone();
            thread::spawn(move || (0..10).all(|_| manager.checkpoint_log_starts().contains(&directory_id(1))))
        };
        for writer in [(); 4].map(start_writer) {
            wait_until(|| writer.is_finished()).await;
            assert!(writer.join().unwrap());
        }
        wait_until(|| broker.manager.checkpoint_log_starts() == [directory_id(1)]).await;
        broker.disk.release();
        appending.join().unwrap();
        wait_until(|| broker.manager.checkpoint_log_starts().is_empty()).await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn metadata_changes_do_not_wait_for_a_hung_disk() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let hung = broker.partitions_in(1);
        let appending = broker.start_hung_append().await;
        let no_leader = PartitionChangeRecord {
            leader: -1,
            ..Default::default()
        };
        let delta = broker.change(&broker.manager.partitions(), &no_leader);
        broker.manager.apply_metadata(&delta, delta.image());
        assert!(
            !broker
                .manager
                .partitions()
                .iter()
                .any(|partition| partition.is_leader())
        );
        broker.disk.release();
        appending.join().unwrap();
        assert!(matches!(append(&hung[0]), Err(PartitionError::NotLeader)));
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_spare_thread_runs_the_jobs_behind_a_hung_job() {
    let test = async {
        let threads = DiskThreads::start(1, 4).unwrap();
        let (_release, released) = std::sync::mpsc::channel::<()>();
        let hung = threads.run(move || released.recv());
        assert!(time::timeout(Duration::from_millis(5), hung).await.is_err());
        assert!(
            time::timeout(Duration::from_millis(5), threads.run(|| ()))
                .await
                .is_err()
        );
        assert_eq!(threads.job_count(), 2);
        wait_until(|| threads.grow_if_blocked().is_ok() && threads.job_count() == 1).await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn topic_ids_are_synced_while_an_earlier_round_hangs() {
    let test = async {
        let mut broker = ThreadedBroker::start().await;
        broker.create_topic_in(1, "hung", topic_id(2)).await;
        broker.disk.hang(DiskOp::Open, directory(1));
        // A round starts every second.
        time::sleep(Duration::from_millis(1200)).await;
        broker.create_topic_in(0, "healthy", topic_id(3)).await;
        let file = directory(0).join("healthy-0/partition.metadata");
        wait_until(|| broker.disk.exists(&file).unwrap()).await;
        broker.disk.release();
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_topic_is_deleted_and_recreated_while_a_deletion_hangs_on_another_disk() {
    let test = async {
        let mut broker = ThreadedBroker::start().await;
        broker.create_topic_in(1, "hung", topic_id(2)).await;
        broker.create_topic_in(0, "healthy", topic_id(3)).await;
        wait_until(|| {
            broker
                .disk
                .exists(&directory(1).join("hung-0/partition.metadata"))
                .unwrap()
        })
        .await;
        broker.disk.hang(DiskOp::Open, directory(1));
        broker.apply(&[fixture::remove_topic_record(topic_id(2))]);
        wait_until(|| broker.manager.directories()[1].is_hung()).await;
        // This topic has partitions on both disks.
        broker.apply(&[fixture::remove_topic_record(topic_id(1))]);
        broker.apply(&[fixture::remove_topic_record(topic_id(3))]);
        broker.create_topic_in(0, "healthy", topic_id(4)).await;
        assert!(broker.manager.directories()[1].is_hung());
        broker.disk.release();
        broker.manager.wait_for_disk_work().await;
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn a_disk_failure_is_reported_while_another_disk_hangs() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        let appending = broker.start_hung_append().await;
        broker.manager.fail_directory(directory_id(0), "injected failure");
        assert_eq!(*broker.manager.watch_offline().borrow(), [directory_id(0)]);
        broker.disk.release();
        appending.join().unwrap();
    };
    klamm_io::block_on(test).unwrap();
}

#[test]
fn the_hang_of_an_idle_disk_is_detected() {
    let test = async {
        let broker = ThreadedBroker::start().await;
        // Let the background writes for the new topic finish.
        time::sleep(Duration::from_millis(1500)).await;
        broker.disk.hang(DiskOp::Open, directory(1));
        let detection = wait_until(|| broker.manager.directories()[1].is_hung());
        let result = time::timeout(Duration::from_secs(10), detection).await;
        broker.disk.release();
        assert!(result.is_ok());
    };
    klamm_io::block_on(test).unwrap();
}

const TIMEOUT: Duration = Duration::from_secs(30);
