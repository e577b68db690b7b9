"""Generates traffic on a cluster that Prometheus scrapes, and checks that these queries return data: those of Klamm's dashboard
and alerts, the metrics of other projects' dashboards, and the telemetry of real clients. compat/src/operations/prometheus.rs sets the environment."""

import json
import os
import re
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

from confluent_kafka import Consumer, Producer

BROKER, TARGETS, MONITORING = os.environ["BROKER"], os.environ["TARGETS"].split(","), Path(os.environ["MONITORING"])
TIMEOUT_SECONDS = 120
# All requests go to the loopback interface, so ignore any proxy in the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# The metrics of Strimzi's Kafka and KRaft dashboards that both roles have.
STRIMZI_ON_EVERY_NODE = [
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "kafka_server_kafkaserver_linux_disk_write_bytes",
    "kafka_server_raftchannelmetrics_incoming_byte_total",
    "kafka_server_raftchannelmetrics_outgoing_byte_total",
    "kafka_server_raftchannelmetrics_request_total",
    "kafka_server_raftchannelmetrics_response_total",
    "kafka_server_raftmetrics_append_records_rate",
    "kafka_server_raftmetrics_commit_latency_avg",
    "kafka_server_raftmetrics_current_epoch",
    "kafka_server_raftmetrics_current_leader",
    "kafka_server_raftmetrics_current_state",
    "kafka_server_raftmetrics_current_vote",
    "kafka_server_raftmetrics_fetch_records_rate",
    "kafka_server_raftmetrics_high_watermark",
    "kafka_server_raftmetrics_log_end_offset",
    "kafka_server_socket_server_metrics_connection_count",
    "process_open_fds",
]
# A client ID that must be escaped in a label.
CONSUMER_ID = 'reader "1" \\ {x}'
# The Java producer has its default client ID.
TELEMETRY = [
    'klamm_client_telemetry_total{client_id="producer-1",metric="org.apache.kafka.producer.record.send.total"} > 0',
    'klamm_client_telemetry_value{client_id="producer-1",metric="org.apache.kafka.producer.topic.record.send.rate",topic="orders"} > 0',
    'klamm_client_telemetry_info{client_id="producer-1",client_software_name="apache-kafka-java",principal="User:ANONYMOUS"}',
    'klamm_client_telemetry_value{client_id="writer",metric="org.apache.kafka.producer.node.request.latency.avg",node_id!=""}',
    f'klamm_client_telemetry_total{{client_id={json.dumps(CONSUMER_ID)},group_id="billing",metric=~".*connection.creation.total"}} > 0',
]
# promtool's advice on naming, which the JMX exporter's established names and labels do not follow. Any other finding is an error.
NAMING_ADVICE = re.compile(r"should (not )?have .* suffix|camelCase|abbreviated units|use base unit|should not include type|.quantile. label")


def get(address, path):
    with HTTP.open(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


def prometheus(path, **parameters):
    return json.loads(get(os.environ["PROMETHEUS"], f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]


def has_data(query):
    try:
        return any(series["value"][1] != "NaN" for series in prometheus("query", query=query)["result"])
    except urllib.error.HTTPError as error:
        sys.exit(f"{query}: {error.read().decode()}")


def klamm(tool, *arguments, check=True):
    subprocess.run([os.environ["KLAMM"], tool, "--bootstrap-server", BROKER, *arguments], check=check, capture_output=True)


def dashboard_queries():
    dashboard = json.loads((MONITORING / "dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    variables = [variable["query"] for variable in dashboard["templating"]["list"] if variable["type"] == "query"]
    queries += [re.sub(r"label_values\((.*), (\w+)\)", r"count by (\2) (\1)", query) for query in variables]
    selection = {"$job": "klamm", "$__rate_interval": "1m", "$broker": ".+", "$topic": "orders"}
    return [re.sub(r"\$\w+", lambda variable: selection[variable[0]], query) for query in queries]


def alert_queries():
    """Returns each alert's expression with comparisons that yield 0 or 1, so that it has data even if the alert does not fire."""
    expressions = re.findall(r"^ +expr: (.*)$", (MONITORING / "alerts.yml").read_text(), re.MULTILINE)
    return [re.sub(r" (==|!=|<|>) ", r" \1 bool ", expression.removeprefix("absent")) for expression in expressions]


def mixin_metrics() -> list[str]:
    return re.findall(r"- record: (.*)", (MONITORING / "kafka-mixin-rules.yml").read_text())


def common_queries() -> list[str]:
    selectors = re.findall(r"^\w.*", Path(os.environ["COMMON_METRICS"]).read_text(), re.MULTILINE)
    return selectors + mixin_metrics() + [on_every_node(name) for name in STRIMZI_ON_EVERY_NODE]


def on_every_node(selector):
    return f"count(count by (instance) ({selector})) == {len(TARGETS)}"


def wait_for_data(queries, generate_traffic):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while queries:
        assert time.monotonic() < deadline, "no data for:\n" + "\n".join(queries)
        generate_traffic()
        try:
            queries = [query for query in queries if not has_data(query)]
        except urllib.error.URLError as error:
            print("Prometheus is not listening yet:", error)


def check_format():
    for target in TARGETS:
        text = get(target, "/metrics")
        result = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
        findings = {line for line in (result.stdout + result.stderr).splitlines() if line and not NAMING_ADVICE.search(line)}
        assert result.returncode in (0, 3) and not findings, f"promtool on {target}: {findings}"
        series = [line.rpartition(" ")[0] for line in text.splitlines() if not line.startswith("#")]
        assert len(series) == len(set(series)), f"{target} repeats a series"


def main():
    subprocess.run(["promtool", "test", "rules", *Path(__file__).parent.glob("*alerts.test.yml")], check=True)
    subscription = ["--entity-type", "client-metrics", "--entity-name", "all", "--add-config", "metrics=*,interval.ms=500"]
    klamm("configs", "--alter", *subscription)
    create = ["--create", "--topic", "orders", "--partitions", "2", "--replication-factor", "2"]
    klamm("topics", *create)
    # The second creation fails, which gives the panel of errors a series.
    klamm("topics", *create, check=False)
    arguments = ["--bootstrap-server", BROKER, "--topic", "orders", "--max-messages", "30", "--throughput", "10"]
    with subprocess.Popen([os.environ["JAVA_PRODUCER"], *arguments], stdout=subprocess.DEVNULL) as java:
        producer = Producer({"bootstrap.servers": BROKER, "client.id": "writer"})
        consumer = Consumer({"bootstrap.servers": BROKER, "client.id": CONSUMER_ID, "group.id": "billing", "auto.commit.interval.ms": 200})
        consumer.subscribe(["orders"])

        def generate_traffic():
            for partition in range(2):
                producer.produce("orders", "value", partition=partition)
            producer.flush(10)
            consumer.consume(100, 0.5)

        others = [on_every_node(name) for name in ["up == 1", "klamm_log_directory_free_bytes", "kafka_server_plugins_acls_total_count"]]
        queries = dashboard_queries() + alert_queries() + common_queries() + TELEMETRY + others
        wait_for_data(queries, generate_traffic)
        check_format()
        consumer.close()
    assert java.returncode == 0
    rules = [rule for group in prometheus("rules")["groups"] for rule in group["rules"]]
    assert len(rules) == len(alert_queries() + mixin_metrics()) and all(rule["health"] == "ok" for rule in rules), rules
    assert not has_data('klamm_client_telemetry_dropped_total > 0 or kafka_network_requestmetrics_errors_total{error="INVALID_RECORD"}')
    print(len(queries), "queries returned data")


main()
