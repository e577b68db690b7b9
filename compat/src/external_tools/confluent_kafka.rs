//! Installs confluent-kafka for Python in a virtual environment. Scenarios run its interpreter as `confluent-kafka-python`.

use anyhow::Result;

use super::{install_once, require, write_command};
use crate::layout;
use crate::program::Program;

/// The pip requirements. The wheel bundles its own librdkafka, and its serializers use the other packages.
const REQUIREMENTS: &[&str] = &[
    "confluent-kafka[avro,json,protobuf]==2.16.2",
    "fastavro==1.16.0",
    "jsonschema==4.26.0",
    "protobuf==7.37.1",
];

pub(super) fn install() -> Result<()> {
    require("python3", "python3")?;
    let environment = layout::cache("python");
    let python = environment.join("bin/python");
    install_once(&environment.join("installed"), &REQUIREMENTS.join(" "), || {
        require("python3", "python3-venv")?;
        eprintln!("compat: fetching confluent-kafka from PyPI");
        let directory = environment.display().to_string();
        Program::new("python3", &["-m", "venv", &directory]).run_installer()?;
        let arguments = [
            "-m",
            "pip",
            "install",
            "-q",
            "--disable-pip-version-check",
            "--only-binary=:all:",
        ];
        Program::new(&python, &arguments)
            .arguments(REQUIREMENTS)
            .run_installer()
    })?;
    let scripts = layout::sources("clients/python");
    let line = format!("env PYTHONPATH={} {}", scripts.display(), python.display());
    write_command("confluent-kafka-python", &line)
}
