//! Runs `remote verify`, `gc` and `restore` in any order next to the live topics, and checks their results at the end.

use super::context::{Context, RETAINED, choose};
use super::records;
use super::shell::Shell;
use crate::actors::list_offsets::LATEST;
use crate::coverage::Coverage;
use crate::link::{Link, Route};
use crate::shell::Output;
use crate::tiering::BUCKET;

pub(super) async fn run_any(shell: &mut Shell<'_>) {
    let line = choose(
        &shell.random,
        &["verify", VERIFY, GC, GC_OF_LIVE_TOPIC, RESTORE, RESTORE],
    );
    run(shell, line).await;
}

/// Completes the restore and compares its result with the source. Call it after the faults have stopped.
pub(super) async fn check_restore(shell: &mut Shell<'_>, link: &mut Link) -> Option<()> {
    let context = shell.context;
    if !object_keys(context, ".rsm-manifest").is_empty() {
        context
            .require("restore", async || run(shell, RESTORE).await.to_result())
            .await?;
        context
            .require("restore", async || compare_restored(context, link).await)
            .await?;
        context.world.counters.hit(Coverage::RestoreChecked);
    }
    context
        .require("verdicts", async || run(shell, GC).await.to_result())
        .await
}

/// Checks that `verify` accepts the intact bucket and rejects one without a topic's records. The damage ends the run.
pub(super) async fn check_verify(shell: &mut Shell<'_>) -> Option<()> {
    let context = shell.context;
    context
        .require("verdicts", async || run(shell, VERIFY).await.to_result())
        .await?;
    let segments = object_keys(context, ".log");
    // Each partition may have one upload in progress, which `verify` rightly ignores.
    if segments.len() > context.partitions.len() {
        segments.iter().for_each(|key| context.bucket.set_object(key, None));
        let output = run(shell, "verify").await;
        if output.is_success() {
            shell.report(&output, &format!("the bucket has lost the segments of {RETAINED}"));
        }
        context.world.counters.hit(Coverage::VerifyChecked);
    }
    Some(())
}

/// Returns the keys of the objects of [`RETAINED`] that end with `suffix`.
fn object_keys(context: &Context, suffix: &str) -> Vec<String> {
    let mut keys = context.bucket.keys();
    keys.retain(|key| key.starts_with(RETAINED) && key.ends_with(suffix));
    keys
}

async fn run(shell: &mut Shell<'_>, line: &str) -> Output {
    let id = shell.context.topic_id(RETAINED).expect("the topic is never deleted");
    let line = line.replace("{id}", &id.to_string()).replace("{name}", RESTORED);
    shell.run(&format!("remote {line} --url s3://{BUCKET}")).await
}

/// Checks that each restored partition is a prefix of its source, and that not all of them are empty.
async fn compare_restored(context: &Context, link: &mut Link) -> Result<(), String> {
    let newest = context.timeline.newest();
    let partitions = newest
        .image
        .topics
        .get_by_name(RESTORED)
        .map_or(0, |topic| topic.partitions.len());
    let mut records_count = 0;
    for index in 0..partitions as i32 {
        let end = records::list_offset(context, link, (RESTORED, index), LATEST).await?;
        let mut contents = Vec::new();
        for topic in [RESTORED, RETAINED] {
            let leader = Route::Leader(context.topic_id(topic)?, index);
            contents.push(records::read(context, link, leader, (topic, index), end).await?);
        }
        if contents[0] != contents[1] {
            return Err(format!(
                "{RESTORED}-{index} and its source have these keys and offsets: {contents:?}"
            ));
        }
        records_count += contents[0].len();
    }
    (records_count > 0).then_some(()).ok_or(format!("{RESTORED} is empty"))
}

const RESTORED: &str = "operator-restored";
const VERIFY: &str = "verify --deep";
const GC: &str = "gc --execute --min-age-hours 0";
const GC_OF_LIVE_TOPIC: &str = "gc --execute --min-age-hours 0 --topic-id {id}";
/// Without the count, a restore that is killed before both partitions have uploads asks its operator to add the second.
const RESTORE: &str = "restore --topic-id {id} --rename {name} --partitions 2 --execute";
