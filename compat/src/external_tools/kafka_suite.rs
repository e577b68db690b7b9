//! Installs the jars of Apache Kafka's integration tests from Maven Central, and compiles the runner and the shim.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{copy_dependencies, install_once, require, require_jdk};
use crate::layout;
use crate::program::Program;

/// The Apache Kafka releases whose integration tests are run. Some test jars are published only for the older release.
pub(crate) const RELEASES: [&str; 2] = ["4.4.0", "4.3.1"];

/// The `javac` options. They exclude the lint categories that warn about third-party jars rather than about this project's
/// sources.
const JAVAC_OPTIONS: [&str; 4] = [
    "-Xlint:all,-path,-classfile",
    "-Werror",
    "-proc:none",
    "-J-XX:TieredStopAtLevel=1",
];

pub(super) fn install() -> Result<()> {
    require_jdk()?;
    require("mvn", "maven")?;
    require("ip", "iproute2")?;
    for release in RELEASES {
        let sources = layout::sources("kafka-suite");
        let home = home(release);
        let pom = sources.join(release).join("pom.xml");
        let mut inputs = fs::read_to_string(&pom)?;
        install_once(&home.join("fetched"), &inputs, || fetch(&pom, &home.join("libs")))?;
        let runner = java_files(&sources.join("runner"))?;
        let shim = [java_files(&sources.join("shim"))?, java_files(&sources.join(release))?].concat();
        for file in runner.iter().chain(&shim) {
            inputs += &fs::read_to_string(file)?;
        }
        install_once(&home.join("compiled"), &inputs, || {
            compile(&home, "runner", &runner)?;
            compile(&home, "shim", &shim)?;
            fs::write(
                home.join("manifest"),
                "Premain-Class: klamm.Agent\nCan-Retransform-Classes: true\n",
            )?;
            let jar = Program::new("jar", &["cfm", "agent.jar", "manifest"]);
            jar.directory(&home).run_checked().map(drop)
        })?;
    }
    Ok(())
}

/// Returns the JVM options that load the runner and the tests. Without the shim, the tests start Kafka's own brokers.
pub(crate) fn java_options(release: &str, has_shim: bool) -> Vec<String> {
    let path = |name: &str| home(release).join(name).display().to_string();
    let classes = ["shim", "runner", "libs/*"].into_iter().skip(usize::from(!has_shim));
    let logging = layout::sources("kafka-suite/runner/log4j2.properties");
    vec![
        format!("-javaagent:{}", path("agent.jar")),
        format!("-Dlog4j2.configurationFile={}", logging.display()),
        "-cp".to_owned(),
        classes.map(path).collect::<Vec<_>>().join(":"),
    ]
}

fn home(release: &str) -> PathBuf {
    layout::cache("kafka-suite").join(release)
}

fn fetch(pom: &Path, libs: &Path) -> Result<()> {
    eprintln!("compat: fetching Apache Kafka's tests from Maven Central");
    remove_directory(libs)?;
    copy_dependencies(pom, libs).run_installer()
}

fn compile(home: &Path, output: &str, files: &[String]) -> Result<()> {
    remove_directory(&home.join(output))?;
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    let javac = Program::new("javac", &JAVAC_OPTIONS).arguments(&["-cp", "runner:libs/*", "-d", output]);
    let javac = javac.arguments(&files).directory(home);
    javac.run_installer()
}

fn remove_directory(path: &Path) -> Result<()> {
    if path.exists() {
        fs::remove_dir_all(path)?;
    }
    Ok(())
}

fn java_files(directory: &Path) -> Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(java_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "java") {
            files.push(path.display().to_string());
        }
    }
    files.sort();
    Ok(files)
}
