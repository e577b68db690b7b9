//! Runs the runbooks of `docs/operating/disaster-recovery.md` on one node, with a directory as the bucket. The compatibility case
//! `runbooks` runs them on a cluster with an S3 server, and kills each command.

use super::operator::Operator;
use crate::console::eventually;

/// The document whose commands only work after a loss.
pub(super) const DOCUMENT: &str = "docs/operating/disaster-recovery.md";
/// The document whose commands need several nodes, so that only the compatibility case runs them.
pub(super) const QUORUM_DOCUMENT: &str = "docs/operating/quorum-recovery.md";
/// The document that has the cleanup after a lost cluster.
pub(super) const REFERENCE: &str = "docs/reference/remote.md";

#[test]
fn the_runbook_for_a_lost_disk_restores_the_uploaded_records() {
    let mut operator = prepare_cluster();
    operator.stop_node();
    operator.run("rm -r data && mkdir data");
    for step in operator.steps("Lost disk") {
        if operator.run_step(&step).contains("The cluster is healthy.") {
            // Producers continue, so the empty partition uploads a second lineage.
            upload_records(&mut operator, 20);
        }
    }
    check_records(&mut operator, "orders-restored");
}

#[test]
fn the_runbook_for_a_lost_cluster_restores_the_uploaded_records() {
    let mut operator = prepare_cluster();
    let old_id = operator.run("ls bucket | sed -n 's/^orders-//p'");
    operator.set("OLD_ID", old_id.trim());
    operator.stop_node();
    operator.run("rm -r data metadata && touch -t 202001010000 bucket/orders-*/*/*");
    operator.start_cluster();
    operator.follow("Lost cluster");
    operator.run("ls bucket/orders-$OLD_ID/*/*");
    operator.document = REFERENCE;
    operator.follow("Deleting the objects of a destroyed cluster");
    operator.run("! ls bucket/orders-$OLD_ID/*/*");
    check_records(&mut operator, "orders");
}

fn prepare_cluster() -> Operator {
    let mut operator = Operator::new(DOCUMENT, &VARIABLES);
    let root = operator.sandbox.path("").display().to_string();
    operator.configure(&format!(
        "log.dirs={root}data\nmetadata.log.dir={root}metadata\nklamm.remote.storage.url=file://{root}bucket\n\
         remote.log.manager.task.interval.ms=200\nlog.retention.check.interval.ms=200\nlog.initial.task.delay.ms=0\n\
         rlmm.config.remote.log.metadata.topic.num.partitions=1\noffsets.topic.num.partitions=1\n\
         broker.session.timeout.ms=3000\nbroker.heartbeat.interval.ms=500"
    ));
    operator.run("mkdir bucket");
    operator.start_cluster();
    operator.run("klamm topics --bootstrap-server $BROKERS --create --topic payments");
    operator.run(
        "klamm topics --bootstrap-server $BROKERS --create --topic orders --config remote.storage.enable=true \
         --config local.retention.ms=1 --config retention.ms=604800000",
    );
    upload_records(&mut operator, 100);
    operator.run("klamm consumer-groups --bootstrap-server $BROKERS --group billing --topic orders --reset-offsets --to-offset 60 --execute");
    operator.follow("Preparation");
    operator
}

fn upload_records(operator: &mut Operator, count: usize) {
    operator.run(&format!(
        "seq {count} | klamm console-producer --bootstrap-server $BROKERS --topic orders"
    ));
    eventually("the records are remote", || {
        let local_start = operator.run("klamm get-offsets --bootstrap-server $BROKERS --topic orders --time -4");
        (local_start.trim() == format!("orders:0:{count}")).then_some(())
    });
}

fn check_records(operator: &mut Operator, topic: &str) {
    operator.run(&format!("klamm console-consumer --bootstrap-server $BROKERS --topic {topic} --partition 0 --offset 0 --max-messages 100 >read"));
    operator.run("seq 100 | diff - read");
}

const VARIABLES: [(&str, &str); 4] = [
    ("GROUP", "billing"),
    ("PARTITION", "0"),
    ("LINEAGE", "2"),
    ("REPLICAS", "1"),
];
