//! Turns the check's namespaces into the machine of a Kubernetes node, and keeps that node from changing the real host.
//!
//! The network has no default route and no link to the host. The inherited mounts, including the cgroups, are read-only,
//! and only the log directory is written to disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{command, run_quietly, scratch};

/// Sets up the mounts and the network. `directory` becomes [`LOGS`].
pub(super) fn prepare(directory: &Path) -> Result<()> {
    // The file may be a link into /run, which is about to be hidden.
    let resolver = fs::canonicalize("/etc/resolv.conf").context("cannot find /etc/resolv.conf")?;
    let inherited = command::output("findmnt", &["--list", "--noheadings", "--output=TARGET"])?;
    mount("-t tmpfs -o mode=755 tmpfs /run")?;
    fs::create_dir_all(LOGS)?;
    command::capture(Command::new("mount").arg("--bind").arg(directory).arg(LOGS))?;
    // A mount point that another mount hides cannot be remounted, and cannot be written either.
    for target in inherited.lines().filter(|target| !["/proc", "/run"].contains(target)) {
        if run_quietly("mountpoint", [target]).is_ok() {
            run_quietly("mount", ["-o", "remount,bind,ro", target])?;
        }
    }
    // The kubelet and the CNI plug-ins have fixed paths in these directories.
    for target in ["/var/lib", "/var/log"] {
        mount(&format!("-t tmpfs -o mode=755 tmpfs {target}"))?;
    }
    protect_kernel_settings()?;
    create_network()?;
    if resolver.starts_with("/run") {
        fs::create_dir_all(resolver.parent().unwrap_or(&resolver))?;
        fs::write(&resolver, "")?;
    }
    let search = format!("nameserver {HOST_ADDRESS}\nsearch cluster.local\noptions ndots:5\n");
    shadow(&resolver, &search)?;
    shadow(Path::new("/etc/nsswitch.conf"), "hosts: files dns\n")?;
    run_quietly("hostname", [NODE_NAME])
}

/// The kubelet sets these global sysctls unless they already have its values.
fn protect_kernel_settings() -> Result<()> {
    for directory in ["fs", "kernel", "vm"] {
        mount(&format!("--bind -o ro /proc/sys/{directory} /proc/sys/{directory}"))?;
    }
    for (name, value) in [
        ("kernel/keys/root_maxbytes", "25000000"),
        ("kernel/keys/root_maxkeys", "1000000"),
        ("kernel/panic", "10"),
        ("kernel/panic_on_oops", "1"),
        ("vm/overcommit_memory", "1"),
        ("vm/panic_on_oom", "0"),
    ] {
        shadow(&Path::new("/proc/sys").join(name), value)?;
    }
    mount("--bind /dev/null /dev/kmsg")
}

fn create_network() -> Result<()> {
    // The inherited sysfs lists the interfaces of the host's network namespace.
    let sysfs = scratch("sys");
    fs::create_dir(&sysfs)?;
    mount(&format!("-t sysfs -o ro sysfs {}", sysfs.display()))?;
    mount(&format!("--bind {}/class/net /sys/class/net", sysfs.display()))?;
    for arguments in [
        "link set lo up".to_owned(),
        // Without its own address, a bridge takes that of a pod, and changes it when that pod is deleted.
        format!("link add {BRIDGE} address 02:00:00:00:00:01 up type bridge"),
        format!("address add {HOST_ADDRESS}/16 dev {BRIDGE}"),
        format!("route add {SERVICE_RANGE} dev {BRIDGE}"),
    ] {
        run_quietly("ip", arguments.split(' '))?;
    }
    fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    let routes = command::output("ip", &["route", "show", "table", "all", "default"])?;
    ensure!(routes.is_empty(), "the network namespace has a route out: {routes}");
    Ok(())
}

/// Hides a file behind a read-only one with the given content.
fn shadow(path: &Path, content: &str) -> Result<()> {
    let replacement = scratch(&path.to_string_lossy().replace('/', "-"));
    fs::write(&replacement, content)?;
    let mut mount = Command::new("mount");
    command::capture(mount.args(["--bind", "-o", "ro"]).arg(replacement).arg(path)).map(drop)
}

pub(super) fn mount(arguments: &str) -> Result<()> {
    run_quietly("mount", arguments.split(' '))
}

/// The only directory on disk that the check can write.
pub(super) const LOGS: &str = "/run/check/logs";
pub(super) const NODE_NAME: &str = "worker";
/// The address of the node, the API server and the DNS server, and the pods' gateway.
pub(super) const HOST_ADDRESS: &str = "10.244.0.1";
pub(super) const BRIDGE: &str = "cni0";
pub(super) const POD_RANGE: &str = "10.244.0.0/16";
pub(super) const SERVICE_RANGE: &str = "10.97.0.0/16";
