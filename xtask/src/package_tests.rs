//! Installs the packages in `target/dist` in containers and tests them with real clients. The tests are in `packaging/tests`.
//! Those in `packaging/tests/test_projects.py` install the packages for Java, Node.js and Go in new projects, without containers.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::dist::{self, Toolchain, packaged_architectures};
use crate::steps::Steps;
use crate::{command, programs, root, target};

/// Programs and the Debian packages that provide them.
const PROGRAMS: [(&str, &str); 12] = [
    ("/usr/sbin/runc", "runc"),
    ("podman", "podman"),
    ("/usr/lib/podman/netavark", "netavark"),
    ("/usr/lib/podman/aardvark-dns", "aardvark-dns"),
    ("/usr/sbin/iptables", "iptables"),
    ("ip", "iproute2"),
    ("lintian", "lintian"),
    ("mmdebstrap", "mmdebstrap"),
    ("mvn", "maven"),
    ("npm", "npm"),
    ("openssl", "openssl"),
    ("unshare", "util-linux"),
];
/// The interpreter with which the wheel is tested. Debian's is too old.
const PYTHON: &str = "python=3.15";
const PYTHON_PACKAGES: [&str; 4] = [
    "pytest==9.2.0",
    "confluent-kafka==2.16.2",
    "testcontainers==4.16.0",
    "cyclonedx-python-lib[json-validation]==11.14.0",
];

/// The expression that selects only the tests of new projects.
const PROJECTS: &str = "projects";

/// Runs the tests that match the pytest expression, or all tests if it is empty.
pub(crate) fn run_steps(steps: &mut Steps, expression: &str) -> Result<()> {
    ensure!(
        dist::directory().join("SHA256SUMS").exists(),
        "there are no packages; run `cargo xtask dist`"
    );
    if expression.is_empty() || expression == PROJECTS {
        steps.attempt("new projects for Java, Node.js and Go", test_projects);
    }
    if expression == PROJECTS {
        return Ok(());
    }
    ensure!(
        command::output("id", &["-u"])?.trim() == "0",
        "the package tests need root, to create namespaces and containers"
    );
    let mut tests = command::new(root().join("packaging/tests/run.sh"));
    steps.require("install the tools of the package tests", || {
        tests.env("PATH", std::env::join_paths(install_programs()?)?);
        tests.env(
            "KLAMM_PYTHON",
            programs::install_conda_packages("clean-python", &[PYTHON])?,
        );
        for architecture in packaged_architectures() {
            let toolchain = Toolchain::install(architecture)?;
            if !architecture.is_native() {
                toolchain.emulator()?;
            }
            tests.env(
                format!("KLAMM_LIBRARY_PATH_{}", architecture.name()),
                toolchain.library_path()?,
            );
        }
        Ok(())
    })?;
    describe_packages(&mut tests);
    steps.attempt("package tests", || command::execute(tests.args(["-k", expression])));
    for architecture in packaged_architectures().filter(|architecture| !architecture.is_native()) {
        if expression.is_empty() || expression == architecture.name() {
            let name = format!("record and log tests for {}", architecture.name());
            steps.attempt(&name, || Toolchain::install(architecture)?.test_formats());
        }
    }
    Ok(())
}

/// These tests run outside the network namespace of the others, because the projects download their dependencies.
fn test_projects() -> Result<()> {
    for (program, package) in [("go", "golang-go"), ("mvn", "maven"), ("npm", "npm")] {
        programs::require(program, package)?;
    }
    let python = programs::install_python_packages("pytest", &PYTHON_PACKAGES)?;
    let mut pytest = command::new(python.join("bin/pytest"));
    describe_packages(pytest.env("PYTHONDONTWRITEBYTECODE", "1"));
    command::execute(pytest.args(["-p", "no:cacheprovider", "-raP", "packaging/tests/test_projects.py"]))
}

fn describe_packages(tests: &mut Command) {
    tests.env("KLAMM_PACKAGES", dist::directory());
    tests.env("KLAMM_VERSION", env!("CARGO_PKG_VERSION"));
    tests.env("KLAMM_TEST_HOME", target().join("tools/package-tests"));
}

/// Installs the programs that the tests run, and returns the directories of the tests' `PATH`.
fn install_programs() -> Result<Vec<PathBuf>> {
    for (program, package) in PROGRAMS {
        programs::require(program, package)?;
    }
    let python = programs::install_python_packages("pytest", &PYTHON_PACKAGES)?;
    let compose = programs::install_conda_packages("docker-compose", &["docker-compose=5.5.1"])?;
    let mut path = vec![python.join("bin"), compose.join("bin")];
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    Ok(path)
}
