//! Tests that `storage format` writes the same files as `kafka-storage` of Apache Kafka 4.3.1 for the same options.

use std::path::Path;

use crate::runner::run_tool;

/// Runs `storage format` with the space-separated `options`.
fn format_storage(config: &str, options: &str) -> (u8, String, String) {
    let mut args = vec!["format", "-t", "NRKYJUxCS0SPNH2sUVRQLg", "-c", config];
    args.extend(options.split(' '));
    run_tool("storage", &args, "")
}

fn properties(root: &Path, log_dirs: &str) -> String {
    let file = root.join("server.properties");
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\nlog.dirs={log_dirs}\n"
    );
    std::fs::write(&file, text).unwrap();
    file.display().to_string()
}

/// Zeroes the checksums and timestamps in a file of batches, because they differ between runs.
fn without_times(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut at = 0;
    while let Some(length) = bytes.get(at + 8..at + 12) {
        let size = 12 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
        bytes[at + 17..at + 21].fill(0);
        bytes[at + 27..at + 43].fill(0);
        at += size;
    }
    bytes
}

#[test]
fn scram_credentials_match_kafka() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let config = properties(root.path(), &data.display().to_string());
    let (code, out, err) = format_storage(
        &config,
        "-r 4.3-IV0 --standalone --add-scram SCRAM-SHA-256=[name=alice,password=secret,salt=c2FsdHNhbHQ=] \
         --add-scram SCRAM-SHA-512=[name=\"bob\",iterations=5000,salt=c2FsdHNhbHQ=,saltedpassword=AAECAwQFBgc=]",
    );
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    let bob = "ApiMessageAndVersion(UserScramCredentialRecord(name='bob', mechanism=2, salt=(redacted), \
               storedKey=(redacted), serverKey=(redacted), iterations=5000) at version 0)], metadataVersionLevel=30, \
               source=format command)\n";
    assert!(out.contains(bob), "{out}");
    let written = std::fs::read(data.join("bootstrap.checkpoint")).unwrap();
    let golden = include_bytes!("storage/bootstrap.checkpoint").to_vec();
    assert!(without_times(written) == without_times(golden));
}

#[test]
fn scram_credentials_require_a_release_that_supports_them() {
    let root = tempfile::tempdir().unwrap();
    let config = properties(root.path(), &root.path().join("data").display().to_string());
    let (code, _, err) = format_storage(&config, "-r 3.4 --standalone -S SCRAM-SHA-256=[name=a,password=x]");
    let expected = "SCRAM is only supported in metadata.version 3.5-IV2 or later.\n";
    assert_eq!((code, err.as_str()), (1, expected));
}

#[test]
fn every_directory_is_reported_as_it_is_formatted() {
    let root = tempfile::tempdir().unwrap();
    let dirs: Vec<String> = (0..20)
        .map(|number| root.path().join(format!("d{number:02}")).display().to_string())
        .collect();
    let config = properties(root.path(), &dirs.join(","));
    let (code, out, _) = format_storage(&config, "-r 4.2 --standalone");
    assert_eq!(code, 0);
    let lines: Vec<&str> = out.lines().filter(|line| line.starts_with("Formatting ")).collect();
    let expected = format!(
        "Formatting dynamic metadata voter directory {} with metadata.version 4.2-IV1.",
        dirs[0]
    );
    assert_eq!(lines.len(), 20);
    assert_eq!(lines[0], expected);
    let (code, out, _) = format_storage(&config, "-r 4.2 --standalone --ignore-formatted");
    assert_eq!(
        (code, out.as_str()),
        (0, "All of the log directories are already formatted.\n")
    );
}

#[test]
fn duplicate_initial_controller_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let config = properties(root.path(), &root.path().join("data").display().to_string());
    let (code, _, err) = format_storage(
        &config,
        "--initial-controllers 1@a:9093:5L6g3nShT-eMCtK--X86sw,1@b:9093:NRKYJUxCS0SPNH2sUVRQLg",
    );
    assert_eq!(code, 1);
    assert!(err.contains("Node id 1 was specified more than once."), "{err}");
}

#[test]
fn info_is_printed_as_json() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data").display().to_string();
    let config = properties(root.path(), &data);
    let info = || run_tool("storage", &["info", "-c", &config, "--json"], "");
    let missing =
        format!(r#"{{"directories":[],"clusterId":null,"nodeId":null,"problems":["{data} does not exist"]}}"#);
    assert_eq!(info(), (1, missing + "\n", String::new()));
    format_storage(&config, "--standalone");
    let formatted =
        format!(r#"{{"directories":["{data}"],"clusterId":"NRKYJUxCS0SPNH2sUVRQLg","nodeId":1,"problems":[]}}"#);
    assert_eq!(info(), (0, formatted + "\n", String::new()));
}
