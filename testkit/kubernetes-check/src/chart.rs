//! The scenarios for the Helm chart.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::certificates::Certificate;
use super::control_plane::{ControlPlane, curl, items, text};
use super::helm::{deploy, helm, sync, wait_for_rollout};
use super::host::HOST_ADDRESS;
use super::namespace::Namespace;
use super::node::ZONE;
use super::traffic::Client;
use super::{expect_failure, expect_text};
use crate::command;

pub(super) fn lint(plane: &ControlPlane) -> Result<()> {
    let chart = plane.programs.chart.display();
    for values in ["", SECURED, LOAD_BALANCER] {
        let status = helm(&format!("lint --strict {chart} {values}")).status()?;
        ensure!(status.success(), "`helm lint {values}` failed ({status})");
    }
    let manifests = command::capture(&mut helm(&format!("template {chart}")))?;
    ensure!(
        manifests.matches("publishNotReadyAddresses: true").count() == 1,
        "only the headless Service may publish pods that are not ready"
    );
    let dedicated = format!("template {chart} --set controllers.dedicated=true -s templates/statefulsets.yaml");
    let pools = command::capture(&mut helm(&dedicated))?;
    ensure!(
        pools.matches("default.replication.factor=3").count() == 1,
        "only the controllers may have the chart's default.replication.factor"
    );
    let metadata = command::capture(&mut helm(&format!("show chart {chart}")))?;
    for field in ["appVersion", "\nversion"] {
        expect_text(&metadata, &format!("{field}: {}\n", env!("CARGO_PKG_VERSION")))?;
    }
    for (values, expected) in [
        ("broker.replicas=3", "broker"),
        ("brokers.replicas=0", "/brokers/replicas"),
        ("sasl.mechanisms={GSSAPI}", "/sasl/mechanisms"),
        ("tls.enabled=true", "needs tls.secretName"),
        ("sasl.enabled=true", "needs sasl.usersSecretName"),
        ("authorization.enabled=true", "needs sasl.enabled"),
        ("external.enabled=true", "without authentication"),
        ("serviceMonitor.enabled=true", "needs networkPolicy.metrics"),
        ("config.listeners=x", "must not contain listeners"),
        (
            r"config.klamm\.schema\.registry\.listeners=:1",
            "Set schemaRegistry.enabled",
        ),
        ("image.repository=registry:5000/klamm:1", "must not include a tag"),
        ("brokers.replicas=3 --name-template my.kafka", "set fullnameOverride"),
        (
            r"brokers.replicas=3 --set-json config.log\.retention\.ms=9223372036854775807",
            "would round",
        ),
        (
            "controllers.dedicated=true,controllers.persistence.enabled=false",
            "needs controllers.persistence.enabled",
        ),
    ] {
        let rendered = command::capture(&mut helm(&format!("template {chart} --set {values}")));
        // Skip the first line of the error, which repeats the command.
        let error = rendered
            .err()
            .with_context(|| format!("{values} was accepted"))?
            .to_string();
        expect_text(error.split_once('\n').unwrap_or_default().1, expected)?;
    }
    lint_dns_wait(plane)?;
    super::isolation::lint(plane)?;
    lint_schema_registry(plane)
}

/// A pod waits for DNS caches unless it is the only one. An upgrade with `--reuse-values` may lack the value.
fn lint_dns_wait(plane: &ControlPlane) -> Result<()> {
    for (values, seconds) in [
        ("dnsCacheSeconds=null", 30),
        ("dnsCacheSeconds=0", 0),
        ("brokers.replicas=1", 0),
        ("brokers.replicas=1,controllers.dedicated=true", 30),
    ] {
        let arguments = format!("template {} --set {values}", plane.programs.chart.display());
        let manifests = command::capture(&mut helm(&arguments))?;
        let words = Vec::from_iter(manifests.split_whitespace()).join(" ");
        let is_expected = words.contains(&format!("CHART_DNS_CACHE_SECONDS value: \"{seconds}\""));
        ensure!(is_expected, "with {values}, a pod does not wait {seconds} s");
    }
    Ok(())
}

