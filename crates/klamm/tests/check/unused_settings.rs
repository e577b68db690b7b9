//! Tests the warnings about settings that have no effect after a swap or a rollback.

use std::fs;

use super::{TestNode, report};
use crate::assertions::AssertText;
use crate::schema_registry::registry_node::RegistryNode;

#[test]
fn the_log4j_appenders_that_receive_no_lines_are_named() {
    const YAML: &str = "Configuration: {Loggers: {Root: {level: INFO}}, Appenders: {Console: {name: out}, RollingFile: [\
        {name: a, fileName: '${sys:kafka.logs.dir}/server.log'}, {name: b, fileName: /logs/site.log}], Syslog: {name: siem}}}";
    const PROPERTIES: &str = "rootLogger.level=INFO\nappender.out.type=Console\nappender.b.type=File\n\
        appender.b.fileName=${sys:kafka.logs.dir}/site.log\nappender.b.layout.type=PatternLayout\nappender.c.type=Syslog\n\
        appender.c.name=siem";
    const LOG4J_1: &str = "log4j.rootLogger=INFO\nlog4j.appender.out=org.apache.log4j.ConsoleAppender\n\
        log4j.appender.b=org.apache.log4j.FileAppender\nlog4j.appender.b.File=${kafka.logs.dir}/site.log\n\
        log4j.appender.siem=org.apache.log4j.net.SyslogAppender";
    let node = TestNode::formatted();
    for (name, text) in [
        ("a.yaml", YAML),
        ("b.properties", PROPERTIES),
        ("c.properties", LOG4J_1),
    ] {
        fs::write(node.path(name), text).unwrap();
        let option = format!("-Dlog4j2.configurationFile={}", node.path(name).display());
        report(
            node.check().env("KAFKA_LOG4J_OPTS", option).env("LOG_DIR", "/logs"),
            &[],
        )
        .assert_contains("no lines: /logs/site.log, siem; collect the log from standard output or /logs/server.log");
    }
}

#[test]
fn the_rollback_check_prints_the_commands_that_remove_klamm_configs() {
    let node = RegistryNode::start("");
    node.run(
        "configs --alter --broker-defaults --add-config klamm.balancer.mode=advise,klamm.balancer.moves.per.broker=2",
    );
    node.run("configs --alter --broker 1 --add-config klamm.balancer.tolerance.percent=20");
    node.run("topics --create --topic t --config klamm.schema.payload.validation=false");
    let check = || {
        let output = node
            .node()
            .tool("check --rollback-to 3.9.1")
            .arg(&node.node().config)
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let text = check();
    text.assert_contains("the broker defaults: klamm.balancer.mode, klamm.balancer.moves.per.broker. That release's");
    let commands = Vec::from_iter(
        text.lines()
            .filter_map(|line| line.split_once("klamm configs --bootstrap-server HOST:PORT ")),
    );
    assert_eq!(commands.len(), 3, "{text}");
    for (_, arguments) in commands {
        node.run(&format!("configs {arguments}"));
    }
    klamm_testkit::wait_until(|| !check().contains("--delete-config"));
}
