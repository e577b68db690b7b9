//! Tests Kafka Streams with `group.protocol=streams` (KIP-1071), using a word count on two instances. One instance is
//! killed, the other takes over, and the first rejoins. Other cases switch the broker's implementation under the
//! running application.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_protocol::messages::StreamsGroupDescribeRequest;
use klamm_protocol::messages::streams_group_describe_response::{DescribedGroup, Member};
use klamm_testkit::wait_while;

use crate::case::CaseContext;
use crate::external_tools::apache_kafka::is_newest;
use crate::external_tools::{self, JavaClient};
use crate::hostile;
use crate::node::{Implementation, Node, Properties};
use crate::program::Program;
use crate::scenario::{self, Scenario};

const TIMEOUT: Duration = Duration::from_secs(180);
/// The number of input lines per step.
const LINES: usize = 20;
/// Short timeouts, so that failed members are detected quickly.
const SETTINGS: [(&str, &str); 5] = [
    ("group.streams.min.session.timeout.ms", "6000"),
    ("group.streams.session.timeout.ms", "6000"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.streams.initial.rebalance.delay.ms", "500"),
];
const WARMUPS: [(&str, &str); 3] = [
    ("group.streams.num.warmup.replicas", "1"),
    ("group.streams.min.task.offset.interval.ms", "2000"),
    ("group.streams.task.offset.interval.ms", "2000"),
];
const PLUGIN: (&str, &str) = (
    "group.streams.topology.description.plugin.class",
    "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin",
);
/// The stateful subtopology of the word count.
const COUNT_SUBTOPOLOGY: &str = "1";

/// A word count application and the number of lines it has been sent.
struct WordCount<'a> {
    name: &'a str,
    guarantee: &'a str,
    directory: String,
    lines: usize,
}

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let mut node = start(context, context.implementation, &[])?;
    let guarantees = ["exactly_once_v2", "at_least_once"];
    for guarantee in guarantees.into_iter().take(if context.options.short { 1 } else { 2 }) {
        let name = guarantee.replace('_', "-");
        let mut word_count = WordCount::create(context, &node, &name, guarantee)?;
        word_count.fail_over_instances(&node).context(guarantee)?;
    }
    node.stop()
}

/// Switches the broker from Apache Kafka to Klamm and back while the application runs.
pub(crate) fn swapped(context: &CaseContext<'_>) -> Result<()> {
    let mut node = start(context, Implementation::Kafka, &[])?;
    let mut word_count = WordCount::create(context, &node, "swapped", "exactly_once_v2")?;
    let _instances = [word_count.start(&node, "first")?, word_count.start(&node, "second")?];
    word_count.send_and_verify(&node)?;
    for next in [context.implementation, Implementation::Kafka] {
        replace(&mut node, next)?;
        word_count
            .send_and_verify(&node)
            .with_context(|| format!("on {next}"))?;
    }
    node.stop()
}

/// Tests topology descriptions (KIP-1331): invalid requests, and the word count's description as both sets of tools print it.
pub(crate) fn descriptions(context: &CaseContext<'_>) -> Result<()> {
    let mut node = start(context, context.implementation, &[PLUGIN])?;
    let rows = hostile::topology_descriptions::rows(&node)?;
    hostile::run("hostile-topology-descriptions", &rows, &node, context.options.record)?;
    let word_count = WordCount::create(context, &node, "described", "at_least_once")?;
    let _instance = word_count.start(&node, "first")?;
    wait_for(&node, word_count.name, |group| group.topology_description.is_some())?;
    scenario::run("streams-descriptions", &node, context.options.record)?;
    Scenario::read("streams-descriptions")?.check_with_klamm_tools(&node)?;
    node.stop()
}

/// Checks that a second application instance is assigned stateful tasks after it has warmed them up. If the client cannot
/// report its task offsets, the instance must be assigned the tasks immediately.
pub(crate) fn warmups(context: &CaseContext<'_>) -> Result<()> {
    let mut node = start(context, context.implementation, &WARMUPS)?;
    for (name, has_state) in [("warmed", true), ("empty", false)] {
        let mut word_count = WordCount::create(context, &node, name, "exactly_once_v2")?;
        let _first = word_count.start(&node, "first")?;
        // Kafka Streams reports no end offset for an empty changelog.
        if has_state {
            word_count.send_and_verify(&node)?;
        }
        let _second = word_count.spawn(&node, "second")?;
        wait_until_balanced(&node, name).context(name)?;
        word_count.send_and_verify(&node)?;
    }
    node.stop()
}