/// The registry admits anonymous clients only if the client listener does.
fn lint_schema_registry(plane: &ControlPlane) -> Result<()> {
    let tls = "--set schemaRegistry.enabled=true,tls.enabled=true,tls.secretName=tls";
    let mutual_tls = format!(r"{tls},config.ssl\.client\.auth=required");
    let anonymous = "registry.authentication=optional";
    for (values, template, text, count) in [
        ("--set schemaRegistry=null", "services", "8081", 0),
        (SECURED, "services", "port: 8081, targetPort: https-registry", 1),
        (SECURED, "networkpolicy", "port: 8081", 1),
        (SECURED, "statefulsets", "listeners=https://0.0.0.0:8081", 1),
        (SECURED, "statefulsets", anonymous, 0),
        (tls, "statefulsets", anonymous, 1),
        (mutual_tls.as_str(), "statefulsets", anonymous, 0),
    ] {
        let arguments = format!(
            "template {} {values} -s templates/{template}.yaml",
            plane.programs.chart.display()
        );
        let found = command::capture(&mut helm(&arguments))?.matches(text).count();
        ensure!(found == count, "`helm {arguments}` has `{text}` {found} times");
    }
    Ok(())
}

pub(super) fn default_values(plane: &ControlPlane) -> Result<()> {
    const CHANGE: &str = r"--set config.log\.retention\.hours=24";
    let namespace = &mut Namespace::create(plane, "default-values")?;
    deploy(namespace, "")?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    expect_members(&client.status()?, &[0, 1, 2], &[0, 1, 2])?;
    expect_endpoints(namespace, "klamm", 3)?;
    let budget = plane.get("/apis/policy/v1/namespaces/default-values/poddisruptionbudgets/klamm-broker")?;
    ensure!(budget["status"]["desiredHealthy"] == 2, "{budget}");

    client.produce_during(namespace, "rolling-update", |namespace| deploy(namespace, CHANGE))?;
    expect_rolling_order(namespace, "broker")?;
    let configs = client.run("configs --describe --all --broker 0")?;
    expect_text(&configs, " log.retention.hours=24 ")?;

    client.produce_during(namespace, "two-deletions", delete_pod_while_another_is_down)?;
    client.produce_during(namespace, "lost-volume", |namespace| replace_volume(namespace, &client))?;
    for (options, expected) in [
        ("--set controllers.dedicated=true", "a rolling update cannot change it"),
        ("--set controllers.replicas=1", "removes controllers"),
    ] {
        expect_failure(deploy(namespace, options), expected)?;
    }
    Ok(())
}

/// A pod that is deleted while another is down must keep running until the other is back in sync.
fn delete_pod_while_another_is_down(namespace: &mut Namespace<'_>) -> Result<()> {
    namespace.block("klamm-broker-0")?;
    namespace.delete("klamm-broker-0")?;
    namespace.plane.delete(&namespace.path("pods/klamm-broker-2"))?;
    let until = Instant::now() + Duration::from_secs(15);
    namespace.wait_for("the preStop hook to wait", |_| Ok(Instant::now() > until))?;
    let pod = namespace.pod("klamm-broker-2")?;
    let is_waiting = pod.is_deleted() && !pod.output().contains("Beginning controlled shutdown");
    ensure!(is_waiting, "a second node stopped while the first was down");
    namespace.unblock("klamm-broker-0")?;
    wait_for_rollout(namespace)
}

