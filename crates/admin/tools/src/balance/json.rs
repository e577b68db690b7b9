//! Converts plans and the status to the JSON of `--json`.

use klamm_balancer::{OngoingMove, Report, Settings};
use klamm_planner::{BlockedPartition, BrokerLoad, BrokerSummary, DirectorySummary, Move, Plan, ReplicaCopy};
use serde_json::{Value, json};

pub(super) fn plan(plan: &Plan, throttle: u64) -> Value {
    json!({
        "bytes": plan.bytes(),
        "estimatedSeconds": plan.duration_at(throttle).as_secs(),
        "brokers": Value::from_iter(plan.brokers.iter().map(broker)),
        "moves": Value::from_iter(plan.moves.iter().map(planned_move)),
        "blocked": Value::from_iter(plan.blocked.iter().map(blocked)),
        "notes": Value::from_iter(plan.notes.iter().map(ToString::to_string)),
    })
}

pub(super) fn status(report: &Report, settings: &Settings) -> Value {
    let leaving = report
        .journal
        .leaving()
        .map(|(broker, path)| json!({"broker": broker, "logDir": path}));
    json!({
        "state": report.state(),
        "mode": settings.mode.name(),
        "runBy": report.run.map(|run| run.holder.name()),
        "pause": report.pause.as_ref().map(ToString::to_string),
        "suspendedSeconds": report.suspension.map(|left| left.as_secs()),
        "decommissioning": Value::from_iter(leaving),
        "maintenance": Value::from_iter(report.journal.in_maintenance()),
        "remainingBytes": report.total_remaining_bytes(),
        "plannedMoves": report.plan.moves.len(),
        "moves": Value::from_iter(report.moves.iter().map(ongoing_move)),
        "blocked": Value::from_iter(report.blocked.iter().map(blocked)),
        "notes": Value::from_iter(report.plan.notes.iter().map(ToString::to_string)),
    })
}

fn broker(broker: &BrokerSummary) -> Value {
    let load = |load: &BrokerLoad| json!({"replicas": load.replicas, "leaders": load.leaders, "bytes": load.bytes, "bytesPerSecond": load.traffic});
    let directory = |directory: &DirectorySummary| {
        json!({
            "path": directory.path,
            "totalBytes": directory.before.map(|space| space.total),
            "usedBytesBefore": directory.before.map(|space| space.used),
            "usedBytesAfter": directory.after.map(|space| space.used),
        })
    };
    json!({
        "id": broker.id,
        "rack": broker.rack,
        "state": broker.state,
        "before": load(&broker.before),
        "after": load(&broker.after),
        "logDirs": Value::from_iter(broker.directories.iter().map(directory)),
    })
}

fn planned_move(planned: &Move) -> Value {
    let copy = |copy: &ReplicaCopy| json!({"fromBroker": copy.source, "toBroker": copy.target, "logDir": copy.directory, "bytes": copy.bytes});
    json!({
        "topic": planned.partition.topic.as_str(),
        "partition": planned.partition.partition.0,
        "currentReplicas": planned.from,
        "replicas": planned.to,
        "copies": Value::from_iter(planned.copies.iter().map(copy)),
        "reason": planned.reason.name(),
    })
}

fn ongoing_move(ongoing: &OngoingMove) -> Value {
    json!({
        "topic": ongoing.partition.topic.as_str(),
        "partition": ongoing.partition.partition.0,
        "move": ongoing.description,
        "isOwn": ongoing.is_own,
        "bytes": ongoing.total_bytes,
        "remainingBytes": ongoing.remaining_bytes,
        "problem": ongoing.obstacle.as_ref().map(ToString::to_string),
    })
}

fn blocked(blocked: &BlockedPartition) -> Value {
    json!({
        "topic": blocked.partition.topic.as_str(),
        "partition": blocked.partition.partition.0,
        "reason": blocked.reason.name(),
        "problem": blocked.obstacle.to_string(),
    })
}
