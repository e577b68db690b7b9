//! Runs the runbooks of `docs/operating/mirroring.md` between two nodes.

use super::operator::Operator;

pub(super) const DOCUMENT: &str = "docs/operating/mirroring.md";
pub(super) const REFERENCE: &str = "docs/reference/mirroring.md";

#[test]
fn the_mirroring_runbooks_migrate_and_fail_over() {
    let mut operator = Operator::new(DOCUMENT, &[("SOURCE", "localhost:9094")]);
    operator.follow("Trying it out");
    let migration = operator.steps("Migration runbook");
    let (deletion, first_wave) = migration.split_last().unwrap();
    for step in first_wave {
        operator.run_step(step);
    }
    operator.document = REFERENCE;
    operator.follow("Changing a mirror");
    operator.follow("Cancelling a promotion");
    operator.run("klamm mirror pause main --bootstrap-server $BROKERS");
    operator.run("seq 5 | klamm console-producer --bootstrap-server $SOURCE --topic payments");
    operator.run(r#"echo '{"version":1,"partitions":[{"topic":"payments","partition":0,"offset":-1}]}' > purge.json"#);
    operator.run("klamm delete-records --bootstrap-server $SOURCE --offset-json-file purge.json");
    operator.run("klamm mirror resume main --bootstrap-server $BROKERS");
    operator.follow("Gaps");
    operator.run("klamm mirror status main --bootstrap-server $BROKERS --wait");
    operator.stop_node();
    operator.document = DOCUMENT;
    operator.follow("Disaster recovery runbook");
    operator.run_step(deletion);
}