/// A controller that has lost its volume must rejoin the quorum with a new directory ID, even if it may still found one.
fn replace_volume(namespace: &mut Namespace<'_>, client: &Client) -> Result<()> {
    let volume = namespace.volume_directory("klamm-broker-0").join("log");
    let directory_id = || {
        let properties = fs::read_to_string(volume.join("meta.properties"))?;
        let id = properties.lines().find_map(|line| line.strip_prefix("directory.id="));
        id.map(str::to_owned).context("meta.properties has no directory ID")
    };
    let old_id = directory_id()?;
    deploy(
        namespace,
        r"--set config.log\.retention\.hours=24 --set controllers.bootstrap=true",
    )?;
    let is_restarted = namespace.pods.events.iter().any(|event| event.contains("broker"));
    ensure!(!is_restarted, "pods were restarted: {:?}", namespace.pods.events);
    namespace.replace_volume("klamm-broker-0")?;
    namespace.wait_for_ready(3)?;
    let new_id = directory_id()?;
    ensure!(new_id != old_id, "the controller has reused its directory ID");
    let quorum = client.run("metadata-quorum describe --status")?;
    let voters = quorum.lines().find(|line| line.starts_with("CurrentVoters"));
    let is_replaced = voters.is_some_and(|voters| voters.contains(&new_id) && !voters.contains(&old_id));
    ensure!(is_replaced, "the pod was ready before it was a voter:\n{quorum}");
    expect_members(&client.status()?, &[0, 1, 2], &[0, 1, 2])
}

pub(super) fn scaling(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "scaling")?;
    deploy(namespace, "")?;
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    let scale = |namespace: &mut Namespace<'_>, count: i64| {
        deploy(namespace, &format!("--set brokers.replicas={count}"))?;
        expect_no_restart(namespace)?;
        let status = client.status()?;
        expect_members(&status, &(0..count).collect::<Vec<_>>(), &[0, 1, 2])?;
        let is_used = |broker: &Value| broker["replicas"].as_u64() > Some(0);
        ensure!(items(&status["brokers"]).all(is_used), "a broker is empty: {status}");
        Ok(())
    };
    // The last step reuses the ID and the volume of a decommissioned broker.
    client.produce_during(namespace, "scaling", |namespace| {
        [5, 3, 4].into_iter().try_for_each(|count| scale(namespace, count))
    })?;
    // A drain that is impossible must abort the upgrade before any broker stops, even with an outdated count in the values.
    client.run("topics --create --topic wide --partitions 1 --replication-factor 4")?;
    let shrink = "--set brokers.replicas=3 --set scaling.previousBrokers=3";
    expect_failure(deploy(namespace, shrink), "pre-upgrade hooks failed")?;
    expect_members(&client.status()?, &[0, 1, 2, 3], &[0, 1, 2])
}

/// The values that remain after a shrink must install a new cluster, and must still drain a broker that exists.
pub(super) fn argo_cd(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "argo-cd")?;
    let options = |count: usize| format!("--set scaling.previousBrokers=4,brokers.replicas={count}");
    for count in [3, 3, 4] {
        sync(namespace, &options(count))?;
    }
    let client = Client::new(namespace, "client", &bootstrap(namespace), "")?;
    client.run("topics --create --topic single --replica-assignment 3 --config min.insync.replicas=1")?;
    client.produce_during(namespace, "shrink", |namespace| sync(namespace, &options(3)))?;
    expect_members(&client.status()?, &[0, 1, 2], &[0, 1, 2])
}

/// A changed volume must be rejected with the name of its value. Replacing the StatefulSet must restart no pod, and must
/// still drain a broker that the same upgrade removes.
pub(super) fn volume_expansion(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "volumes")?;
    let options = |value: &str| format!("--set brokers.replicas=4,brokers.persistence.{value}");
    for value in ["size=20Gi", "size=20480Mi"] {
        deploy(namespace, &options(value))?;
    }
    for (value, expected) in [
        ("size=40Gi", "delete statefulset klamm-broker --cascade=orphan"),
        ("size=20G", "cannot shrink"),
        ("storageClass=fast", "brokers.persistence.storageClass is"),
        ("enabled=false", "brokers.persistence.enabled is true"),
    ] {
        expect_failure(deploy(namespace, &options(value)), expected)?;
    }
    // Only Argo CD needs the hooks that protect the claims.
    expect_failure(plane.get(&namespace.path("serviceaccounts/klamm-claims")), "NotFound")?;
    orphan_pods(namespace, "klamm-broker")?;
    let forbidden = options("size=40Gi,controllers.dedicated=true");
    expect_failure(deploy(namespace, &forbidden), "a rolling update cannot change it")?;
    deploy(namespace, &options("size=40Gi,brokers.replicas=3"))?;
    expect_no_restart(namespace)?;
    let is_drained = namespace
        .pods
        .events
        .iter()
        .any(|event| event.starts_with("succeeded klamm-drain"));
    ensure!(
        is_drained,
        "the removed broker was not drained: {:?}",
        namespace.pods.events
    );
    let set = plane.get("/apis/apps/v1/namespaces/volumes/statefulsets/klamm-broker")?;
    expect_text(&set["spec"]["volumeClaimTemplates"].to_string(), "40Gi")
}

