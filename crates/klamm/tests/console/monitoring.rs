//! Tests health checks, the format of the metrics, process and latency metrics, the dashboard and alert rules in
//! `config/monitoring`, and the metrics that the dashboards of other projects need.

use std::collections::BTreeSet;
use std::net::TcpStream;

use klamm_testkit::PipedNode;

use super::console_node::{ConsoleNode, eventually, http_request, now};
use crate::process::{format_storage, klamm, reserve_port_pair};

#[test]
fn a_node_without_its_quorum_is_live_and_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let port = reserve_port_pair();
    let metrics = reserve_port_pair();
    let file = dir.path().join("server.properties");
    let properties = format!(
        "process.roles=broker\nnode.id=1\ncontroller.listener.names=CONTROLLER\nlisteners=PLAINTEXT://127.0.0.1:{port}\n\
         controller.quorum.voters=2@127.0.0.1:{}\nlog.dirs={}\nklamm.metrics.listeners=:{metrics}\n",
        port + 1,
        dir.path().join("data").display()
    );
    std::fs::write(&file, properties).unwrap();
    format_storage(&file, &[]);
    let node = PipedNode::start_until(klamm().arg("server").arg(&file), "This broker is not registered yet");
    let [live, ready] = ["live", "ready"].map(|probe| http_request(metrics, &format!("GET /health/{probe}"), "", ""));
    node.stop();
    assert_eq!(
        (live.status, ready.status, ready.text().as_str()),
        (200, 503, "not ready: the node is starting\n")
    );
}

#[test]
fn idle_connections_do_not_block_health_probes() {
    let console = ConsoleNode::start("");
    let idle: Vec<_> = (0..200)
        .map(|_| TcpStream::connect(("127.0.0.1", console.port + 1)).unwrap())
        .collect();
    assert_eq!(
        http_request(console.port + 1, "GET /health/ready", "", "").text(),
        "ready\n"
    );
    drop(idle);
}

#[test]
fn the_wait_of_a_fetch_counts_as_remote_time() {
    let console = ConsoleNode::start("");
    console.run("topics --create --topic t");
    console.run("verifiable-producer --topic t --max-messages 1");
    console.run("console-consumer --topic t --partition 0 --offset latest --timeout-ms 2000");
    let value = |text: &str, name: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("kafka_network_requestmetrics_{name} ")));
        line.map(|value| value.parse::<f64>().unwrap())
    };
    let text = eventually("a fetch has completed", || {
        Some(console.metrics()).filter(|text| value(text, "totaltimems_count{request=\"Fetch\"}").is_some())
    });
    let median = |phase: &str| {
        value(
            &text,
            &format!("{phase}{{request=\"FetchConsumer\",quantile=\"0.50\"}}"),
        )
        .unwrap()
    };
    assert!(
        median("remotetimems") >= 499.0 && median("totaltimems") >= median("remotetimems"),
        "{text}"
    );
    assert!(
        median("localtimems") > 0.0 && median("localtimems") < median("remotetimems"),
        "{text}"
    );
    assert_eq!(value(&text, "totaltimems_count{request=\"Produce\"}"), Some(1.0));
}

#[test]
fn each_metric_family_is_one_group_and_each_series_is_unique() {
    let console = ConsoleNode::start(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\nklamm.console.users=alice",
    );
    console.run("topics --create --topic t --partitions 2");
    console.run("verifiable-producer --topic t --max-messages 2");
    let text = console.metrics();
    let mut family = "";
    let mut families = BTreeSet::new();
    let mut series = BTreeSet::new();
    for line in text.lines().filter(|line| !line.starts_with("# HELP ")) {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            family = declaration.split(' ').next().unwrap();
            assert!(families.insert(family), "{family} has several groups");
        } else {
            assert_eq!(line.split(['{', ' ']).next(), Some(family));
            assert!(series.insert(line.rsplit_once(' ').unwrap().0), "{line} is repeated");
        }
    }
    assert!(families.contains("kafka_network_requestmetrics_totaltimems_count"));
}

#[test]
fn a_node_reports_its_process_its_version_and_its_disk() {
    let console = ConsoleNode::start("");
    let value = |text: &str, series: &str| {
        let line = text.lines().find(|line| line.starts_with(series));
        line.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap())
    };
    let text = eventually("the disk is measured", || {
        Some(console.metrics()).filter(|text| value(text, "klamm_log_directory_capacity_bytes").is_some())
    });
    let directory = format!("{{logDirectory=\"{}", console.dir.path().display());
    let capacity = value(&text, &format!("klamm_log_directory_capacity_bytes{directory}")).unwrap();
    let build_info = format!(
        "klamm_build_info{{version=\"{}\",kafka_version=\"4.",
        env!("CARGO_PKG_VERSION")
    );
    let now = now() as f64 / 1000.0;
    for (series, range) in [
        (
            format!("klamm_log_directory_free_bytes{directory}").as_str(),
            1.0..=capacity,
        ),
        (&build_info, 1.0..=1.0),
        ("process_cpu_seconds_total", 0.001..=600.0),
        ("process_resident_memory_bytes", 1e6..=1e10),
        ("process_start_time_seconds", now - 600.0..=now),
        ("process_threads", 5.0..=1000.0),
        ("process_open_fds", 10.0..=value(&text, "process_max_fds").unwrap()),
        ("klamm_network_thread_idle_seconds_total{thread=\"0\"}", 1e-6..=600.0),
        ("kafka_network_socketserver_networkprocessoravgidle_percent", 1e-6..=1.0),
        (
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
            1e-6..=1.0,
        ),
    ] {
        let actual = value(&text, series);
        assert!(
            actual.is_some_and(|actual| range.contains(&actual)),
            "{series}: {actual:?}"
        );
    }
}

