//! Runs the runbooks of `docs/operating/backup-and-restore.md` on one node.

use super::operator::Operator;

pub(super) const DOCUMENT: &str = "docs/operating/backup-and-restore.md";

#[test]
fn the_backup_runbooks_restore_a_deleted_topic() {
    let mut operator = Operator::new(DOCUMENT, &[("DATA", "data"), ("ARCHIVE", "data.tar")]);
    operator.configure("log.dirs=data");
    operator.start_cluster();
    operator.run("klamm topics --bootstrap-server $BROKERS --create --topic orders --partitions 3 --config retention.ms=86400000");
    operator.run("echo tea | klamm console-producer --bootstrap-server $BROKERS --topic orders");
    operator.stop_node();
    operator.follow("Offline backup of the log directories");
    operator.follow("Online backup with klamm export");
    operator.run("klamm topics --bootstrap-server $BROKERS --delete --topic orders");
    operator.follow("Restoring with klamm import");
    operator.stop_node();
    operator.run("rm -r data && mkdir data");
    operator.follow("Restoring an offline backup");
    operator.run("klamm get-offsets --bootstrap-server $BROKERS --topic orders | grep ':1$'");
}