/// Switches to Apache Kafka during a warm-up. Kafka has no warm-up tasks and moves the task immediately, and the
/// application must keep counting.
pub(crate) fn swapped_in_warmup(context: &CaseContext<'_>) -> Result<()> {
    // With the default task offset interval, the warm-up of an empty changelog lasts at least two minutes.
    let mut node = start(context, context.implementation, &WARMUPS[..1])?;
    let mut word_count = WordCount::create(context, &node, "warming", "exactly_once_v2")?;
    let _instances = [word_count.start(&node, "first")?, word_count.spawn(&node, "second")?];
    wait_for(&node, word_count.name, is_warming)?;
    let log = std::fs::read_to_string(node.log_path())?;
    ensure!(
        log.contains("until their warm-up tasks have caught up"),
        "the log does not explain why a task is not moved"
    );
    for next in [Implementation::Kafka, context.implementation] {
        replace(&mut node, next)?;
        wait_for(&node, word_count.name, is_balanced).with_context(|| format!("on {next}"))?;
        word_count
            .send_and_verify(&node)
            .with_context(|| format!("on {next}"))?;
    }
    node.stop()
}

fn replace(node: &mut Node, next: Implementation) -> Result<()> {
    node.stop()?;
    node.switch_implementation(next);
    node.start()
}

fn wait_until_balanced(node: &Node, group: &str) -> Result<()> {
    let mut has_warmed = false;
    wait_for(node, group, |group| {
        has_warmed |= is_warming(group);
        is_balanced(group)
    })?;
    ensure!(has_warmed == is_newest(), "warm-up tasks were assigned: {has_warmed}");
    Ok(())
}

fn is_warming(group: &DescribedGroup) -> bool {
    let mut members = group.members.iter();
    members.any(|member| !member.assignment.warmup_tasks.is_empty())
}

/// Returns whether the group is stable and both processes have stateful tasks.
fn is_balanced(group: &DescribedGroup) -> bool {
    let has_stateful_task = |member: &&Member| {
        let mut active = member.assignment.active_tasks.iter();
        active.any(|tasks| tasks.subtopology_id == COUNT_SUBTOPOLOGY)
    };
    let stateful_members = group.members.iter().filter(has_stateful_task);
    let processes: BTreeSet<_> = stateful_members.map(|member| &member.process_id).collect();
    processes.len() == 2 && !is_warming(group) && group.group_state == "Stable"
}

fn wait_for(node: &Node, group: &str, mut is_reached: impl FnMut(&DescribedGroup) -> bool) -> Result<()> {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![group.to_owned()],
        include_topology_description: true,
        ..Default::default()
    };
    let mut connection = node.connect()?;
    wait_while(TIMEOUT, Duration::from_millis(50), || {
        let groups = connection.call(1, &request)?.groups;
        Ok((!groups.iter().any(&mut is_reached)).then(|| format!("timed out waiting for the group: {groups:?}")))
    })
}

fn start(context: &CaseContext<'_>, implementation: Implementation, extra: &[(&str, &str)]) -> Result<Node> {
    let properties = Properties::default().with_all(&SETTINGS).with_all(extra);
    Node::create_with(implementation, context.directory, &properties)
}

impl<'a> WordCount<'a> {
    /// Creates the application's topics.
    fn create(context: &CaseContext<'_>, node: &Node, name: &'a str, guarantee: &'a str) -> Result<Self> {
        let word_count = Self {
            name,
            guarantee,
            directory: context.directory.join(name).display().to_string(),
            lines: 0,
        };
        word_count.run(&["create", &node.bootstrap(), name])?;
        Ok(word_count)
    }

    fn fail_over_instances(&mut self, node: &Node) -> Result<()> {
        let first = self.start(node, "first")?;
        self.send_and_verify(node).context("alone")?;
        let _second = self.start(node, "second")?;
        self.send_and_verify(node).context("together")?;
        // Dropping the instance kills it.
        drop(first);
        self.send_and_verify(node).context("without the first")?;
        let _first = self.start(node, "first")?;
        self.send_and_verify(node).context("with the first again")
    }

    /// Starts an instance and waits until it is running. It is killed on drop.
    fn start(&self, node: &Node, instance: &str) -> Result<JavaClient> {
        let mut client = self.spawn(node, instance)?;
        while client.next_line()? != "RUNNING" {}
        Ok(client)
    }

    fn spawn(&self, node: &Node, instance: &str) -> Result<JavaClient> {
        let directory = format!("{}/{instance}", self.directory);
        JavaClient::start(&[
            "WordCount",
            "run",
            &node.bootstrap(),
            self.name,
            self.guarantee,
            &directory,
        ])
    }

    /// Sends more lines to the application and waits until all are counted.
    fn send_and_verify(&mut self, node: &Node) -> Result<()> {
        self.lines += LINES;
        self.run(&["fill", &node.bootstrap(), self.name, &LINES.to_string()])?;
        let counted = self.run(&["check", &node.bootstrap(), self.name, &self.lines.to_string()])?;
        let must_be_once = self.guarantee == "exactly_once_v2";
        ensure!(!must_be_once || counted.trim_end().ends_with(", once"), "{counted}");
        Ok(())
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        let program = external_tools::commands().join("java-client");
        let program = Program::new(program, &["WordCount"]).arguments(arguments);
        Ok(program.timeout(TIMEOUT).run_checked()?.stdout)
    }
}
