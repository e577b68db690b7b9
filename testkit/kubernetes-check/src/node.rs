//! Runs the programs of a Kubernetes node: containerd, the kubelet, kube-proxy and CoreDNS.
//!
//! The cgroups are read-only, so containers run without resource limits. The bridge does not enforce a NetworkPolicy.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::Result;
use serde_json::json;

use super::control_plane::{ControlPlane, items};
use super::host::{self, BRIDGE, HOST_ADDRESS, NODE_NAME, POD_RANGE, SERVICE_RANGE};
use super::{command, disk, images, scratch};

/// Starts the programs, and waits until the node can run pods.
pub(super) fn start(plane: &mut ControlPlane) -> Result<()> {
    start_containerd(plane)?;
    plane.wait_for_startup("containerd", |_| run_ctr(&["version"]).is_ok())?;
    images::import(&plane.programs)?;
    start_kubelet(plane)?;
    start_dns(plane)?;
    let kubeconfig = scratch("kubeconfig");
    plane.spawn(
        "kube-proxy",
        &format!("--kubeconfig={} {KUBE_PROXY}", kubeconfig.display()),
    )?;
    plane.wait_for_startup("the node", |plane| {
        let node = plane.get(&format!("/api/v1/nodes/{NODE_NAME}")).unwrap_or_default();
        items(&node["status"]["conditions"]).any(|state| state["type"] == "Ready" && state["status"] == "True")
    })
}

/// Runs containerd's client on the kubelet's images and containers.
pub(super) fn run_ctr(arguments: &[&str]) -> Result<String> {
    command::capture(Command::new("ctr").arg("--namespace=k8s.io").args(arguments))
}

fn start_containerd(plane: &mut ControlPlane) -> Result<()> {
    let routes = json!([{"dst": SERVICE_RANGE, "gw": HOST_ADDRESS}]);
    let network = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": [{
        "type": "bridge",
        "bridge": BRIDGE,
        "isGateway": true,
        "hairpinMode": true,
        "ipam": {"type": "host-local", "subnet": POD_RANGE, "routes": routes},
    }]});
    fs::create_dir(scratch("cni"))?;
    fs::write(scratch("cni/pods.conflist"), network.to_string())?;
    // In rootless mode, runc accepts that it cannot create cgroups.
    let runtime = scratch("runtime");
    fs::write(&runtime, "#!/bin/sh\nexec runc --rootless=true \"$@\"\n")?;
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755))?;
    let config = format!(
        r#"version = 2
        root = {root}
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{pause}"
        disable_apparmor = true
        disable_cgroup = true
        restrict_oom_score_adj = true
        cni = {{ bin_dir = {plugins}, conf_dir = {networks} }}
        [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        options = {{ BinaryName = {runtime} }}"#,
        root = json!(disk("containerd")),
        pause = images::PAUSE,
        plugins = json!(plane.programs.cni),
        networks = json!(scratch("cni")),
        runtime = json!(runtime),
    );
    let path = scratch("containerd.toml");
    fs::write(&path, config)?;
    plane.spawn("containerd", &format!("--config={}", path.display()))
}

fn start_kubelet(plane: &mut ControlPlane) -> Result<()> {
    let config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [HOST_ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "podLogsDir": disk("pod-logs"),
        "containerLogMaxSize": "1Gi",
        "volumePluginDir": scratch("volume-plugins"),
        // With the default of a minute, the scenarios would mostly wait for changed ConfigMaps and Secrets.
        "syncFrequency": "15s",
        // Without cgroups, the kubelet 1.34 can crash in its code for resizing a pod.
        "featureGates": {"InPlacePodVerticalScaling": false},
        // The remaining settings keep the kubelet from managing the host's resources.
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": [],
        "evictionHard": {"memory.available": "1Mi"},
        "failCgroupV1": false,
        "failSwapOn": false,
        "imageGCHighThresholdPercent": 100,
        "makeIPTablesUtilChains": false,
        "oomScoreAdj": 0,
    });
    fs::write(scratch("kubelet.json"), config.to_string())?;
    let root = disk("kubelet");
    fs::create_dir_all(&root)?;
    host::mount(&format!("--bind --make-shared {0} {0}", root.display()))?;
    let arguments = format!(
        "--config={} --kubeconfig={} --root-dir={} --node-ip={HOST_ADDRESS} --node-labels=topology.kubernetes.io/zone={ZONE}",
        scratch("kubelet.json").display(),
        scratch("kubeconfig").display(),
        root.display()
    );
    plane.spawn("kubelet", &arguments)
}

/// Starts CoreDNS with the usual cache, which keeps both addresses and missing names for 30 s.
fn start_dns(plane: &mut ControlPlane) -> Result<()> {
    let config = format!(
        ".:53 {{
            bind {HOST_ADDRESS}
            errors
            kubernetes cluster.local in-addr.arpa {{
                kubeconfig {} check
                ttl 30
            }}
            cache 30
        }}",
        scratch("kubeconfig").display()
    );
    let path = scratch("Corefile");
    fs::write(&path, config)?;
    plane.spawn("coredns", &format!("-conf={}", path.display()))
}

pub(super) const ZONE: &str = "zone-0";
/// The zeros keep kube-proxy from changing kernel settings. Masquerading lets pods reach Services without `br_netfilter`.
const KUBE_PROXY: &str = "--proxy-mode=nftables --masquerade-all --oom-score-adj=0 --conntrack-max-per-core=0 \
    --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0";
