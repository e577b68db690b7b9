//! Tests that Klamm's own commands share their style of help and errors, and their behavior without a broker.

use std::time::Duration;

use klamm_testkit::{PipedNode, Process, WAIT_TIMEOUT};

use super::shell::Shell;
use crate::assertions::AssertText;
use crate::process::reserve_port_pair;

#[test]
fn every_own_command_has_the_help_and_the_errors_of_the_verbs() {
    let shell = Shell::new();
    for command in [
        "topic list",
        "status",
        "lag",
        "balance",
        "brokers maintenance",
        "mirror promote",
        "export",
        "import",
        "acl explain",
    ] {
        for option in ["--help", "-h"] {
            let output = shell.pipe("", &format!("{command} {option}"));
            assert_eq!(output.status.success(), command != "acl explain", "{command}");
            let help = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            help.assert_contains(&format!("\n\nUsage: klamm {command} [OPTIONS]"));
            help.assert_contains("\nCluster:\n");
            help.assert_contains("-b, --bootstrap-server <HOST:PORT,...>");
        }
        let line = format!("{command} --bogus");
        shell.check_failure(&line, "error: unexpected argument '--bogus' found");
        shell.check_failure(&line, &format!("\n\nUsage: klamm {command} [OPTIONS]"));
        shell.check_failure(&line, "\n\nFor more information, try '--help'.");
    }
    shell.run("mirror pause --help").assert_lacks("--accept-gaps");
    for (line, expected) in [
        ("mirror", "\nCommands:\n  create "),
        ("status --jsno", "tip: a similar argument exists: '--json'"),
        (
            "status -wait-healthy -timeout",
            "error: a value is required for '--timeout'",
        ),
        (
            "mirror promote m --cancel --dry-run",
            "'--cancel' cannot be used with '--dry-run'",
        ),
        ("acl explain --topic t", "error: the required argument '--principal'"),
    ] {
        shell.check_failure(line, expected);
    }
}

#[test]
fn own_commands_do_not_retry_an_address_without_a_listener() {
    let shell = Shell::new();
    let port = reserve_port_pair();
    for (command, code) in [
        ("topic list", 1),
        ("produce t", 1),
        ("status", 1),
        ("lag", 1),
        ("balance status", 1),
        ("export -", 1),
        ("mirror status", 2),
        ("acl explain --principal User:a --operation Read --topic t", 1),
    ] {
        let output = shell.pipe("", &format!("{command} -b 127.0.0.1:{port},127.0.0.1:{}", port + 1));
        let error = String::from_utf8_lossy(&output.stderr);
        error.assert_contains("no broker listens there");
        error.assert_contains("`klamm dev`");
        assert_eq!(output.status.code(), Some(code), "{command}");
    }
}

#[test]
fn waiting_options_and_running_commands_outlast_a_missing_broker() {
    let shell = Shell::new();
    let port = reserve_port_pair();
    let spawn = |line: &str| Process::spawn(&mut shell.command(&format!("{line} -b 127.0.0.1:{port}"))).unwrap();
    let check_waiting = |command: &mut Process| assert_eq!(command.wait_timeout(Duration::from_secs(2)).unwrap(), None);
    let check_success = |command: &mut Process| assert!(command.wait_timeout(WAIT_TIMEOUT).unwrap().unwrap().success());
    let start = || PipedNode::start(&mut shell.dev_command("node", port, ""));
    let mut waiting = [
        "status --wait-healthy",
        "topic create t -X default.api.timeout.ms=120000",
    ]
    .map(spawn);
    waiting.iter_mut().for_each(check_waiting);
    let node = start();
    waiting.iter_mut().for_each(check_success);

    let produce = || {
        assert!(
            shell
                .pipe("a", &format!("produce t -b 127.0.0.1:{port}"))
                .status
                .success()
        )
    };
    shell.run(&format!("topic create u -b 127.0.0.1:{port}"));
    produce();
    let mut copy = spawn("copy t u --follow -n 2");
    shell.run(&format!("consume u -n 1 -b 127.0.0.1:{port}"));
    drop(node);
    check_waiting(&mut copy);
    let _node = start();
    produce();
    check_success(&mut copy);
}
