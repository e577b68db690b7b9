//! `klamm dev --tiered`, `klamm remote` and `klamm check` as processes, with a directory as the bucket.

use std::path::{Path, PathBuf};
use std::time::Duration;

use klamm_testkit::{PipedNode, Runner};

use crate::assertions::AssertText;
use crate::console::eventually;
use crate::process::{klamm, reserve_port_pair};

fn start(data: &Path, server: &str) -> PipedNode {
    PipedNode::start(
        klamm()
            .args(["dev", "--tiered", "--log-to-stdout", "--listen", server, "--data-dir"])
            .arg(data),
    )
}

/// Returns whether the command succeeded, and all its output.
fn run(line: &str) -> (bool, String) {
    let output = Runner::new(Duration::from_secs(120))
        .run(klamm().args(line.split(' ')))
        .unwrap();
    (output.code == Some(0), output.stdout + &output.stderr)
}

#[track_caller]
fn check(line: &str, succeeds: bool, expected: &str) -> String {
    let (has_succeeded, output) = run(line);
    assert!(
        has_succeeded == succeeds && output.contains(expected),
        "{line}: {output}"
    );
    output
}

fn first_entry(dir: &Path) -> PathBuf {
    std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .min()
        .unwrap()
}

/// Returns the directory of the only topic named `t`.
fn topic_directory(bucket: &Path) -> PathBuf {
    let mut entries = std::fs::read_dir(bucket).unwrap().map(Result::unwrap);
    entries
        .find(|entry| entry.file_name().to_string_lossy().starts_with("t-"))
        .unwrap()
        .path()
}

#[test]
fn a_development_node_is_tiered_verified_lost_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let server = format!("127.0.0.1:{}", reserve_port_pair());
    let data = dir.path().join("data");
    let bucket = dir.path().join("data-remote");
    let tool = |line: &str| format!("{line} --bootstrap-server {server}");
    let remote = |line: &str| tool(&format!("remote {line} --url file://{}", bucket.display()));
    let mut node = start(&data, &server);
    let configs = "--config remote.storage.enable=true --config local.retention.ms=1";
    for topic in ["t", "u"] {
        check(&tool(&format!("topics --create --topic {topic} {configs}")), true, "");
        check(
            &tool(&format!("verifiable-producer --topic {topic} --max-messages 100")),
            true,
            "",
        );
    }
    eventually("the records are remote", || {
        let (_, local_starts) = run(&tool("get-offsets --time -4"));
        (local_starts.contains("t:0:100") && local_starts.contains("u:0:100")).then_some(())
    });
    check(&remote("verify --deep"), true, "No records are missing.");
    assert!(!check(&tool("export"), true, "remote.storage.enable").contains("__remote_log_metadata"));
    check(
        &remote("gc --min-age-hours 0 --execute"),
        true,
        "Found no orphaned objects.",
    );
    check(
        &remote("restore"),
        false,
        "The bucket has no topic that the cluster does not have.",
    );
    check_metadata_dump(&data);
    check_file_of_another_cluster(&server);

    node.kill();
    std::fs::remove_dir_all(&data).unwrap();
    let old_topic = topic_directory(&bucket);
    let old_id = &old_topic.file_name().unwrap().to_str().unwrap()["t-".len()..];
    let _node = start(&data, &server);
    check(&remote("restore"), true, "partition 0: offsets 0 to 99");
    check(
        &remote("restore --topic other"),
        false,
        "no complete segment of a topic other",
    );
    check(
        &remote("restore --topic t --execute"),
        true,
        "any records from offset 100 (written after about 20",
    );
    // As after an interruption, the command skips the topic that it has restored.
    check(&remote("restore --execute"), true, "Restored as u");
    check(
        &tool("console-consumer --topic t --partition 0 --offset 0 --max-messages 100"),
        true,
        "\n99\n",
    );
    check_wrong_source(&remote);
    check_collection(&remote, old_id);

    std::fs::remove_dir_all(&old_topic).unwrap();
    std::fs::remove_file(first_entry(&topic_directory(&bucket).join("0"))).unwrap();
    check(&remote("verify"), false, ".indexes is missing");
}

fn check_metadata_dump(data: &Path) {
    let files = (0..3).map(|index| format!("{}/__remote_log_metadata-{index}/{:020}.log", data.display(), 0));
    let files = files.filter(|file| Path::new(file).exists());
    let dump = format!(
        "dump-log --remote-log-metadata-decoder --files {}",
        files.collect::<Vec<_>>().join(",")
    );
    check(&dump, true, "state=COPY_SEGMENT_FINISHED");
}

fn check_file_of_another_cluster(server: &str) {
    let other = tempfile::tempdir().unwrap();
    let file = other.path().join("server.properties");
    let setting = format!("klamm.remote.storage.url=file://{}", other.path().display());
    std::fs::write(&file, setting).unwrap();
    let verify = format!("remote verify {} --bootstrap-server {server}", file.display());
    check(&verify, false, "The brokers use file://").assert_lacks("is missing");
}

fn check_wrong_source(remote: &impl Fn(&str) -> String) {
    let empty = tempfile::tempdir().unwrap();
    let url = format!("file://{}", empty.path().display());
    let expected = format!("The bucket has no topic in {url}");
    check(&remote(&format!("restore --from {url}")), false, &expected);
}

/// Checks the deletion of a former cluster's topic `t`. `remote` completes a command line.
fn check_collection(remote: &impl Fn(&str) -> String, old_id: &str) {
    check(
        &remote("verify"),
        true,
        &format!("topic t with ID {old_id} that this cluster does not know"),
    );
    check(
        &remote(&format!("gc --topic-id {old_id} --execute")),
        false,
        "is newer than --min-age-hours",
    );
    check(
        &remote(&format!(
            "gc --topic-id {old_id} --original-destroyed --min-age-hours 0"
        )),
        true,
        "Would delete",
    );
    check(
        &remote(&format!(
            "gc --topic-id {old_id} --original-destroyed --min-age-hours 0 --execute"
        )),
        true,
        "Deleted",
    );
}

#[test]
fn the_check_and_the_commands_report_a_bucket_that_cannot_be_accessed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("server.properties");
    let root = dir.path().display();
    let properties = format!(
        "process.roles=broker\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://127.0.0.1:0\n\
         controller.quorum.bootstrap.servers=127.0.0.1:1\nlog.dirs={root}/data\nklamm.remote.storage.url=file://{root}/absent\n\
         rsm.config.fetch.chunk.cache.size=1\n"
    );
    std::fs::write(&file, properties).unwrap();
    let output = check(
        &format!("check {}", file.display()),
        false,
        "Cannot access the remote storage file://",
    );
    output.assert_contains("no effect in Klamm: rsm.config.fetch.chunk.cache.size");
    check(
        &format!("remote verify {} --bootstrap-server 127.0.0.1:1", file.display()),
        false,
        "absent does not exist",
    );
    check(
        "remote gc --bootstrap-server 127.0.0.1:1",
        false,
        "No bucket is configured.",
    );
}
