//! Injects disk faults with `injector/faults.c`: two seconds of latency per operation, a full disk, and a failed disk. The
//! faults affect the third log directory of one of the three nodes. One step affects all directories of that node,
//! including the directory of the metadata log.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};

use super::{FaultTest, PROPERTIES};
use crate::case::CaseContext;
use crate::layout;
use crate::node::{Implementation::Klamm, Member};
use crate::program::Program;
use crate::replication::cluster::{self, Partition, ReplicatedCluster};

/// The node whose disks have faults.
pub(super) const VICTIM: i32 = 3;
const LOG_DIRECTORIES: usize = 3;
/// The time within which an operation that started on the slow disk completes.
const SLOW_OPERATION_TIME: Duration = Duration::from_secs(2);

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let is_short = context.options.short;
    let injector = FaultInjector::build(context.directory)?;
    let mut cluster = ReplicatedCluster::start(injector.nodes(context.directory, LOG_DIRECTORIES)?, &PROPERTIES)?;
    let directories: Vec<PathBuf> = cluster.node_mut(VICTIM)?.log_directories().collect();
    let all = directories[0]
        .parent()
        .context("the log directory has no parent")?
        .to_owned();
    let last = directories[LOG_DIRECTORIES - 1].clone();
    let is_on_last = |partition: &Partition| last.join(format!("{}-{}", partition.topic, partition.number)).is_dir();
    let is_on_victim = |partition: &Partition| partition.replicas.contains(&VICTIM.into());

    let mut test = FaultTest::start(cluster, context.directory, is_short)?;
    let heal = |_: &mut ReplicatedCluster| {
        injector.set_fault("", Path::new(""))?;
        thread::sleep(SLOW_OPERATION_TIME);
        Ok(())
    };
    // A failed log directory stays offline until the node restarts, as in Apache Kafka.
    let heal_and_restart = |cluster: &mut ReplicatedCluster| {
        injector.set_fault("", Path::new(""))?;
        let victim = cluster.node_mut(VICTIM)?;
        victim.stop()?;
        victim.start()
    };
    if !is_short {
        test.run_fault("a slow disk", is_on_last, |_| injector.set_fault("slow", &last), heal)?;
        test.run_fault(
            "only slow disks",
            is_on_victim,
            |_| injector.set_fault("slow", &all),
            heal,
        )?;
        test.run_fault(
            "a full disk",
            is_on_last,
            |_| injector.set_fault("full", &last),
            heal_and_restart,
        )?;
    }
    test.run_fault(
        "a failed disk",
        is_on_last,
        |_| injector.set_fault("broken", &last),
        heal_and_restart,
    )?;
    test.finish()
}

pub(super) struct FaultInjector {
    program: PathBuf,
    control: PathBuf,
}

impl FaultInjector {
    pub(super) fn build(directory: &Path) -> Result<Self> {
        let injector = Self {
            program: directory.join("faults"),
            control: directory.join("disk"),
        };
        fs::write(&injector.control, "")?;
        let source = layout::sources("disk/faults.c").display().to_string();
        let program = injector.program.display().to_string();
        Program::new("cc", &["-O2", "-Wall", "-Wextra", "-Werror", "-o", &program, &source]).run_checked()?;
        Ok(injector)
    }

    /// Returns three combined nodes, of which [`VICTIM`] runs under this injector.
    pub(super) fn nodes(&self, directory: &Path, log_directories: usize) -> Result<Vec<Member>> {
        let nodes = cluster::combined(directory, [Klamm; 3])?.into_iter().map(|node| {
            let node = node.with_log_directories(log_directories);
            match node.id {
                VICTIM => self.attach(node),
                _ => node,
            }
        });
        Ok(nodes.collect())
    }

    /// Makes `node` run under this injector.
    pub(super) fn attach(&self, node: Member) -> Member {
        let launcher = [self.program.display().to_string(), self.control.display().to_string()];
        node.with_launcher(&launcher.each_ref().map(String::as_str))
    }

    /// Prolongs every sync of the files below `path`.
    pub(super) fn delay_syncs(&self, path: &Path, delay: Duration) -> Result<()> {
        let line = format!("syncs {} {}", path.canonicalize()?.display(), delay.as_millis());
        Ok(fs::write(&self.control, line)?)
    }

    pub(super) fn set_fault(&self, fault: &str, path: &Path) -> Result<()> {
        Ok(fs::write(&self.control, format!("{fault} {}", path.display()))?)
    }
}
