//! Transactions and idempotent producers.

use crate::definition::{high, keys, low};

keys! {
    /// Number of partitions of __transaction_state; do not change it after the topic is created.
    TRANSACTION_STATE_LOG_NUM_PARTITIONS: i32 = high("transaction.state.log.num.partitions", "50").at_least(1);
    /// Replication factor of __transaction_state.
    TRANSACTION_STATE_LOG_REPLICATION_FACTOR: i16 = high("transaction.state.log.replication.factor", "3").at_least(1);
    /// Minimum number of in-sync replicas for writes to __transaction_state.
    TRANSACTION_STATE_LOG_MIN_ISR: i32 = high("transaction.state.log.min.isr", "2").at_least(1);
    /// Segment size of __transaction_state.
    TRANSACTION_STATE_LOG_SEGMENT_BYTES: i32 = high("transaction.state.log.segment.bytes", "104857600").at_least(1);
    /// Read buffer size for loading transaction state.
    TRANSACTION_STATE_LOG_LOAD_BUFFER_SIZE: i32 = high("transaction.state.log.load.buffer.size", "5242880").at_least(1);
    /// Maximum transaction timeout that a producer may request.
    TRANSACTION_MAX_TIMEOUT_MS: i32 = high("transaction.max.timeout.ms", "900000").at_least(1);
    /// Time after which an unused transactional ID expires.
    TRANSACTIONAL_ID_EXPIRATION_MS: i32 = high("transactional.id.expiration.ms", "604800000").at_least(1);
    /// Interval between checks for transactions that timed out.
    TRANSACTION_ABORT_TIMED_OUT_TRANSACTION_CLEANUP_INTERVAL_MS: i32 =
        low("transaction.abort.timed.out.transaction.cleanup.interval.ms", "10000").at_least(1);
    /// Interval between checks for expired transactional IDs.
    TRANSACTION_REMOVE_EXPIRED_TRANSACTION_CLEANUP_INTERVAL_MS: i32 =
        low("transaction.remove.expired.transaction.cleanup.interval.ms", "3600000").at_least(1);
    /// Whether a leader verifies with the coordinator that a partition is part of the transaction before appending.
    TRANSACTION_PARTITION_VERIFICATION_ENABLE: bool =
        low("transaction.partition.verification.enable", "true").cluster_wide();
    /// Whether producers may take part in two-phase commit, without a timeout.
    TRANSACTION_TWO_PHASE_COMMIT_ENABLE: bool = low("transaction.two.phase.commit.enable", "false");
    /// Initial backoff before the broker retries adding a partition to a transaction.
    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MS: i32 = high("add.partitions.to.txn.retry.backoff.ms", "20").at_least(1);
    /// Maximum time for which the broker retries adding a partition to a transaction.
    ADD_PARTITIONS_TO_TXN_RETRY_BACKOFF_MAX_MS: i32 =
        high("add.partitions.to.txn.retry.backoff.max.ms", "100").at_least(0);
    /// Time after which the state of an idle producer ID expires.
    PRODUCER_ID_EXPIRATION_MS: i32 = low("producer.id.expiration.ms", "86400000").at_least(1).cluster_wide();
    /// Number of producer IDs, summed over this broker's partitions, from which it rejects the clients that create the most; -1 for no limit.
    KLAMM_PRODUCER_ID_MAX_COUNT: i64 = low("klamm.producer.id.max.count", "-1").at_least(-1).internal();
    /// Interval between checks for expired producer IDs.
    PRODUCER_ID_EXPIRATION_CHECK_INTERVAL_MS: i32 =
        low("producer.id.expiration.check.interval.ms", "600000").at_least(1).internal();
}
