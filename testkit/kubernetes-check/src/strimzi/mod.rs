//! The scenario for the Strimzi layer. It plays the operator's part, with the Secrets, configuration and requests that the
//! operator's source code specifies. Neither the operator nor Strimzi's image is run.
//!
//! Node 0 is a dedicated controller, and nodes 1 and 2 have both roles.

use std::fs;

use anyhow::{Result, ensure};
use klamm_config::{Properties, Scope};
use serde_json::json;

use super::certificates::Certificate;
use super::control_plane::{ControlPlane, curl};
use super::namespace::Namespace;
use super::traffic::Client;
use super::{expect_failure, expect_text, images, scratch};
use crate::command;

pub(super) fn run(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "strimzi")?;
    let authority = Certificate::authority("cluster-ca")?;
    create_resources(namespace, &authority)?;
    for id in 0..3 {
        create_pod(namespace, id)?;
    }
    namespace.wait_for_ready(3)?;

    let operator = authority.issue("operator", "/O=io.strimzi/CN=cluster-operator", "DNS:operator")?;
    fs::write(
        scratch("operator.pem"),
        operator.key_text()? + &operator.certificate_text()?,
    )?;
    let properties = format!(
        "security.protocol=SSL\n{}ssl.keystore.type=PEM\nssl.keystore.location={}",
        authority.trust_properties(),
        scratch("operator.pem").display()
    );
    let brokers = format!("--bootstrap-server={}:9091,{}:9091", host(1), host(2));
    let brokers = Client::new(namespace, "brokers", &brokers, &properties)?;
    let controllers = format!("--bootstrap-controller={}:9090", host(0));
    let controllers = Client::new(namespace, "controllers", &controllers, &properties)?;
    brokers.status()?;
    expect_no_config_difference(&controllers, 0)?;
    expect_no_config_difference(&brokers, 1)?;
    expect_caught_up_timestamps(&controllers)?;
    check_agent(&authority, &operator)?;
    check_metrics()?;
    check_provider_errors(namespace)?;
    namespace.expect_not_logged(&["PRIVATE KEY"])?;
    brokers.produce_during(namespace, "rolling-restart", |namespace| {
        for id in 0..3 {
            namespace.delete(&pod_name(id))?;
            create_pod(namespace, id)?;
            namespace.wait_for_ready(3)?;
            brokers.status()?;
            expect_text(
                &namespace.pod(&pod_name(id))?.output(),
                "restored the deleted quorum-state",
            )?;
        }
        Ok(())
    })
}

/// Creates the Secrets, a service account that may get only those, and the headless Service.
fn create_resources(namespace: &Namespace<'_>, authority: &Certificate) -> Result<()> {
    let plane = namespace.plane;
    let ca = authority.certificate_text()?;
    plane.set_secret("strimzi", "c-trustbundle", &json!({ "cluster-ca.crt": ca }))?;
    plane.set_secret(
        "strimzi",
        "c-cluster-ca-cert",
        &json!({ "ca.crt": ca, "ca.password": "unused" }),
    )?;
    plane.set_secret("strimzi", "private", &json!({"key": "value"}))?;
    let mut readable = ["c-trustbundle", "c-cluster-ca-cert", "missing"]
        .map(str::to_owned)
        .to_vec();
    for id in 0..3 {
        let name = pod_name(id);
        let identity = authority.issue(&name, "/O=io.strimzi/CN=c-kafka", &format!("DNS:{}", host(id)))?;
        let data =
            json!({format!("{name}.crt"): identity.certificate_text()?, format!("{name}.key"): identity.key_text()?});
        plane.set_secret("strimzi", &name, &data)?;
        namespace.create_volume(&name)?;
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let claim = json!({"metadata": {"name": format!("data-{name}")}, "spec": spec});
        plane.create(&namespace.path("persistentvolumeclaims"), &claim)?;
        readable.push(name);
        let data = json!({
            "server.config": server_config(id),
            "agent.config": format!("namespace=strimzi\nsslKeyStoreSecretName={}\nsslTrustStoreSecretName=c-cluster-ca-cert\n", pod_name(id)),
            "run.sh": include_str!("run.sh"),
        });
        plane.create(
            &namespace.path("configmaps"),
            &json!({"metadata": {"name": pod_name(id)}, "data": data}),
        )?;
    }
    let metadata = json!({"name": "c-kafka"});
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/strimzi";
    plane.create(&namespace.path("serviceaccounts"), &json!({ "metadata": metadata }))?;
    let rule = json!({"apiGroups": [""], "resources": ["secrets"], "resourceNames": readable, "verbs": ["get"]});
    plane.create(
        &format!("{rbac}/roles"),
        &json!({"metadata": metadata, "rules": [rule]}),
    )?;
    let binding = json!({
        "metadata": metadata,
        "roleRef": {"kind": "Role", "name": "c-kafka"},
        "subjects": [{"kind": "ServiceAccount", "name": "c-kafka", "namespace": "strimzi"}],
    });
    plane.create(&format!("{rbac}/rolebindings"), &binding)?;
    let spec = json!({"clusterIP": "None", "publishNotReadyAddresses": true, "selector": {"cluster": "c"}});
    let service = json!({"metadata": {"name": "c-kafka-brokers"}, "spec": spec});
    plane.create(&namespace.path("services"), &service).map(drop)
}

