//! Runs this program again in its own network, mount and host name namespaces.
//!
//! The sandbox has no link to the host's network, and its only name server belongs to the test.

use std::fs;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::program::Program;
use crate::replication::namespaces::{TEST, address};

/// A command line prefix that kills the program when the thread that started it exits.
pub(super) const EXIT_WITH_PARENT: [&str; 2] = ["setpriv", "--pdeathsig=KILL"];

/// Runs this program with `arguments` in new namespaces. The new process must call [`prepare`] first.
pub(super) fn run(arguments: &[String]) -> Result<()> {
    ensure!(
        rustix::process::getuid().is_root(),
        "loop devices need root privileges; run this case as root"
    );
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--uts"]).args(EXIT_WITH_PARENT);
    let status = command.arg(std::env::current_exe()?).args(arguments).status();
    let status = status.context("cannot start unshare")?;
    ensure!(status.success(), "failed with the error above ({status})");
    Ok(())
}

/// Replaces the resolver's configuration. Fails without any change if the process shares a namespace with its parent.
pub(super) fn prepare(directory: &Path) -> Result<()> {
    for kind in ["net", "mnt", "uts"] {
        let own = fs::read_link(format!("/proc/self/ns/{kind}"))?;
        let parent = fs::read_link(format!("/proc/{}/ns/{kind}", parent_id()))?;
        ensure!(
            own != parent,
            "an experiment needs its own {kind} namespace; run it through its case"
        );
    }
    // Detach the mounts from the host, and then share them with the nodes' mount namespaces. Otherwise a running node would
    // keep another node's disk mounted during a power loss.
    mount(&["--make-rprivate", "/"])?;
    mount(&["--make-rshared", "/"])?;
    Program::new("hostname", &["localhost"]).run_checked()?;
    let resolver = format!("nameserver {}\noptions timeout:7\n", address(TEST));
    for (name, text) in [
        ("resolv.conf", resolver.as_str()),
        ("hosts", "127.0.0.1 localhost\n"),
        ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n"),
    ] {
        let path = directory.join(name);
        fs::write(&path, text)?;
        mount(&["--bind", &path.display().to_string(), &format!("/etc/{name}")])?;
    }
    // The C library would send lookups to the host's caching daemon through a socket in this directory.
    if Path::new("/var/run/nscd").is_dir() {
        mount(&["-t", "tmpfs", "tmpfs", "/var/run/nscd"])?;
    }
    Ok(())
}

fn mount(arguments: &[&str]) -> Result<()> {
    Program::new("mount", arguments).run_checked().map(drop)
}
