//! Installs and runs the linter of each language. Packages from PyPI and npm go under `target/tools`.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;

use crate::programs::{install_npm_packages, install_python_packages, require};
use crate::{command, compat, dist, target};

const PYTHON_PACKAGES: [&str; 2] = ["ruff==0.17.9", "mypy==2.5.0"];
const NPM_PACKAGES: [&str; 3] = ["eslint@10.17.0", "@eslint/js@10.0.1", "globals@17.16.0"];

/// The ESLint configuration. It allows the globals of browsers and of Node.js, because the project has scripts for both.
const ESLINT_CONFIG: &str = r#"const js = require("@eslint/js");
const globals = require("globals");
module.exports = [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node } } }];
"#;

pub(super) fn shell(paths: &[&str]) -> Result<()> {
    require("shellcheck", "shellcheck")?;
    command::execute(command::new("shellcheck").arg("--external-sources").args(paths))
}

/// Lints Go files. `go vet` checks whole packages, so it also checks the other files in the directory of each given file.
pub(super) fn go(paths: &[&str]) -> Result<()> {
    require("go", "golang-go")?;
    for directory in directories(paths) {
        command::execute(command::new("go").arg("-C").arg(directory).args(["vet", "."]))?;
    }
    Ok(())
}

pub(super) fn python(paths: &[&str]) -> Result<()> {
    let home = install_python_packages("python", &PYTHON_PACKAGES)?;
    let mut ruff = command::new(home.join("bin/ruff"));
    command::execute(ruff.args(["check", "--no-cache", "--target-version=py315"]).args(paths))?;
    // Run mypy once per script, because scripts in different directories may have the same module name, which is an error
    // within a single mypy run.
    for path in paths {
        let mut mypy = command::new(home.join("bin/mypy"));
        mypy.args([
            "--check-untyped-defs",
            "--ignore-missing-imports",
            "--follow-imports=silent",
        ]);
        command::execute(mypy.arg("--cache-dir").arg(home.join("mypy-cache")).arg(path))?;
    }
    Ok(())
}

/// Lints JavaScript files, and checks the types of the npm module.
pub(super) fn javascript(paths: &[&str]) -> Result<()> {
    let home = install_npm_packages("eslint", &NPM_PACKAGES)?;
    let config = home.join("eslint.config.cjs");
    fs::write(&config, ESLINT_CONFIG)?;
    let mut eslint = command::new(home.join("node_modules/.bin/eslint"));
    command::execute(eslint.args(["--max-warnings=0", "--config"]).arg(config).args(paths))?;
    dist::declare_types(&target().join("tools/typescript/declarations"))
}

/// Lints Java files by compiling them against the jars of Apache Kafka and Kafka Streams. The compatibility tests install
/// those jars and the JDK.
pub(super) fn java(paths: &[&str]) -> Result<()> {
    compat::build_harness()?;
    // Installing `kafka-suite` also lints that suite's sources, by compiling them against the jars of Kafka's tests.
    command::execute(compat::harness().args(["--install", "streams-groups", "kafka-suite"]))?;
    let mut paths = paths.to_vec();
    paths.retain(|path| !path.starts_with("compat/kafka-suite/"));
    // The package tests compile their client with the same options, against the jars of Testcontainers.
    paths.retain(|path| !path.starts_with("packaging/tests/"));
    // The JUnit extension and its tests have the same options in their POM.
    paths.retain(|path| !path.starts_with("packaging/java/"));
    command::run(
        "mvn",
        &["--quiet", "--batch-mode", "--file=packaging/java", "test-compile"],
    )?;
    let kafka = target().join("compat/apache-kafka");
    let class_path = std::env::join_paths([kafka.join("libs/*"), kafka.join("clients/libs/*")])?;
    for directory in directories(&paths) {
        let mut javac = command::new("javac");
        // Exclude the lint categories `path` and `classfile`, because they report on third-party jars and not on the
        // sources.
        javac.args(["-Xlint:all,-path,-classfile", "-Werror", "-proc:none", "-implicit:none"]);
        javac.arg("-cp").arg(&class_path).arg("-sourcepath").arg(directory);
        javac.arg("-d").arg(target().join("tools/javac"));
        command::execute(javac.args(paths.iter().filter(|path| directory_of(path) == directory)))?;
    }
    Ok(())
}

fn directories<'a>(paths: &[&'a str]) -> BTreeSet<&'a str> {
    paths.iter().map(|path| directory_of(path)).collect()
}

fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(".", |(directory, _)| directory)
}
