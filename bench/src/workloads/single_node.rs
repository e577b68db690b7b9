//! Measures steady loads on one node, which leaves a JVM enough CPU time to warm up even on a small machine.

use anyhow::{Context, Result};
use klamm_builders::requests;
use klamm_types::ErrorCode;

use super::{Bench, max_rate, steady};
use crate::implementation::Implementation;
use crate::journal::{Journal, Run};
use crate::node::{Node, SASL_USER};

/// The harness and the node itself use plaintext listeners. The load's user has only the permissions of its ACL.
const AUTHORIZER: [(&str, &str); 2] = [
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS"),
];
const ACL_COUNT: usize = 1000;
const CREATE_ACLS_VERSION: i16 = 3;
const TOPIC_RESOURCE: i8 = 2;
const ALL_OPERATIONS: i8 = 2;

pub(super) fn measure(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let plan = &bench.plan;
    let mut node = Node::format(implementation, "single-node", &[])?;
    node.start_with_topic("started", 1)?;
    let arguments = steady::format_arguments(plan, plan.steady_rate);
    if bench.is_selected("steady-single") {
        repeat(bench, journal, &node, "single-few", &arguments)?;
    }
    if bench.is_selected("fan-out") {
        repeat(
            bench,
            journal,
            &node,
            "fan-out",
            &steady::format_fan_out_arguments(plan),
        )?;
    }
    if bench.is_selected("max-rate") {
        warm_up(bench, journal, &node, "max-rate", &arguments)?;
        for _ in 0..plan.steady_runs {
            // Each step recreates the topic, because a whole search writes many gigabytes.
            let load = |arguments: &str| run_load(bench, &node, "max-rate", arguments);
            let run = max_rate::measure(plan, journal, implementation, load)?;
            journal.add(run);
        }
    }
    // This load is the last, so that its partitions do not slow down the others.
    if bench.is_selected("steady-single") {
        let arguments = format!("{arguments} -p {}", plan.single_node_partitions);
        repeat(bench, journal, &node, "single-many", &arguments)?;
    }
    node.kill()
}

/// Measures the steady load over TLS, with SASL and an authorizer.
pub(super) fn measure_secured(bench: &Bench, journal: &mut Journal, implementation: Implementation) -> Result<()> {
    let workload = "secured";
    let mut node = Node::format_with_sasl(implementation, workload, &AUTHORIZER)?;
    node.start_with_topic("started", 1)?;
    let topics = (1..ACL_COUNT).map(|number| format!("other-{number}"));
    let principal = format!("User:{SASL_USER}");
    let allow = |topic: String| requests::allow(TOPIC_RESOURCE, &topic, &principal, "*", ALL_OPERATIONS);
    let request = requests::create_acls(topics.chain([workload.to_owned()]).map(allow).collect());
    node.retry("create ACLs", |connection| {
        let response = connection.call(&request, CREATE_ACLS_VERSION)?;
        let codes = response.results.iter().map(|result| result.error_code);
        let worst = codes.max_by_key(|code| *code != 0);
        Ok(ErrorCode(worst.context("the CreateAcls response has no result")?))
    })?;
    let arguments = steady::format_arguments(&bench.plan, bench.plan.steady_rate);
    repeat(bench, journal, &node, workload, &arguments)?;
    node.kill()
}

fn repeat(bench: &Bench, journal: &mut Journal, node: &Node, workload: &'static str, arguments: &str) -> Result<()> {
    warm_up(bench, journal, node, workload, arguments)?;
    let label = format!("{} {workload}", node.implementation);
    bench.repeat_until_undisturbed(journal, &label, bench.plan.steady_runs, || {
        let run = run_load(bench, node, workload, &format!("{arguments} -keep"))?;
        Ok(vec![steady::check_delivery(run)?])
    })
}

/// Creates the workload's topic and its files, and lets the JVM compile the code that this load uses.
fn warm_up(bench: &Bench, journal: &Journal, node: &Node, workload: &'static str, arguments: &str) -> Result<()> {
    journal
        .progress
        .step(&format!("{} {workload}: warm up", node.implementation));
    let seconds = match node.implementation {
        Implementation::Kafka => bench.plan.jvm_warm_seconds,
        Implementation::Klamm => bench.plan.steady_seconds,
    };
    run_load(bench, node, workload, &format!("{arguments} -d {seconds}s")).map(|_| ())
}

/// Runs the load on a topic with the workload's name. If an option repeats, the load generator uses its last value.
fn run_load(bench: &Bench, node: &Node, workload: &'static str, arguments: &str) -> Result<Run> {
    let arguments: Vec<&str> = arguments.split(' ').chain(["-t", workload]).collect();
    bench.kload.run_with_errors(node, workload, &arguments)
}