pub(super) fn orphan_pods(namespace: &Namespace<'_>, set: &str) -> Result<()> {
    namespace
        .kubectl(&format!("delete statefulset {set} --cascade=orphan --timeout=2m"))
        .map(drop)
}

/// Checks that the last Helm command restarted none of the first three brokers.
pub(super) fn expect_no_restart(namespace: &Namespace<'_>) -> Result<()> {
    let is_restarted = |index| namespace.pods.events.contains(&format!("deleted klamm-broker-{index}"));
    ensure!(
        !(0..3).any(is_restarted),
        "pods were restarted: {:?}",
        namespace.pods.events
    );
    Ok(())
}

pub(super) fn secured(plane: &ControlPlane) -> Result<()> {
    const PASSWORD: &str = r#"ä "b",[c]=\ ${d}&"#;
    let namespace = &mut Namespace::create(plane, "secured")?;
    let authority = Certificate::authority("secured-ca")?;
    for name in ["tls", "external-tls"] {
        set_tls_secret(namespace, &authority, name, name)?;
    }
    let users = json!({"admin": format!("{PASSWORD}\r\n"), "shop.eu-1": "secret"});
    plane.set_secret("secured", "users", &users)?;
    plane.set_secret("secured", "node-users", &json!({ "node": PASSWORD }))?;
    // There is only one Kubernetes node.
    let values = format!("{SECURED} --set controllers.antiAffinity=soft");
    deploy(namespace, &values)?;
    let connect = |mechanism, user, password| Client::with_sasl(namespace, &authority, mechanism, user, password);
    for mechanism in ["PLAIN", "SCRAM-SHA-256"] {
        connect(mechanism, "admin", PASSWORD)?.run("topics --list")?;
        let node = connect(mechanism, "node", PASSWORD)?;
        expect_failure(node.run("status"), "uthentication failed")?;
    }
    let shop = connect("PLAIN", "shop.eu-1", "secret")?;
    expect_failure(shop.run("acls --list"), "uthoriz")?;
    let admin = connect("SCRAM-SHA-512", "admin", PASSWORD)?;
    let status = admin.status()?;
    expect_members(&status, &[0, 1, 2], &[1000, 1001, 1002])?;
    ensure!(status["brokers"][2]["rack"] == ZONE, "{status}");
    let configs = admin.run("configs --describe --all --broker 1")?;
    expect_text(&configs, &format!("EXTERNAL://{HOST_ADDRESS}:31101"))?;
    expect_text(&configs, " log.segment.bytes=536870912 ")?;
    let service = plane.get(&namespace.path("services/klamm-external-1"))?;
    ensure!(service["spec"]["ports"][0]["nodePort"] == 31101, "{service}");
    let node_port = format!("{HOST_ADDRESS}:31101");
    expect_text(&fetch_certificate(&node_port)?, "subject=CN=external-tls")?;
    expect_endpoints(namespace, "klamm-external-1", 1)?;
    expect_monitoring(namespace)?;
    expect_schema_registry(namespace, &authority, PASSWORD)?;
    renew_certificate(namespace, &authority)?;
    // Escaping leaves this part of the password unchanged.
    namespace.expect_not_logged(&["PRIVATE KEY", ",[c]"])?;

    let upgrade =
        format!("{values} --set brokers.podAnnotations.revision=b --set controllers.podAnnotations.revision=b");
    admin.produce_during(namespace, "rolling-update", |namespace| deploy(namespace, &upgrade))?;
    expect_rolling_order(namespace, "broker")?;
    expect_rolling_order(namespace, "controller")
}

