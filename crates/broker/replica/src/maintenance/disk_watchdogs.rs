//! Starts the tasks that measure the health of each log directory's disk.

use std::sync::Arc;
use std::time::Duration;

use klamm_io::{TaskKind, Tasks, time};

use crate::context::BrokerContext;
use crate::directories::directory::Directory;

/// Starts one watchdog and one periodic probe per log directory. They stop with `tasks`.
pub(crate) fn start_disk_watchdogs(context: &Arc<BrokerContext>, directories: &[Arc<Directory>], tasks: &Tasks) {
    for directory in directories {
        tasks.spawn(TaskKind::DiskPace, run_watchdog(context.clone(), directory.clone()));
        tasks.spawn(
            TaskKind::DiskPace,
            probe_periodically(context.clone(), directory.clone()),
        );
    }
}

/// Writes to the disk periodically, because the watchdog observes only running jobs and an idle disk has none.
async fn probe_periodically(context: Arc<BrokerContext>, directory: Arc<Directory>) {
    loop {
        time::sleep(PROBE_INTERVAL).await;
        if directory.is_online() {
            let probed = directory.clone();
            context.io.disk_threads.run(move || probed.probe()).await;
        }
    }
}

async fn run_watchdog(context: Arc<BrokerContext>, directory: Arc<Directory>) {
    let on_hang = || {
        context.disk_hang_started.notify_waiters();
        let path = directory.log_dir().path().display();
        tracing::warn!("a disk operation in {path} has not returned: writes wait until it does; check the disk");
    };
    let disk = directory.disk_guard();
    disk.health().run_watchdog(on_hang, || disk.simulates_hang()).await;
}

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
