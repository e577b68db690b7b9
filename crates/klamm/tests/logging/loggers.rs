//! Tests the logger names of Kafka and Klamm with `--broker-logger` and in a Log4j file.

use klamm_records::Compression;
use klamm_testkit::PipedNode;
use klamm_types::ErrorCode;
use serde_json::Value;

use super::{Host, batch, check_lines};

#[test]
fn the_authorizer_logger_reports_allowed_operations_only_at_debug() {
    let host = Host::new(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\nsuper.users=User:ANONYMOUS\n",
    );
    let node = host.start();
    host.tool("topics --create --topic before");
    host.tool("configs --broker-logger 1 --alter --add-config kafka.authorizer.logger=DEBUG,state.change.logger=TRACE");
    host.tool("topics --delete --topic before");
    let described = host.tool("configs --broker-logger 1 --describe");
    check_lines(&described, &[" kafka.authorizer.logger=DEBUG "], 1);
    let error = host.try_tool("configs --broker-logger 1 --alter --add-config kafka.authoriser.logger=DEBUG");
    assert!(error.unwrap_err().contains("Invalid broker logger(s)"));

    let log = node.stop_cleanly();
    let (before, after) = log
        .split_once("Updated the log level of kafka.authorizer.logger to DEBUG")
        .unwrap();
    assert!(!before.contains("is Allowed"), "{before}");
    let is_decision = |line: &str| line.contains("DeleteTopics") && line.ends_with("(kafka.authorizer.logger)");
    assert!(after.lines().any(is_decision), "{after}");
}

#[test]
fn the_request_logger_reports_requests_while_it_is_enabled_and_omits_secrets_and_records() {
    let host = Host::new("");
    let node = host.start();
    host.create_topic();
    let produce = || assert_eq!(host.produce(&batch(b"canary", Compression::None)), ErrorCode::NONE);
    host.tool("configs --broker-logger 1 --alter --add-config root=DEBUG");
    produce();
    host.tool("configs --broker-logger 1 --alter --add-config root=INFO,kafka.request.logger=DEBUG");
    produce();
    host.tool("configs --broker 1 --alter --add-config listener.name.plaintext.ssl.key.password=canary");
    host.tool("console-consumer --topic orders --partition 0 --offset 0 --max-messages 2");
    host.tool("topics --create --topic deferred");
    host.tool("topics --delete --topic deferred");
    host.tool("configs --broker-logger 1 --alter --delete-config kafka.request.logger");
    produce();

    let log = node.stop_cleanly();
    check_lines(&log, &["canary"], 0);
    let requests = log.lines().filter_map(|line| {
        let (_, request) = line
            .strip_suffix(" (kafka.request.logger)")?
            .split_once(" DEBUG Completed request:")?;
        Some(serde_json::from_str::<Value>(request).unwrap())
    });
    let requests: Vec<Value> = requests.collect();
    let find = |api: &str| -> Vec<&Value> {
        requests
            .iter()
            .filter(|request| request["requestHeader"]["requestApiKeyName"] == api)
            .collect()
    };
    let [produced] = find("PRODUCE")[..] else {
        panic!("{log}")
    };
    assert_eq!(produced["requestHeader"]["clientId"], "log-test");
    assert_eq!(
        (&produced["principal"], &produced["listener"]),
        (&"User:ANONYMOUS".into(), &"PLAINTEXT".into())
    );
    assert!(
        produced["request"].as_str().unwrap().contains("orders-0: 74 bytes"),
        "{produced}"
    );
    assert!(
        produced["response"].as_str().unwrap().contains("base_offset: 1,"),
        "{produced}"
    );
    assert!(produced["totalTimeMs"].is_number());
    // The response to a forwarded request is deferred.
    assert!(
        find("DELETE_TOPICS")[0]["response"]
            .as_str()
            .unwrap()
            .contains("deferred"),
        "{log}"
    );
    assert!(find("INCREMENTAL_ALTER_CONFIGS")[0]["request"].is_null());
}

#[test]
fn a_module_has_the_same_logger_name_in_settings_lines_and_requests() {
    for (format, name) in [
        ("text", "(klamm_launcher::server)"),
        ("json", r#""logger":"klamm_launcher::server""#),
    ] {
        let host = Host::new("");
        let variables = [
            ("KLAMM_LOG", "klamm=off,klamm_launcher::server=info"),
            ("KLAMM_LOG_FORMAT", format),
        ];
        let node = PipedNode::start(host.server().envs(variables));
        check_lines(&node.startup_log, &["sizing the thread pools", name], 1);
        host.tool("configs --broker-logger 1 --alter --delete-config klamm_launcher::server");
        let described = host.tool("configs --broker-logger 1 --describe");
        check_lines(&described, &[" klamm_launcher::server=OFF "], 1);
    }
}

#[test]
fn levels_are_read_from_the_log4j_file_next_to_the_properties_file() {
    let host = Host::new("");
    let yaml = "Configuration:\n  Loggers:\n    Root:\n      level: INFO\n    Logger:\n\
                \x20     - name: kafka.server.KafkaConfig\n        level: WARN\n\
                \x20     - name: org.apache.kafka.raft\n        level: ERROR\n";
    std::fs::write(host.path("log4j2.yaml"), yaml).unwrap();
    let node = host.start();
    check_lines(&node.startup_log, &["using the log levels in", "log4j2.yaml"], 1);
    check_lines(&node.startup_log, &["Non-default setting"], 0);
    check_lines(&node.startup_log, &["the leader of the quorum has changed"], 0);
    check_lines(&node.startup_log, &["becoming the active controller"], 1);
    let described = host.tool("configs --broker-logger 1 --describe");
    check_lines(&described, &[" org.apache.kafka.raft.KafkaRaftClient=ERROR "], 1);
}
