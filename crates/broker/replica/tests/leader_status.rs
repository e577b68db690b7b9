//! Tests which acks=1 writes a leader acknowledges while it may have been replaced.

use klamm_io::sim;
use klamm_replica::{Commit, LeaderStatus};

use crate::cluster::Cluster;

#[test]
fn an_unconfirmed_leader_acknowledges_only_what_its_followers_have() {
    sim::run(1, |simulation| async move {
        let mut cluster = Cluster::new(&simulation, 2, "").await;
        let leader = cluster.partition(1);
        let acknowledges = |appended: &klamm_replica::AppendResult| {
            [
                LeaderStatus::Confirmed,
                LeaderStatus::Relinquished,
                LeaderStatus::Unconfirmed,
            ]
            .map(|status| leader.flush_of(appended.info.last_offset, appended.leader_epoch, status) == Commit::Done)
        };
        let replicated = cluster.append(1, &["a"]).unwrap();
        assert_eq!(acknowledges(&replicated), [true, false, false]);
        cluster.append_and_commit(1, &["b"]).await;
        assert_eq!(acknowledges(&replicated), [true, true, true]);

        cluster.kill(2);
        cluster.elect(1, &[1]).await;
        // A controller elects a replica outside the ISR only if the leader is silent.
        assert_eq!(acknowledges(&cluster.append(1, &["c"]).unwrap()), [true, true, false]);
    });
}
