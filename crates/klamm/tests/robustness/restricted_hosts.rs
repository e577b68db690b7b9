//! Tests a node on a host without `sendfile`, and under cgroup limits. The limits are files in a private mount namespace.

use std::path::Path;
use std::process::Command;

use klamm_io::platform::IS_PORTABLE;
use klamm_testkit::{PipedNode, output, skip_fault};
use rustix::io::Errno;

use crate::assertions::AssertText;
use crate::process::{remove_kafka_variables, reserve_port_pair, run_with_input, success_output, tool_command};

/// Starts `klamm dev` through a command that executes its remaining arguments. Returns the node and its address.
fn start(wrapper: &mut Command, dir: &Path) -> (PipedNode, String) {
    let address = format!("127.0.0.1:{}", reserve_port_pair());
    remove_kafka_variables(wrapper);
    wrapper.arg(env!("CARGO_BIN_EXE_klamm")).env_remove("KLAMM_CPU_COUNT");
    wrapper.args(["dev", "--log-to-stdout", "--listen", &address, "--data-dir"]);
    (PipedNode::start(wrapper.arg(dir.join("data"))), address)
}

#[test]
fn large_records_are_copied_if_sendfile_fails() {
    let dir = tempfile::tempdir().unwrap();
    let wrapper = dir.path().join("deny_sendfile");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/robustness/deny_sendfile.c");
    output(Command::new("cc").arg(source).arg("-o").arg(&wrapper));
    let lines = (0..3).map(|line| String::from_iter((0..60_000).map(|index| format!("{line}{index},"))) + "\n");
    let records = String::from_iter(lines);
    for errno in [Errno::INVAL, Errno::NOSYS] {
        let dir = tempfile::tempdir().unwrap();
        let (node, address) = start(Command::new(&wrapper).arg(errno.raw_os_error().to_string()), dir.path());
        output(&mut tool_command(
            &address,
            "topics --create --topic large --partitions 1",
        ));
        success_output(&run_with_input(
            &mut tool_command(&address, "console-producer --topic large"),
            &records,
        ));
        let consume = "console-consumer --topic large --partition 0 --offset 0 --max-messages 3 --timeout-ms 20000";
        let consumed = output(&mut tool_command(&address, consume));
        assert!(consumed == records, "{errno}: read {} bytes", consumed.len());
        assert_eq!(
            node.stop_cleanly().matches("sendfile failed").count(),
            usize::from(!IS_PORTABLE)
        );
    }
}

#[test]
fn a_cpu_quota_is_rounded_up_and_memory_high_is_a_limit() {
    const SCRIPT: &str = r#"mount -t tmpfs tmpfs /sys/fs/cgroup && mkdir /sys/fs/cgroup/cpu /sys/fs/cgroup/memory &&
        (cd /sys/fs/cgroup && echo 190000 100000 >cpu.max && echo 190000 >cpu/cpu.cfs_quota_us &&
         echo 100000 >cpu/cpu.cfs_period_us && echo 536870912 | tee memory.high >memory/memory.high) && exec "$@""#;
    if IS_PORTABLE {
        return;
    }
    let limited = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh"]);
        command
    };
    let Some(nproc) = limited()
        .arg("nproc")
        .output()
        .ok()
        .filter(|probe| probe.status.success())
    else {
        return skip_fault("the test of cgroup limits, because this host has no user namespaces").unwrap();
    };
    let cores: usize = String::from_utf8_lossy(&nproc.stdout).trim().parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (node, _) = start(&mut limited(), dir.path());
    node.startup_log.assert_contains(&format!("cores={} ", cores.min(2)));
    node.startup_log.assert_contains("bytes=536870912");
}
