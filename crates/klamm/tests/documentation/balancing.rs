//! Runs the runbooks of `docs/operating/balancing.md` on three brokers, one of which starts empty.

use std::fs;

use super::operator::Operator;

pub(super) const DOCUMENT: &str = "docs/operating/balancing.md";

#[test]
fn the_balancing_runbooks_fill_and_drain_a_broker() {
    let mut operator = Operator::new(DOCUMENT, &[("ID", "3")]);
    operator.configure("broker.heartbeat.interval.ms=200");
    operator.start_cluster();
    add_broker(&mut operator, 2, 9094);
    add_broker(&mut operator, 3, 9095);
    // The plans must not depend on how full the host's disk is.
    operator.run("klamm configs --bootstrap-server $BROKERS --alter --broker-defaults --add-config klamm.balancer.disk.limit.percent=100");
    operator.run(
        "klamm topics --bootstrap-server $BROKERS --create --topic orders --replica-assignment 1:2,2:1,1:2,2:1,1:2,2:1",
    );
    operator.run("klamm producer-perf-test --bootstrap-server $BROKERS --topic orders --num-records 600 --record-size 1000 --throughput -1");
    operator.follow("Balancing a cluster");
    operator.follow("Maintenance mode");
    for step in operator.steps("Draining a broker") {
        if operator.run_step(&step).contains("Stop it") {
            operator.stop_node();
        }
    }
    operator.follow("Interrupting and cancelling");
}

fn add_broker(operator: &mut Operator, id: u16, port: u16) {
    let properties = format!(
        "process.roles=broker\nnode.id={id}\nlisteners=PLAINTEXT://localhost:{port}\nlog.dirs=data-{id}\n\
         controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\nbroker.heartbeat.interval.ms=200\n"
    );
    let file = format!("{id}.properties");
    fs::write(operator.sandbox.path(&file), operator.sandbox.adapt(&properties)).unwrap();
    operator.run(&format!(
        "klamm storage format --cluster-id $CLUSTER_ID --config {file}"
    ));
    operator.run(&format!("klamm server {file}"));
}