#[test]
fn the_reference_lists_the_served_metrics_and_the_dashboard_and_alerts_use_only_those() {
    let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let store = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        &store,
        certificate.signing_key.serialize_pem() + &certificate.cert.pem(),
    )
    .unwrap();
    let console = ConsoleNode::start(&format!(
        "klamm.audit.file=DIR/audit.jsonl\nklamm.console.listeners=https://:0\nssl.keystore.type=PEM\nssl.keystore.location={}\n\
         klamm.remote.storage.url=file://DIR",
        store.path().display()
    ));
    console.run("topics --create --topic t");
    console.run("verifiable-producer --topic t --max-messages 1");
    console.run("console-consumer --topic t --group g --from-beginning --max-messages 1");
    let served = console.metrics();
    let served: BTreeSet<&str> = served
        .lines()
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    let reference = include_str!("../../../../docs/reference/metrics.md");
    let is_listed = |name: &str| reference.contains(&format!("\n| `{name}` |"));
    for name in served.iter().filter(|name| **name != "#") {
        assert!(
            is_listed(name) || name.strip_suffix("_count").is_some_and(is_listed),
            "docs/reference/metrics.md lacks {name}: run `cargo xtask metrics`"
        );
    }
    let dashboard = include_str!("../../../../config/monitoring/dashboard.json");
    let alerts = include_str!("../../../../config/monitoring/alerts.yml");
    serde_json::from_str::<serde_json::Value>(dashboard).unwrap();
    for text in [dashboard, alerts] {
        let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let named: BTreeSet<&str> = words
            .filter(|word| {
                ["kafka_", "klamm_", "process_"]
                    .iter()
                    .any(|prefix| word.starts_with(prefix))
            })
            .collect();
        assert!(
            named.len() >= 10 && named.is_subset(&served),
            "not served: {:?}",
            named.difference(&served)
        );
    }
    assert_eq!(
        alerts.matches("- alert: ").count(),
        alerts.matches(" action: ").count(),
        "each alert must have an action"
    );
}

/// Returns the selectors in `list` that match no series in `served`.
fn unmatched_selectors<'a>(list: &'a str, served: &str) -> Vec<&'a str> {
    let matches = |selector: &str, line: &str| {
        let (name, matchers) = selector.split_once('{').unwrap_or((selector, ""));
        let labels = line.replacen('{', ",", 1);
        let has_label = |matcher: &str| match matcher.strip_suffix("!=\"\"") {
            Some(label) => labels.contains(&format!(",{label}=\"")),
            None => labels.contains(&format!(",{matcher}")),
        };
        line.split(['{', ' ']).next() == Some(name) && matchers.split_terminator([',', '}']).all(has_label)
    };
    let selectors = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    selectors
        .filter(|selector| !served.lines().any(|line| matches(selector, line)))
        .collect()
}

#[test]
fn the_metrics_of_common_dashboards_and_alerts_are_served() {
    let reporter = reserve_port_pair();
    let console = ConsoleNode::start(&format!(
        "metric.reporters=io.strimzi.kafka.metrics.prometheus.ServerKafkaMetricsReporter\n\
         prometheus.metrics.reporter.listener=http://127.0.0.1:{reporter}\nprometheus.metrics.reporter.allowlist=.*"
    ));
    console.run("topics --create --topic t");
    console.run("verifiable-producer --topic t --max-messages 1");
    console.run("console-consumer --topic t --group g --from-beginning --max-messages 1");
    let reported = || http_request(reporter, "GET /metrics", "", "").text();
    let missing = [
        unmatched_selectors(include_str!("common-metrics.txt"), &console.metrics()),
        unmatched_selectors(include_str!("strimzi-reporter-metrics.txt"), &reported()),
    ];
    assert!(missing.iter().all(Vec::is_empty), "not served: {missing:#?}");

    // Strimzi's dashboard reads the rate of this counter as the idle nanoseconds per second of one thread.
    let idle_seconds = || {
        let name = "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_total ";
        let nanoseconds = reported()
            .lines()
            .find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
        nanoseconds.unwrap() / 1e9
    };
    let started_ms = now();
    let before = idle_seconds();
    let increase = eventually("the threads have been idle", || {
        Some(idle_seconds() - before).filter(|increase| *increase > 0.5)
    });
    assert!(increase * 1000.0 <= (now() - started_ms + 1) as f64, "{increase}");
}