fn create_pod(namespace: &Namespace<'_>, id: u8) -> Result<()> {
    let name = pod_name(id);
    let probe = match id {
        0 => ": </dev/tcp/127.0.0.1/9090",
        // Strimzi's probe uses curl, which Klamm's image lacks.
        _ => "wget -q -O - http://127.0.0.1:8080/v1/ready/",
    };
    let container = json!({
        "name": "kafka",
        "image": images::STRIMZI,
        "command": ["bash", "/opt/kafka/custom-config/run.sh"],
        "readinessProbe": {"exec": {"command": ["bash", "-c", probe]}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [
            {"name": "config", "mountPath": "/opt/kafka/custom-config"},
            {"name": "tmp", "mountPath": "/tmp"},
            {"name": "data", "mountPath": "/var/lib/kafka/data"},
        ],
    });
    let pod = json!({"metadata": {"name": name, "labels": {"cluster": "c"}}, "spec": {
        "hostname": name,
        "subdomain": "c-kafka-brokers",
        "serviceAccountName": "c-kafka",
        "securityContext": {"runAsNonRoot": true, "fsGroup": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [
            {"name": "config", "configMap": {"name": name}},
            {"name": "tmp", "emptyDir": {}},
            {"name": "data", "persistentVolumeClaim": {"claimName": format!("data-{name}")}},
        ],
    }});
    namespace.plane.create(&namespace.path("pods"), &pod).map(drop)
}

fn server_config(id: u8) -> String {
    let name = pod_name(id);
    let host = host(id);
    let listeners = &[("CONTROLPLANE", 9090), ("REPLICATION", 9091)][..if id == 0 { 1 } else { 2 }];
    let list = |format: &dyn Fn(String, i32) -> String| {
        let entries = listeners
            .iter()
            .map(|&(name, port)| format(format!("{name}-{port}"), port));
        entries.collect::<Vec<_>>().join(",")
    };
    let mut text = format!(
        "node.id={id}\nprocess.roles={}\ncontroller.quorum.voters={}\nlisteners={}\nadvertised.listeners={}\n\
         listener.security.protocol.map={}\nlog.dirs=/var/lib/kafka/data/kafka-log{id}\n\
         metadata.log.dir=/var/lib/kafka/data/kafka-log{id}\n{}",
        if id == 0 { "controller" } else { "broker,controller" },
        [0, 1, 2].map(|id| format!("{id}@{}:9090", self::host(id))).join(","),
        list(&|name, port| format!("{name}://0.0.0.0:{port}")),
        list(&|name, port| format!("{name}://{host}:{port}")),
        list(&|name, _| format!("{name}:SSL")),
        include_str!("server.properties"),
    );
    for (listener, port) in listeners {
        for setting in [
            "truststore.certificates=${strimzisecrets:strimzi/c-trustbundle:cluster-ca.crt}",
            "truststore.type=PEM",
            &format!("keystore.certificate.chain=${{strimzisecrets:strimzi/{name}:{name}.crt}}"),
            &format!("keystore.key=${{strimzisecrets:strimzi/{name}:{name}.key}}"),
            "keystore.type=PEM",
            "client.auth=required",
        ] {
            text += &format!("listener.name.{}-{port}.ssl.{setting}\n", listener.to_lowercase());
        }
    }
    if id != 0 {
        text += "inter.broker.listener.name=REPLICATION-9091\n";
    }
    text
}

/// Applies the operator's rule for a restart: one of Kafka's keys differs from the file, or is absent from the file without
/// being a default. The operator ignores `broker.id`.
fn expect_no_config_difference(client: &Client, id: u8) -> Result<()> {
    let file = Properties::parse_text(&server_config(id))?;
    let is_known = |key: &str| key != "broker.id" && Scope::Broker.find(key).is_some_and(|key| !key.is_internal);
    let output = client.run(&format!("configs --describe --all --broker {id}"))?;
    for property in file.iter().filter(|property| is_known(&property.key)) {
        expect_text(
            &output,
            &format!("  {}={} sensitive=false ", property.key, property.value),
        )?;
    }
    for (key, entry) in output.lines().filter_map(|line| line.trim().split_once('=')) {
        let is_default = entry.ends_with("synonyms={}") || entry.contains("synonyms={DEFAULT_CONFIG:");
        ensure!(
            !is_known(key) || file.contains(key) || is_default,
            "node {id} reports {key}={entry}"
        );
    }
    Ok(())
}

/// The operator restarts a controller only if DescribeQuorum shows that the others have recently caught up.
fn expect_caught_up_timestamps(controllers: &Client) -> Result<()> {
    let table = controllers.run("metadata-quorum describe --replication")?;
    let column = table
        .split_whitespace()
        .position(|title| title == "LastCaughtUpTimestamp");
    let timestamp = |row: &str| row.split_whitespace().nth(column?)?.parse::<u64>().ok();
    let timestamps: Vec<u64> = table.lines().filter_map(timestamp).collect();
    let is_recent = |a: &u64| timestamps.iter().all(|b| a.abs_diff(*b) < 10_000);
    ensure!(timestamps.len() == 3 && timestamps.iter().all(is_recent), "{table}");
    Ok(())
}

fn check_agent(authority: &Certificate, operator: &Certificate) -> Result<()> {
    let request = |id, identity: Option<&Certificate>| {
        let mut curl = curl(&format!("https://{}:8443/v1/broker-state/", host(id)));
        curl.arg("--cacert").arg(&authority.certificate);
        if let Some(identity) = identity {
            curl.arg("--cert")
                .arg(&identity.certificate)
                .arg("--key")
                .arg(&identity.key);
        }
        command::capture(&mut curl)
    };
    expect_text(&request(1, Some(operator))?, r#"{"brokerState":3}"#)?;
    expect_failure(request(0, Some(operator)), "error: 404")?;
    let stranger = Certificate::authority("other-ca")?.issue("stranger", "/CN=cluster-operator", "DNS:operator")?;
    for identity in [None, Some(&stranger)] {
        ensure!(request(1, identity).is_err(), "the agent accepts an untrusted client");
    }
    let probe_port = command::capture(&mut curl(&format!("http://{}:8080/v1/ready/", host(1))));
    expect_failure(probe_port, "Failed to connect")
}

fn check_metrics() -> Result<()> {
    let scrape = |port| command::capture(&mut curl(&format!("http://{}:{port}/metrics", host(1))));
    expect_text(&scrape(9404)?, "\nkafka_server_raftmetrics_current_leader ")?;
    let reported = scrape(9405)?;
    expect_text(&reported, "\nkafka_server_raft_metrics_current_leader ")?;
    expect_text(&reported, "\nio_strimzi_kafka_quotas_throttlefactor_throttlefactor 1\n")
}

/// Runs `klamm check` in a pod, whose service account has real RBAC restrictions.
fn check_provider_errors(namespace: &Namespace<'_>) -> Result<()> {
    let check = |path: &str| {
        let setting = format!("ssl.truststore.certificates=${{strimzisecrets:{path}}}");
        let words = [
            "/opt/kafka/bin/klamm-node.sh",
            "check",
            "/tmp/strimzi.properties",
            "--override",
            &setting,
        ];
        namespace.exec(&pod_name(1), &words)
    };
    check("c-cluster-ca-cert:*.crt")?;
    expect_failure(check("private:key"), "Cannot read Secret private: access is forbidden")?;
    expect_failure(check("default/c-trustbundle:key"), "access is forbidden")?;
    expect_failure(check("missing:key"), "Cannot read Secret missing: it does not exist")?;
    expect_failure(check("c-trustbundle:key"), "Secret c-trustbundle has no key key")
}

fn pod_name(id: u8) -> String {
    format!("c-pool-{id}")
}

fn host(id: u8) -> String {
    format!("{}.c-kafka-brokers.strimzi.svc", pod_name(id))
}