/// A schema that a client's user registers on one broker is served by another, but not to the nodes' user.
fn expect_schema_registry(namespace: &Namespace<'_>, authority: &Certificate, password: &str) -> Result<()> {
    let request = |broker: usize, user: &str, options: &[&str]| {
        let host = format!("klamm-broker-{broker}.klamm-nodes.{}.svc.cluster.local", namespace.name);
        let mut curl = curl(&format!("https://{host}:8081/subjects/orders-value/versions"));
        curl.arg("--cacert").arg(&authority.certificate);
        command::capture(curl.args(["--user", &format!("{user}:{password}")]).args(options))
    };
    request(
        0,
        "admin",
        &["-H", "Content-Type: application/json", "-d", r#"{"schema": "\"int\""}"#],
    )?;
    expect_text(&request(1, "admin", &[])?, "[1]")?;
    expect_failure(request(1, "node", &[]), "401")
}

/// A renewed certificate must be served without a restart, even if its subject has changed.
fn renew_certificate(namespace: &mut Namespace<'_>, authority: &Certificate) -> Result<()> {
    set_tls_secret(namespace, authority, "tls", "renewed")?;
    let address = namespace.pod("klamm-broker-0")?.address().to_owned();
    namespace.wait_for("the renewed certificate", |_| {
        Ok(fetch_certificate(&format!("{address}:9092"))?.contains("subject=CN=renewed"))
    })?;
    expect_text(
        &fetch_certificate(&format!("{address}:9095"))?,
        "subject=CN=external-tls",
    )
}

fn fetch_certificate(address: &str) -> Result<String> {
    command::output("openssl", &["s_client", "-nameopt", "RFC2253", "-connect", address])
}

pub(super) fn load_balancer(plane: &ControlPlane) -> Result<()> {
    let namespace = &mut Namespace::create(plane, "load-balancer")?;
    let authority = Certificate::authority("load-balancer-ca")?;
    set_tls_secret(namespace, &authority, "tls", "tls")?;
    deploy(namespace, LOAD_BALANCER)?;
    let properties = format!("security.protocol=SSL\n{}", authority.trust_properties());
    let client = Client::new(namespace, "client", &bootstrap(namespace), &properties)?;
    expect_members(&client.status()?, &[0], &[0])?;
    client.produce_during(namespace, "single", |_| Ok(()))?;
    let internal = format!(
        "--bootstrap-server=klamm-broker-0.klamm-nodes.{}.svc.cluster.local:9094",
        namespace.name
    );
    let without_certificate = Client::new(namespace, "internal", &internal, &properties)?;
    expect_failure(without_certificate.run("status"), "ertificate")?;
    let describe = [
        "/mnt/klamm/chart/admin.sh",
        "configs",
        "--describe",
        "--all",
        "--broker",
        "0",
    ];
    let configs = namespace.exec("klamm-broker-0", &describe)?;
    expect_text(&configs, "EXTERNAL://broker-0.example.com:9095")?;
    let service = plane.get(&namespace.path("services/klamm-external-0"))?;
    expect_text(&service["metadata"]["annotations"].to_string(), "broker-0.example.com")?;
    // The preStop hook must not wait for a replica that a single node can never have. The new pod has an empty volume, so
    // it must found the quorum again.
    deploy(
        namespace,
        &format!("{LOAD_BALANCER} --set brokers.podAnnotations.revision=b"),
    )?;
    expect_members(&client.status()?, &[0], &[0])
}

/// Stores a new certificate in a Secret. Its key is in PKCS #1 format, which is cert-manager's default.
pub(super) fn set_tls_secret(
    namespace: &Namespace<'_>,
    authority: &Certificate,
    secret: &str,
    common_name: &str,
) -> Result<()> {
    let names = format!(
        "DNS:*.klamm-nodes.{0}.svc.cluster.local,DNS:klamm.{0}.svc.cluster.local",
        namespace.name
    );
    let file = format!("{}-{common_name}", namespace.name);
    let identity = authority.issue(&file, &format!("/CN={common_name}"), &names)?;
    let key = command::output(
        "openssl",
        &["rsa", "-traditional", "-in", &identity.key.to_string_lossy()],
    )?;
    let data =
        json!({"tls.crt": identity.certificate_text()?, "tls.key": key, "ca.crt": authority.certificate_text()?});
    namespace.plane.set_secret(namespace.name, secret, &data)
}

/// Returns the option with which a client connects through the chart's Service.
pub(super) fn bootstrap(namespace: &Namespace<'_>) -> String {
    format!("--bootstrap-server=klamm.{}.svc.cluster.local:9092", namespace.name)
}

pub(super) fn expect_members(status: &Value, brokers: &[i64], voters: &[i64]) -> Result<()> {
    let ids = |list: &Value| {
        let mut ids: Vec<i64> = items(list).filter_map(|member| member["id"].as_i64()).collect();
        ids.sort_unstable();
        ids
    };
    let is_expected = ids(&status["brokers"]) == brokers && ids(&status["quorum"]["voters"]) == voters;
    ensure!(
        is_expected,
        "expected the brokers {brokers:?} and the voters {voters:?}: {status}"
    );
    Ok(())
}

/// Checks that the last rollout replaced each of a pool's three pods only after the previous one was ready again.
fn expect_rolling_order(namespace: &Namespace<'_>, pool: &str) -> Result<()> {
    let expected = [2, 1, 0].map(|index| ["deleted", "ready"].map(|event| format!("{event} klamm-{pool}-{index}")));
    let events = namespace.pods.events.iter().filter(|event| event.contains(pool));
    ensure!(
        events.eq(expected.as_flattened()),
        "unexpected order: {:?}",
        namespace.pods.events
    );
    Ok(())
}

/// Waits until Kubernetes has found `count` pods that a Service selects and that have its target port.
fn expect_endpoints(namespace: &mut Namespace<'_>, service: &str, count: usize) -> Result<()> {
    let path = format!(
        "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices?labelSelector=kubernetes.io/service-name={service}",
        namespace.name
    );
    namespace.wait_for(&format!("the endpoints of {service}"), |namespace| {
        let slices = namespace.plane.get(&path)?;
        let with_port = items(&slices["items"]).filter(|slice| slice["ports"][0]["port"].is_u64());
        Ok(with_port.flat_map(|slice| items(&slice["endpoints"])).count() == count)
    })
}

/// Follows the ServiceMonitor to its Service and port, as the Prometheus Operator would, and scrapes a controller.
fn expect_monitoring(namespace: &Namespace<'_>) -> Result<()> {
    let path = format!(
        "/apis/monitoring.coreos.com/v1/namespaces/{}/servicemonitors/klamm",
        namespace.name
    );
    let monitor = &namespace.plane.get(&path)?["spec"];
    let labels = monitor["selector"]["matchLabels"].as_object().into_iter().flatten();
    let selector: Vec<String> = labels.map(|(name, value)| format!("{name}={}", text(value))).collect();
    let services = (namespace.plane).get(&namespace.path(&format!("services?labelSelector={}", selector.join(","))))?;
    ensure!(items(&services["items"]).count() == 1, "{services}");
    let endpoint = &monitor["endpoints"][0];
    let port = items(&services["items"][0]["spec"]["ports"]).find(|port| port["name"] == endpoint["port"]);
    let port = &port.context("the ServiceMonitor names an unknown port")?["port"];
    let address = namespace.pod("klamm-controller-0")?.address();
    let metrics = command::capture(&mut curl(&format!(
        "http://{address}:{port}{}",
        text(&endpoint["path"])
    )))?;
    expect_text(&metrics, "\nkafka_server_raftmetrics_current_leader 100")
}

pub(super) const SECURED: &str = "--values packaging/helm/klamm/ci/secured-values.yaml";
const LOAD_BALANCER: &str = "--values packaging/helm/klamm/ci/load-balancer-values.yaml";
