//! Tests that the data directories, buckets and export files of earlier releases stay readable. `stored_formats/README.md`
//! describes the archives.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use klamm_builders::requests;
use klamm_io::{Clock, SystemClock};
use klamm_protocol::Request;
use klamm_protocol::messages::fetch_response::PartitionData;
use klamm_protocol::messages::{FetchRequest, OffsetFetchRequest};
use klamm_records::{Batches, DecompressionLimits, Record};
use klamm_testkit::{Connection, ConnectionOptions, NodeExit, WAIT_TIMEOUT, failure_output, retry, wait_until};
use serde_json::{Value, json};

use crate::process::{format_storage, klamm, reserve_port_pair, start_broker, success_output, tool_command, words};
use crate::schema_registry::registry_node::api_at;

const TOPIC_RESOURCE: i8 = 2;
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const READ_COMMITTED: i8 = 1;
/// The topics of services, which are checked through those services.
const SERVICE_TOPICS: [&str; 3] = ["__remote_log_metadata", "__klamm_mirror", "_schemas"];

#[test]
fn format_1_is_readable() {
    check_archive("format-1-clean");
}

#[test]
fn format_2_is_readable_after_a_clean_stop() {
    check_archive("format-2-clean");
}

#[test]
fn format_2_is_readable_after_a_kill() {
    check_archive("format-2-killed");
}

#[test]
fn format_3_is_readable_with_its_bucket() {
    check_archive("format-3-clean");
}

#[test]
fn a_cluster_is_restored_from_the_bucket_and_export_file_of_format_3() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-3-clean", directory);
    fs::remove_dir_all(directory.join("data")).unwrap();
    format_storage(&file, &[]);
    with_node(&file, || {
        run_tool(directory, port, "remote restore server.properties --execute");
        run_tool(directory, port, "import export.json --assume-same-records");
        let mut client = Client::connect(port);
        check_partition_list(&mut client, items(&expected["partitions"]));
        // The bucket has the offsets below 45, and does not record that the first ones were deleted.
        let mut events = expected["partitions"][0].clone();
        events["end_offset"] = json!(45);
        events["records"]
            .as_array_mut()
            .unwrap()
            .retain(|record| number(&record["offset"]) < 45);
        fs::write(
            directory.join("delete.json"),
            r#"{"partitions":[{"topic":"events","partition":0,"offset":4}]}"#,
        )
        .unwrap();
        run_tool(directory, port, "delete-records --offset-json-file delete.json");
        check_partition(&mut client, &events);
        for (group, offsets) in [("ahead", &[45][..]), ("lagging", &[20, 0, 0])] {
            let committed = committed_offsets(&mut client, group);
            assert_eq!(
                Vec::from_iter(items(&committed).iter().map(|it| number(&it["offset"]))),
                offsets,
                "{group}"
            );
        }
    });
}

#[test]
fn format_4_is_readable_with_its_mirror_and_schemas() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-4-clean", directory);
    let registry_port = enable_registry(&file);
    let check = || {
        check_node(directory, port, &expected);
        let api = api_at(registry_port);
        wait_until(|| api.get("/subjects").0 == 200);
        for (path, body) in expected["registry"].as_object().unwrap() {
            assert_eq!(&api.get(path).1, body, "{path}");
        }
        check_mirror_status(port);
    };
    with_node(&file, check);
    with_node(&file, || {
        check();
        run_tool(directory, port, "mirror failover main");
        // The source may have assigned the IDs that follow the copied ones.
        assert!(api_at(registry_port).register("new", "AVRO", r#""int""#) > 1_000_000_000);
        let mut client = Client::connect(port);
        wait_until(|| topic_configs(&mut client, "live")["max.message.bytes"] == "2000000");
    });
}

#[test]
fn format_5_keeps_its_set_aside_records_and_resumes_its_repairs() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-5-clean", directory);
    let follower = directory.join("follower.properties");
    let properties = format!(
        "{}process.roles=broker\nnode.id=2\nlisteners=PLAINTEXT://127.0.0.1:{}\nlog.dirs={}/data-2\n",
        fs::read_to_string(&file).unwrap(),
        reserve_port_pair(),
        directory.display()
    );
    fs::write(&follower, properties).unwrap();
    add_property(&file, "klamm.set.aside.retention.ms=1");
    let mark = directory.join(text(&expected["repair_marks"][1]));
    assert!(mark.exists());
    let files_before = values_in(&directory.join("data"));
    assert_eq!(items(&files_before).len(), 4);
    let check = || {
        wait_until(|| !mark.exists());
        check_node(directory, port, &expected);
        for (line, parts) in expected["reports"].as_object().unwrap() {
            await_report(port, line, &Vec::from_iter(items(parts).iter().map(text)));
        }
        let printed = await_report(port, "mirror status main --json", &["logStartTopics"]);
        let status: Value = serde_json::from_str(&printed).unwrap();
        let mirror = &status["mirrors"][0];
        assert_eq!(mirror["settings"]["logStartTopics"]["include"], json!(["promoted"]));
        assert_eq!(mirror["topics"][1]["cutover"], "promotion");
        assert!(!mirror["problems"].to_string().contains("offsets 3 to 3"), "{printed}");
    };
    for _ in 0..2 {
        with_node(&file, || with_node(&follower, check));
        assert_eq!(values_in(&directory.join("data")), files_before);
        // The records in the leader's gap stay in the follower's log.
        let follower_values = values_in(&directory.join("data-2/gapped-0"));
        assert!(
            items(&follower_values).contains(&json!("gapped 2")),
            "{follower_values}"
        );
    }
}

