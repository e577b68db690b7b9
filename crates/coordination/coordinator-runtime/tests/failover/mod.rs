//! Tests failover of the transaction, group and share coordinators. A new coordinator must not act on records above the
//! high watermark, and a deposed coordinator must not respond from its cache.

mod broker;
mod groups;
mod share_state;
mod transactions;

use std::fmt::Debug;

use klamm_coordinator_runtime::shard::ShardError;

#[track_caller]
fn assert_timed_out<T: Debug>(result: &Result<T, ShardError>) {
    assert!(matches!(result, Err(ShardError::TimedOut)), "{result:?}");
}

#[track_caller]
fn assert_not_coordinator<T: Debug>(result: &Result<T, ShardError>) {
    assert!(
        matches!(result, Err(ShardError::NotCoordinator | ShardError::MayBeReplaced)),
        "{result:?}"
    );
}
