//! Replaces the threads that a hung disk blocks, so that the other disks are still served.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{DiskThreads, TaskKind, time};
use klamm_replica::ReplicaManager;
use klamm_server::SocketServer;

use crate::shared_server::SharedServer;

/// Starts measuring the disks and replacing threads. Call it on the main thread, which never waits for a disk.
pub(crate) fn start_watchdog(shared: &SharedServer, replicas: &Arc<ReplicaManager>) {
    let tasks = shared.io.tasks.child("watchdog");
    replicas.start_disk_watchdogs(&tasks);
    let checks = replace_threads(replicas.clone(), shared.sockets.clone(), shared.io.disk_threads.clone());
    tasks.spawn(TaskKind::DiskPace, checks);
}

async fn replace_threads(replicas: Arc<ReplicaManager>, sockets: SocketServer, disk_threads: DiskThreads) {
    loop {
        time::sleep(CHECK_INTERVAL).await;
        let is_disk_hung = replicas.longest_disk_hang() >= CHECK_INTERVAL;
        // The pools log a failure to start a thread, and failover does not depend on the new threads.
        let _ = sockets.replace_blocked_threads(is_disk_hung);
        if is_disk_hung {
            let _ = disk_threads.grow_if_blocked();
        }
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