#[test]
fn format_6_keeps_its_rule_set_and_restore_record_and_expires_its_set_aside_records() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-6-clean", directory);
    let data = directory.join("data");
    let registry_port = enable_registry(&file);
    let check = || {
        check_node(directory, port, &expected);
        let api = api_at(registry_port);
        wait_until(|| api.get("/subjects").0 == 200);
        assert_eq!(api.get("/schemas/ids/7").1["ruleSet"], expected["rule_set"]);
        let printed = run_tool(directory, port, "remote restore server.properties");
        assert!(printed.contains("already restored as restored"), "{printed}");
    };
    with_node(&file, || {
        check();
        let parts = Vec::from_iter(items(&expected["set_aside_report"]).iter().map(text));
        await_report(port, "status", &parts);
    });
    assert_eq!(values_in(&data), expected["set_aside_values"]);
    add_property(&file, "klamm.set.aside.retention.ms=1");
    with_node(&file, || {
        check();
        wait_until(|| log_files_in(&data).next().is_none());
    });
}

#[test]
fn an_import_verifies_the_checksum_in_the_export_file_of_format_6() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-6-clean", directory);
    let mut altered: Value = serde_json::from_slice(&fs::read(directory.join("export.json")).unwrap()).unwrap();
    altered["fingerprints"][0]["checksum"] = json!(0);
    fs::write(directory.join("altered.json"), altered.to_string()).unwrap();
    with_node(&file, || {
        check_node(directory, port, &expected);
        run_tool(directory, port, "consumer-groups --delete --group billing");
        let mut import = tool_command(&format!("127.0.0.1:{port}"), "import altered.json --only offsets");
        let printed = failure_output(&import.current_dir(directory).output().unwrap());
        assert!(printed.contains("cannot verify that committed-0"), "{printed}");
        run_tool(directory, port, "import export.json --only offsets");
        check_node(directory, port, &expected);
    });
}

#[test]
fn the_quorum_report_and_profile_of_format_6_are_readable() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    prepare("format-6-clean", directory);
    let run_offline = |line| {
        let mut command = klamm();
        command.args(words(line)).env("KLAMM_CONFIG_DIR", "config");
        success_output(&command.current_dir(directory).output().unwrap())
    };
    // A report expires after six hours, so the test replaces its time.
    let path = directory.join("reports/node-1.report");
    let report = fs::read_to_string(&path).unwrap();
    let saved = report.lines().find(|line| line.starts_with("saved ")).unwrap();
    let now = format!("saved {}", SystemClock::new().wall().0);
    fs::write(&path, report.replace(saved, &now)).unwrap();
    // Without `--trust-reports`, the plan succeeds only if the report's incarnations match the node's registrations.
    run_offline("quorum recover --config server.properties --reports reports");
    let described: Value = serde_json::from_str(&run_offline("profile describe --json")).unwrap();
    let profile = &described["profiles"][0];
    assert_eq!(profile["name"], "stored");
    assert_eq!(profile["bootstrapServers"], "127.0.0.1:31610");
    assert_eq!(profile["clusterId"], "JXWzbSYURe6reWHKFYRx8g");
}

