//! Runs the runbooks of `docs/operating/disk-failures.md` on three nodes, one of which has a faulty disk.
//!
//! A full disk needs user namespaces, and a slow or hung one needs seccomp notifications. On a host that denies them, those tests
//! are reported as skipped.

use klamm_testkit::{directory_id, skip_fault, wait_until};

use super::faulty_cluster::FaultyCluster;
use super::shell::RunningCommand;

pub(super) const DOCUMENT: &str = "docs/operating/disk-failures.md";
pub(super) const REFERENCE: &str = "docs/reference/disks.md";

#[test]
fn the_runbook_for_a_failed_disk_replaces_its_replicas_and_its_voter() {
    let mut cluster = FaultyCluster::format(DOCUMENT, 3);
    cluster.start_all("");
    cluster.create_topic("payments", "3:2");
    let old_id = directory_id(&cluster.operator.sandbox.path("metadata-3")).unwrap();
    cluster.operator.set("OLD_DIRECTORY_ID", &old_id);
    let [cause, list, elect, format, voters, replace, healthy] = cluster.steps("Disk failure");
    cluster.stop(2);
    cluster.operator.run("mv data-3 lost-data");
    cluster.operator.await_step(&cause);
    cluster.kill(3);
    cluster.operator.run("rm -rf data-3 metadata-3");
    cluster.start(2);
    cluster.operator.await_step(&list);
    cluster.operator.run_step(&elect);
    cluster.operator.run_step(&format);
    cluster.start(3);
    assert!(cluster.operator.await_step(&voters).contains(&old_id));
    await_problem(&mut cluster, "Voter 3 runs with a new metadata directory");
    cluster.operator.run_step(&replace);
    cluster.operator.run_step(&healthy);
    cluster.check_records("payments");
}

#[test]
fn the_runbooks_for_a_missing_or_unreadable_log_copy_it_again() {
    let mut cluster = FaultyCluster::format(DOCUMENT, 3);
    cluster.start_all("");
    let compare = "cmp data-1/orders-0/*0.log data-3/orders-0/*0.log";
    let [cause, healthy] = cluster.steps("A log is missing or shorter after a restart");
    cluster.stop(3);
    cluster.operator.run("rm -r data-3/orders-0");
    cluster.start(3);
    cluster.operator.await_step(&cause);
    cluster.operator.run_step(&healthy);
    cluster.operator.run(compare);

    cluster.operator.document = REFERENCE;
    let [cause, describe, remove, healthy] = cluster.steps("Replacing an offline replica");
    cluster.operator.set("DATA", "data-3");
    cluster.stop(3);
    cluster.operator.run(MAKE_UNREADABLE);
    cluster.start(3);
    cluster.operator.await_step(&cause);
    await_problem(
        &mut cluster,
        "Broker 3 is running, but has 1 partition offline: orders-0",
    );
    cluster.stop(3);
    cluster.operator.await_step(&describe);
    cluster.operator.run_step(&remove);
    cluster.start(3);
    cluster.operator.run_step(&healthy);
    cluster.operator.run(compare);
}

#[test]
fn the_runbook_for_a_full_disk_lets_a_producer_resume() {
    let mut cluster = FaultyCluster::format(DOCUMENT, 3);
    if !start_if_supported(&mut cluster, SMALL_DISK) {
        return;
    }
    let [cause, explain, balance] = cluster.steps("Disk full");
    let filler = "/proc/$PID_3/root$PWD/data-3/filler";
    cluster
        .operator
        .run(&format!("head -c 64M /dev/zero >{filler}  # exits with 1"));
    cluster.operator.await_step(&explain);
    let mut producer = start_producer(&cluster, 60);
    cluster.operator.await_step(&cause);
    cluster.operator.run_step(&balance);
    cluster.operator.run(&format!("rm {filler}"));
    producer.finish(DOCUMENT, "the producer");
    assert!(producer.output.contains("60 records sent"), "{}", producer.output);
}

#[test]
fn the_runbook_for_a_slow_disk_moves_its_leaders() {
    let Some(mut cluster) = start_with_injector() else {
        return;
    };
    let [metrics, maintenance, end] = cluster.steps("Slow disk");
    let producer = start_producer(&cluster, 10_000);
    cluster.operator.run("echo slow $PWD/data-3 >fault");
    wait_until(|| !cluster.operator.await_step(&metrics).contains("blocked_partitions 0"));
    cluster.operator.run_step(&maintenance);
    drop(producer);
    cluster.operator.run(": >fault");
    cluster.operator.run_step(&end);
}

#[test]
fn the_runbook_for_a_hung_disk_ends_with_a_healthy_cluster() {
    let Some(mut cluster) = start_with_injector() else {
        return;
    };
    let [cause, status, responds, healthy] = cluster.steps("Hung disk");
    cluster.operator.run("echo hung $PWD/data-3 >fault");
    cluster.operator.await_step(&cause);
    cluster.operator.await_step(&status);
    cluster.operator.run(": >fault");
    cluster.operator.await_step(&responds);
    cluster.operator.run_step(&healthy);
    cluster.check_records("orders");
}

/// Starts a cluster in which the file `fault` controls the disk of node 3.
fn await_problem(cluster: &mut FaultyCluster, expected: &str) {
    crate::console::eventually(expected, || {
        let status = cluster.operator.run("klamm status --bootstrap-server $BROKERS || true");
        status.contains(expected).then_some(())
    });
}

fn start_with_injector() -> Option<FaultyCluster> {
    let mut cluster = FaultyCluster::format(DOCUMENT, 3);
    if cfg!(target_os = "linux") {
        let source = super::root().join("compat/disk/faults.c");
        cluster
            .operator
            .run(&format!("touch fault && cc -o injector '{}'", source.display()));
    }
    start_if_supported(&mut cluster, "./injector fault").then_some(cluster)
}

fn start_if_supported(cluster: &mut FaultyCluster, wrapper: &str) -> bool {
    let printed = cluster
        .operator
        .run(&format!("{wrapper} echo works >probe 2>&1; cat probe"));
    let is_supported = printed.trim() == "works";
    if is_supported {
        cluster.start_all(wrapper);
    } else {
        let test = std::thread::current().name().unwrap_or(DOCUMENT).to_owned();
        skip_fault(&format!("{test}, because this host cannot inject its fault: {printed}")).unwrap();
    }
    is_supported
}

fn start_producer(cluster: &FaultyCluster, records: usize) -> RunningCommand {
    let line = format!(
        "klamm producer-perf-test --bootstrap-server $BROKERS --topic orders --record-size 1000 --throughput 20 \
         --command-property batch.size=1 --num-records {records}"
    );
    cluster.operator.sandbox.start(&line, &cluster.operator.variables)
}

/// Runs a program with a small file system of its own at `data-3`.
const SMALL_DISK: &str = "unshare --map-root-user --mount sh -c \
    'cp data-3/meta.properties . && mount -t tmpfs -o size=64m tmpfs data-3 && mv meta.properties data-3 && exec \"$@\"' sh";
/// Seals a segment, and corrupts both it and its transaction index, so that the broker cannot rebuild the index.
const MAKE_UNREADABLE: &str = "cd data-3/orders-0 && touch 00000000000000000001.log && \
    echo corrupt | tee 00000000000000000000.log 00000000000000000000.txnindex";
