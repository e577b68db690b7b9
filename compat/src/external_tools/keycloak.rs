//! Installs Keycloak from Maven Central, and builds it for an in-memory database, so that every start begins empty.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::{install_once, require};
use crate::layout;
use crate::program::Program;

const VERSION: &str = "26.7.3";

pub(super) fn install() -> Result<()> {
    let cache = layout::cache("keycloak");
    install_once(&cache.join("installed"), VERSION, || {
        require("mvn", "maven")?;
        eprintln!("compat: fetching Keycloak from Maven Central");
        let artifact = format!("-Dartifact=org.keycloak:keycloak-quarkus-dist:{VERSION}:tar.gz");
        let output = format!("-DoutputDirectory={}", cache.display());
        let archive = format!("keycloak-quarkus-dist-{VERSION}.tar.gz");
        for program in [
            Program::new("mvn", &["-B", "-q", "dependency:copy", &artifact, &output]),
            Program::new("tar", &["-xzf", &archive]),
            Program::new(home().join("bin/kc.sh"), &["build", "--db=dev-mem"]).variable("JAVA_OPTS_APPEND", FAST_START),
        ] {
            program.directory(&cache).run_installer()?;
        }
        Ok(())
    })
}

/// Returns the command of a server on the loopback interface, whose administrator is `admin` with the password `admin`.
/// It starts the JVM directly, because killing `kc.sh` would leave the JVM running.
pub(crate) fn server(port: u16) -> Command {
    let mut java = Command::new("java");
    java.args([FAST_START, "-Xmx512m"])
        .arg("-Djava.util.logging.manager=org.jboss.logmanager.LogManager")
        .arg("-Djava.util.concurrent.ForkJoinPool.common.threadFactory=io.quarkus.bootstrap.forkjoin.QuarkusForkJoinWorkerThreadFactory")
        .arg(format!("-Dkc.home.dir={}", home().display()))
        .arg("-cp")
        .arg(home().join("lib/quarkus-run.jar"))
        .args(["io.quarkus.bootstrap.runner.QuarkusEntryPoint", "start", "--optimized"])
        .args(["--cache=local", "--hostname-strict=false"])
        .args(["--http-enabled=true", "--http-host=127.0.0.1"])
        .arg(format!("--http-port={port}"))
        .args(["--bootstrap-admin-username=admin", "--bootstrap-admin-password=admin"]);
    java
}

fn home() -> PathBuf {
    layout::cache("keycloak").join(format!("keycloak-{VERSION}"))
}

const FAST_START: &str = "-XX:TieredStopAtLevel=1";