#[test]
fn format_7_applies_its_roll_markers_and_keeps_its_promotion_id_floor_and_filter() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare("format-7-killed", directory);
    let api = api_at(enable_registry(&file));
    let check = || {
        check_node(directory, port, &expected);
        let parts = [r#""cutover":"promotion""#, r#""sourceEndOffset":3"#];
        await_report(port, "mirror status main --json", &parts);
    };
    with_node(&file, check);
    with_node(&file, || {
        check();
        wait_until(|| api.get("/subjects").0 == 200);
        let next_id = api.register("second", "AVRO", r#""long""#);
        assert_eq!(i64::from(next_id), number(&expected["schema_id"]) + 1);
        let consume = |key: u8| format!("consume promoted --group filtered --key {key} --until-end");
        let mut other_filter = tool_command(&format!("127.0.0.1:{port}"), &consume(2));
        assert!(failure_output(&other_filter.output().unwrap()).contains("another filter"));
        assert_eq!(run_tool(directory, port, &consume(1)), "");
    });
}

/// Adds a listener for the schema registry to a node's properties, and returns its port.
fn enable_registry(file: &Path) -> u16 {
    let port = reserve_port_pair();
    add_property(file, &format!("klamm.schema.registry.listeners=127.0.0.1:{port}"));
    port
}

fn add_property(file: &Path, line: &str) {
    fs::write(file, format!("{}{line}\n", fs::read_to_string(file).unwrap())).unwrap();
}

/// Returns the segments or set-aside files of a directory.
fn log_files_in(data: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log"))
}

/// Returns the sorted values in the segments or set-aside files of a directory.
fn values_in(data: &Path) -> Value {
    let mut values = Vec::new();
    for path in log_files_in(data) {
        for batch in Batches::new(&fs::read(path).unwrap()).map(Result::unwrap) {
            let mut records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = records.next_record().unwrap() {
                values.push(text(&record_json(&record)["value"]).to_owned());
            }
        }
    }
    values.sort_unstable();
    json!(values)
}

/// Repeats a tool until its output contains all `parts`, and returns the output. The tool may report problems in its exit code.
fn await_report(port: u16, line: &str, parts: &[&str]) -> String {
    let line = format!("{line} --bootstrap-server 127.0.0.1:{port}");
    let probe = || {
        let printed = String::from_utf8(klamm().args(line.split(' ')).output().unwrap().stdout).unwrap();
        if parts.iter().all(|part| printed.contains(part)) {
            Ok(printed)
        } else {
            Err(printed)
        }
    };
    retry(WAIT_TIMEOUT, probe).unwrap_or_else(|printed| panic!("`{line}` lacks one of {parts:?}:\n{printed}"))
}

/// Waits until the leader has loaded the stored gap, and checks the states of the topics.
fn check_mirror_status(port: u16) {
    let printed = await_report(port, "mirror status main --json", &["offsets 5 to 5"]);
    let status: Value = serde_json::from_str(&printed).unwrap();
    let topics = &status["mirrors"][0]["topics"];
    assert_eq!(topics[0]["state"], "mirroring");
    assert_eq!(topics[1]["cutover"], "promotion");
}

/// Starts a node on the archived data directory and checks its content. The node starts twice, so that the second start
/// reads any files that the first start rewrote.
fn check_archive(name: &str) {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (expected, port, file) = prepare(name, directory);
    for _ in 0..2 {
        with_node(&file, || check_node(directory, port, &expected));
    }
}

/// Extracts an archive, and returns its expected content, the node's port and its properties file.
fn prepare(name: &str, directory: &Path) -> (Value, u16, PathBuf) {
    extract(name, directory);
    let expected: Value = serde_json::from_slice(&fs::read(directory.join("expected.json")).unwrap()).unwrap();
    let port = reserve_port_pair();
    let mut properties = format!(
        "{}listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         controller.quorum.voters=1@127.0.0.1:{controller}\nlog.dirs={}\n",
        fs::read_to_string(directory.join("node.properties")).unwrap(),
        directory.join("data").display(),
        controller = port + 1,
    );
    if directory.join("bucket").exists() {
        properties += &format!("klamm.remote.storage.url=file://{}/bucket\n", directory.display());
    }
    let file = directory.join("server.properties");
    fs::write(&file, properties).unwrap();
    (expected, port, file)
}

fn with_node(properties: &Path, check: impl FnOnce() + std::panic::UnwindSafe) {
    let node = start_broker(properties);
    // Catch the panic of a failed check, so that the node is stopped in that case too.
    let checked = std::panic::catch_unwind(check);
    let NodeExit { log, code } = node.stop();
    assert!(checked.is_ok() && code == Some(0), "exit code {code:?}\n{log}");
}

pub(crate) fn extract(name: &str, directory: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/stored_formats/{name}.tar.zst"));
    let tar = zstd::decode_all(File::open(archive).unwrap()).unwrap();
    fs::write(directory.join("archive.tar"), tar).unwrap();
    let status = Command::new("tar")
        .args(["-xmf", "archive.tar"])
        .current_dir(directory)
        .status();
    assert!(status.unwrap().success());
}

fn check_node(directory: &Path, port: u16, expected: &Value) {
    let mut client = Client::connect(port);
    for id in items(&expected["open_transactions"]) {
        abort_transaction(&mut client, text(id));
    }
    check_partition_list(&mut client, items(&expected["partitions"]));
    for partition in items(&expected["partitions"]) {
        check_partition(&mut client, partition);
    }
    for (topic, configs) in expected["topic_configs"].as_object().unwrap() {
        assert_eq!(&topic_configs(&mut client, topic), configs, "{topic}");
    }
    for (group, offsets) in expected["committed_offsets"].as_object().unwrap() {
        assert_eq!(&committed_offsets(&mut client, group), offsets, "{group}");
    }
    for tool in items(&expected["tools"]) {
        check_tool_output(directory, port, tool);
    }
}

/// Aborts the open transaction unless it has already timed out, so that the test result does not depend on the current
/// date.
fn abort_transaction(client: &mut Client, transactional_id: &str) {
    let request = requests::init_transactions(transactional_id, 60_000);
    client.call_until(&request, 4, |response| response.error_code == 0);
}

fn check_partition_list(client: &mut Client, expected: &[Value]) {
    let request = requests::metadata_of_all_topics();
    let mut found = BTreeSet::new();
    let topics = client.call(&request, 9).topics;
    for topic in topics
        .iter()
        .filter(|it| !it.is_internal && !SERVICE_TOPICS.contains(&it.name.as_deref().unwrap()))
    {
        let name = topic.name.clone().unwrap();
        found.extend(
            topic
                .partitions
                .iter()
                .map(|it| format!("{name}-{}", it.partition_index)),
        );
    }
    assert_eq!(found, expected.iter().map(partition_name).collect());
}

fn check_partition(client: &mut Client, expected: &Value) {
    let name = partition_name(expected);
    let start = number(&expected["log_start_offset"]);
    let end = number(&expected["end_offset"]);
    let mut next = start;
    let mut records = BTreeMap::new();
    let mut aborted = BTreeSet::new();
    loop {
        let data = fetch(client, expected, next);
        assert_eq!((data.log_start_offset, data.high_watermark), (start, end), "{name}");
        aborted.extend(data.aborted_transactions.iter().flatten().map(|it| it.first_offset));
        if next == end {
            break;
        }
        let from = next;
        for batch in Batches::new(data.records.as_ref().unwrap().bytes()) {
            let batch = batch.unwrap();
            batch.verify_crc().unwrap();
            next = batch.next_offset().0;
            let mut batch_records = batch.records(&DecompressionLimits::default()).unwrap();
            while let Some(record) = batch_records.next_record().unwrap() {
                if !batch.is_control() && record.offset.0 >= start {
                    records.insert(record.offset.0, record_json(&record));
                }
            }
        }
        assert!(next > from, "{name} serves no batch at offset {from}");
    }
    assert_eq!(json!(aborted), expected["aborted_first_offsets"], "{name}");
    for record in items(&expected["records"]) {
        let mut record = record.clone();
        let is_superseded = record.as_object_mut().unwrap().remove("superseded").is_some();
        let found = records.remove(&number(&record["offset"]));
        // A superseded record may be missing, because the log cleaner can remove it at any time.
        if found.is_some() || !is_superseded {
            assert_eq!(found, Some(record), "{name}");
        }
    }
    assert!(records.is_empty(), "{name} has unexpected records: {records:?}");
}

/// Waits until the partition is loaded, all its transactions are complete, and any remote records have arrived.
fn fetch(client: &mut Client, expected: &Value, offset: i64) -> PartitionData {
    let partition = number(&expected["partition"]) as i32;
    let request = FetchRequest {
        isolation_level: READ_COMMITTED,
        ..requests::fetch(text(&expected["topic"]), partition, offset, 1 << 20)
    };
    let mut response = client.call_until(&request, 12, |response| {
        let data = &response.responses[0].partitions[0];
        let end = number(&expected["end_offset"]);
        let has_records = data.records.as_ref().is_some_and(|records| !records.bytes().is_empty());
        data.error_code == 0 && data.last_stable_offset >= end && (has_records || offset == end)
    });
    response.responses.remove(0).partitions.remove(0)
}

fn record_json(record: &Record<'_>) -> Value {
    let string = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let headers = record
        .headers
        .iter()
        .map(|it| json!([string(it.key), it.value.map(string)]));
    json!({
        "offset": record.offset.0, "timestamp": record.timestamp.0,
        "key": record.key.map(string), "value": record.value.map(string), "headers": headers.collect::<Value>(),
    })
}

/// Returns the settings that were set on the topic itself.
fn topic_configs(client: &mut Client, topic: &str) -> Value {
    let request = requests::describe_configs(TOPIC_RESOURCE, topic);
    let result = client.call(&request, 4).results.remove(0);
    assert_eq!(result.error_code, 0, "{topic}");
    let own = result
        .configs
        .into_iter()
        .filter(|it| it.config_source == DYNAMIC_TOPIC_CONFIG);
    own.map(|config| (config.name, config.value)).collect()
}

fn committed_offsets(client: &mut Client, group: &str) -> Value {
    let request = OffsetFetchRequest {
        group_id: group.to_owned(),
        topics: None,
        ..Default::default()
    };
    let mut offsets = BTreeMap::new();
    for topic in client
        .call_until(&request, 7, |response| response.error_code == 0)
        .topics
    {
        for partition in topic.partitions {
            let offset = json!({
                "topic": topic.name, "partition": partition.partition_index,
                "offset": partition.committed_offset, "metadata": partition.metadata,
            });
            offsets.insert((topic.name.clone(), partition.partition_index), offset);
        }
    }
    offsets.into_values().collect()
}

/// Runs a tool that must succeed in the archive's directory, and returns its output.
fn run_tool(directory: &Path, port: u16, line: &str) -> String {
    let line = format!("{line} --bootstrap-server 127.0.0.1:{port}");
    let output = klamm().args(line.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn check_tool_output(directory: &Path, port: u16, expected: &Value) {
    let printed = run_tool(
        directory,
        port,
        &format!("{} {}", text(&expected["tool"]), text(&expected["arguments"])),
    );
    let printed = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in items(&expected["prints"]) {
        assert!(printed.contains(text(part)), "{part} is missing from: {printed}");
    }
}

fn partition_name(partition: &Value) -> String {
    format!("{}-{}", text(&partition["topic"]), partition["partition"])
}

fn items(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap()
}

struct Client(Connection);

impl Client {
    fn connect(port: u16) -> Self {
        let options = ConnectionOptions::new("stored-formats");
        Self(options.connect(port).unwrap())
    }

    fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.0.call(version, request).unwrap()
    }

    /// Sends the request repeatedly until `is_final` accepts the response, because logs and coordinators may still be
    /// loading.
    fn call_until<R>(&mut self, request: &R, version: i16, is_final: impl Fn(&R::Response) -> bool) -> R::Response
    where
        R: Request<Response: std::fmt::Debug>,
    {
        let probe = || match self.call(request, version) {
            response if is_final(&response) => Ok(response),
            response => Err(format!("{response:?}")),
        };
        retry(WAIT_TIMEOUT, probe).expect(R::NAME)
    }
}
