//! Builds the Maven artifacts: `klamm-junit`, and `klamm-linux-ARCHITECTURE` with the binary. Each jar contains its POM, so
//! `mvn install:install-file` needs no coordinates.

use anyhow::Result;

use super::archive::ReleaseTree;
use super::binary::Binary;
use super::{Release, VERSION, files};
use crate::{command, programs, root};

pub(super) fn build_extension(release: &Release) -> Result<()> {
    programs::require("mvn", "maven")?;
    let project = release.staging.join("junit");
    files::copy_tracked("packaging/java/src/main", &project.join("src/main"))?;
    let license = project.join("src/main/resources/META-INF/LICENSE");
    files::copy(&root().join("LICENSE"), &license)?;
    let pom = files::fill_template("packaging/java/pom.xml", &[("VERSION", VERSION)])?;
    files::write(&project.join("pom.xml"), &pom)?;
    let mut maven = command::new("mvn");
    maven.args(["--quiet", "--batch-mode", "compile", "jar:jar"]);
    maven.arg(format!("-Dproject.build.outputTimestamp={}", release.time));
    command::execute(maven.arg("--file").arg(&project))?;
    let name = format!("klamm-junit-{VERSION}.jar");
    files::copy(&project.join("target").join(&name), &release.output.join(&name))
}

pub(super) fn build_binary(release: &Release, binary: &Binary, tree: &ReleaseTree) -> Result<()> {
    let architecture = binary.architecture.name();
    let artifact = format!("klamm-linux-{architecture}");
    let content = release.staging.join(&artifact);
    let resources = content.join(&artifact);
    tree.copy_binary(&resources)?;
    // The extension unpacks the binary into a directory that is named after this hash.
    files::write(&resources.join("sha256"), &files::sha256(&binary.path)?)?;
    let values = [("VERSION", VERSION), ("ARCHITECTURE", architecture)];
    let pom = files::fill_template("packaging/java/binary-pom.xml", &values)?;
    files::write(&content.join(format!("META-INF/maven/klamm/{artifact}/pom.xml")), &pom)?;

    let mut jar = command::new("jar");
    jar.args(["--create", "--no-manifest", "--date", &release.format_time("+%FT%TZ")?]);
    jar.arg("--file")
        .arg(release.output.join(format!("{artifact}-{VERSION}.jar")));
    command::execute(jar.current_dir(&content).args(files::list(&content)?))
}
