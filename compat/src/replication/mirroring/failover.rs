//! Fails over thousands of topics while the source is silent, and interrupts the command.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use klamm_builders::{batches, requests};
use klamm_types::Timestamp;

use super::{run_mirror, start_destination, start_source};
use crate::case::CaseContext;
use crate::external_tools::klamm;
use crate::node::Implementation::Klamm;

pub(super) fn check(context: &CaseContext<'_>) -> Result<()> {
    let directory = context.directory.join("failover");
    let source = start_source(&directory, Klamm)?;
    let destination = start_destination(&directory)?;
    let topics_count = context.short_or_full(50, 5000);
    for number in 0..topics_count {
        source.create_topic(&format!("topic-{number}"), &[[1, 2, 3]])?;
    }
    run_mirror(
        &destination,
        &format!("create main --source {}", source.bootstrap().join(",")),
    )?;
    run_mirror(&destination, "status main --wait")?;
    for broker in source.brokers() {
        broker.freeze()?;
    }
    for timeout_ms in [100, 400, 1600] {
        let command = klamm::tool(&destination.bootstrap().join(","), "mirror failover main");
        // The timeout kills the command.
        let _ = command.timeout(Duration::from_millis(timeout_ms)).run();
    }
    run_mirror(&destination, "failover main")?;

    let mut partitions = destination.partitions()?;
    partitions.retain(|partition| partition.topic.starts_with("topic-"));
    ensure!(
        partitions.len() == topics_count,
        "{} topics were copied",
        partitions.len()
    );
    for partition in partitions {
        let leader = destination
            .brokers()
            .find(|broker| i64::from(broker.id) == partition.leader);
        let mut connection = leader.context("a topic has no leader")?.connect()?;
        let request = requests::produce(
            partition.topic.as_str(),
            0,
            batches::keyless(Timestamp(1), b"value"),
            1,
            20_000,
        );
        let response = connection.call(9, &request)?;
        ensure!(
            response.responses[0].partition_responses[0].error_code == 0,
            "Produce: {response:?}"
        );
    }
    Ok(())
}
