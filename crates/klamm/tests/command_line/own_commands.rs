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
            assert!(output.status.success(), "{command}");
            let help = String::from_utf8(output.stdout).unwrap();
            help.assert_contains(&format!("\n\nUsage: klamm {command} [OPTIONS]"));
            help.assert_contains("\nCluster:\n");
            help.assert_contains("-b, --bootstrap-server <HOST:PORT,...>");
        }
        let line = format!("{command} --bogus");
        shell.check_failure(&line, "error: unexpected argument '--bogus' found");
        shell.check_failure(&line, &format!("\n\nUsage: klamm {command} "));
        shell.check_failure(&line, "\n\nFor more information, try '--help'.");
    }
    shell.run("mirror pause --help").assert_lacks("--accept-gaps");
    shell.run("acls explain --help").assert_lacks("--json");
    shell
        .run("brokers maintenance -h")
        .assert_contains("with 2 after --timeout");
    shell.check_failure("mirror", "\nCommands:\n  create ");
}

/// Exit code 0 means "safe to stop" or "done" to a script, and 2 means "try again".
#[test]
fn an_invalid_command_line_exits_with_1_before_connecting() {
    let shell = Shell::new();
    let port = reserve_port_pair();
    shell.write("client.properties", &format!("bootstrap.servers=127.0.0.1:{port}"));
    let check = |line: &str, expected: &str| {
        shell.check_failure(&format!("{line} --command-config client.properties"), expected)
    };
    let missing = |option: &str| format!("were not provided:\n  {option}");
    check("status --safe-to-stop", "a value is required for '--safe-to-stop");
    check("status --safe-to-stop -h", "a value is required for '--safe-to-stop");
    check("status --safe-to-stop=", "invalid value ''");
    check("status --safe-to-stop 1 2", "unexpected argument '2'");
    check(
        "status --safe-to-stop 1 --safe-to-stop 2",
        "cannot be used multiple times",
    );
    check("status --safe-to-sotp 1", "a similar argument exists: '--safe-to-stop'");
    check("status -safe-to-stop 1", "unexpected argument '-s'");
    check("status --safe-to-stop 1 -h broker", "the command did not run");
    check("status --safe-to-stop 1 -healthy", "the command did not run");
    check("-h broker status --safe-to-stop 1", "");
    check("status --safe-to-stop 1 --version", "unexpected argument '--version'");
    check("status --accept-downtime", &missing("--safe-to-stop"));
    for option in ["--safe-to-stop 1", "--wait-healthy", "--timeout 5", "--accept-downtime"] {
        check(&format!("status --in-sync 1 {option}"), "cannot be used with");
    }
    check(
        "balance plan --reassignment-json-file f --broker 1",
        "cannot be used with",
    );
    check("brokers decommission 1 --cancel --dry-run", "cannot be used with");
    check(
        "brokers decommission 1 --wait-for-stop --log-dir /a",
        "cannot be used with",
    );
    check("mirror promote", &missing("<NAME>"));
    check(
        "mirror promote m --cancel --dry-run",
        "'--cancel' cannot be used with '--dry-run'",
    );
    check(
        "mirror promote m --compare some",
        "[possible values: all, compacted, none]",
    );
    check("mirror promote m --undo-revocations app", "such as 'User:app'");
    check("mirror pause m --topics (", "invalid value '(' for '--topics");
    check("mirror delete m --topics t", "unexpected argument '--topics'");
    check("mirror status m --max-lag 5", &missing("--wait"));
    check("mirror status --topics t", &missing("<NAME>"));
    check("mirror create m", &missing("<--source "));
    check("mirror update m --acls --no-acls", "cannot be used with");
    check(
        &format!("export --only schemas --schema-registry-url http://127.0.0.1:{port} --profile p"),
        "--profile cannot be combined",
    );
    check("acl explain --topic t", &missing("--principal"));
    let explain = "explain --principal User:a --operation Read";
    check(&format!("acl {explain} --topic t --cluster"), "cannot be used with");
    check(&format!("acl {explain} --cluster"), "supports only the operations");
    check(&format!("acl --json {explain} --topic t"), "Omit --json");
    check(&format!("acl {explain} --topic t --json"), "Omit --json");
    let both = format!("acl -b 127.0.0.1:{port} {explain} --topic t --bootstrap-controller 127.0.0.1:{port}");
    check(&both, "cannot be used with");
    check("balance -X user=a status -X client.id=b", "'user' is a setting of rpk");
    check(
        "brokers --profile a maintenance 1 --profile b",
        "cannot be used multiple times",
    );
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
