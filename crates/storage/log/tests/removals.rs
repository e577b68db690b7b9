//! Tests that a log rejects a destructive step whose evidence does not match its state.

use klamm_log::{EpochEndOffset, LogError, LogStartReason, TruncationReason};
use klamm_types::{LeaderEpoch, Offset};

use crate::log_fixture::Fixture;

#[test]
fn a_step_without_matching_evidence_changes_nothing() {
    let mut fixture = Fixture::small();
    fixture.fill(5);
    let log = &mut fixture.log;
    let diverged = |end| {
        TruncationReason::Diverged(EpochEndOffset {
            epoch: LeaderEpoch(0),
            end_offset: Offset(end),
        })
    };
    for reason in [
        diverged(6),
        diverged(-1),
        TruncationReason::LeaderEnd(Offset(6)),
        TruncationReason::LeaderEnd(Offset::UNKNOWN),
        TruncationReason::LeaderStart(Offset(4)),
        TruncationReason::RemoteEnd(Offset(20)),
        TruncationReason::Quorum,
    ] {
        let results = [
            log.truncate_to(Offset(4), reason).map(drop),
            log.truncate_fully_and_start_at(Offset(4), reason),
        ];
        assert!(
            results
                .iter()
                .all(|result| matches!(result, Err(LogError::Unjustified(_)))),
            "{reason}"
        );
    }
    for reason in [
        LogStartReason::LeaderStart(Offset(2)),
        LogStartReason::RemoteRetention,
        LogStartReason::TieringDisabled,
        LogStartReason::Snapshot(Offset(4)),
    ] {
        let result = log.increment_log_start_offset(Offset(4), reason);
        assert!(matches!(result, Err(LogError::Unjustified(_))), "{reason}");
    }
    assert_eq!(log.log_start_offset()..log.log_end_offset(), Offset(0)..Offset(10));
    assert!(log.truncate_to(Offset(6), diverged(6)).unwrap());
}
