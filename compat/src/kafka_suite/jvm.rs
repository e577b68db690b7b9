//! A JVM that runs test classes in network, process and mount namespaces of its own.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use klamm_testkit::Process;

use super::class_list::TestClass;
use crate::external_tools::kafka_suite;
use crate::layout;

const TIMEOUT: Duration = Duration::from_secs(4 * 3600);
/// The `unshare` options. They limit the tests to their own loopback interface, and ensure that no process or temporary
/// file outlives the JVM.
const NAMESPACES: [&str; 4] = ["--net", "--pid", "--mount-proc", "--kill-child"];
const SET_UP: &str = r#"PATH=$PATH:/sbin ip link set lo up && mount -t tmpfs tmpfs tmp && "$@""#;
const OPTIONS: [&str; 10] = [
    "-Xmx4G",
    "-Xss4m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:ReservedCodeCacheSize=256m",
    "-XX:-UsePerfData",
    "--add-opens=java.base/java.lang=ALL-UNNAMED",
    "--add-opens=java.base/java.util=ALL-UNNAMED",
    "--add-exports=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
    "-Djava.net.preferIPv4Stack=true",
];

/// A running test JVM. The JVM and its nodes are killed on drop.
#[derive(Debug)]
pub(super) struct Jvm {
    process: Process,
    directory: PathBuf,
}

impl Jvm {
    /// Starts the tests. `directory` receives the traces and node logs of failed tests, and its parent the results.
    pub(super) fn start(release: &str, classes: &[&TestClass], lanes: usize, directory: &Path) -> Result<Self> {
        for name in ["failed", "nodes", "tmp"] {
            fs::create_dir_all(directory.join(name))?;
        }
        let plan: String = classes.iter().map(|class| class.plan_line()).collect();
        fs::write(directory.join("plan.txt"), plan)?;
        let uses_klamm = std::env::var_os("KAFKA_SUITE_REFERENCE").is_none();
        let mut command = Command::new("unshare");
        if !rustix::process::getuid().is_root() {
            command.arg("--map-root-user");
        }
        command
            .args(NAMESPACES)
            .args(["sh", "-c", SET_UP, "sh", "java"])
            .args(OPTIONS);
        command.args(kafka_suite::java_options(release, uses_klamm));
        command.arg(format!("-Djava.io.tmpdir={}", directory.join("tmp").display()));
        command.arg(format!("-Dlanes={lanes}"));
        if uses_klamm {
            command.arg(format!("-Dklamm={}", layout::klamm().display()));
        }
        let log = File::create(directory.join("jvm.log"))?;
        command.arg("klamm.Main").current_dir(directory).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log);
        Ok(Self {
            process: Process::spawn(&mut command)?,
            directory: directory.to_owned(),
        })
    }

    pub(super) fn finish(mut self) -> Result<()> {
        let status = self.process.wait_timeout(TIMEOUT)?;
        let log = self.directory.join("jvm.log");
        ensure!(
            status.is_some_and(|status| status.success()),
            "the test runner failed or timed out; see {}",
            log.display()
        );
        Ok(())
    }
}
