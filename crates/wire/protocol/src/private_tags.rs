//! A table of the tagged fields (KIP-482) that Klamm adds to Kafka's messages. Apache Kafka ignores them.
//!
//! The tags are far above Apache Kafka's, which start at 0, and above its vendors', which start at 10,000. Nodes of different
//! releases exchange them, so a tag never changes and is never reused for another field of the same API. Removed tags were below
//! 0x4b80, so a new tag must be above it.

/// Declares the tags of each API in increasing order, which the compiler checks, so that no API has a tag twice.
macro_rules! private_tags {
    ($($api:ident { $($(#[$doc:meta])* $name:ident = $tag:literal;)+ })+) => {$(
        $($(#[$doc])* pub const $name: u32 = $tag;)+
        const _: () = assert!(is_increasing(&[$($tag),+]), concat!("the tags of ", stringify!($api), " must increase"));
    )+};
}

private_tags! {
    ApiVersions {
        SOFTWARE_VERSION_TAG = 0x4b4c;
        PADDING_TAG = 0x4b53;
    }
    BrokerHeartbeat {
        /// An empty field by which a broker requests that automatic leader rebalancing skips it.
        STAY_DEMOTED_TAG = 0x4b54;
        /// An empty field by which a broker requests to be fenced even though its unreplicated partitions then go offline.
        FORCE_FENCING_TAG = 0x4b55;
        /// An empty field by which a broker requests the controller's `broker.session.timeout.ms`. The response has it as an INT64.
        SESSION_TIMEOUT_TAG = 0x4b56;
        /// An empty field by which a broker reports that one of its disks is stalled.
        STALLED_DISK_TAG = 0x4b5c;
        /// The response has the controller's queries for the logs of leaderless partitions, and the request has the reports.
        LOG_QUERY_TAG = 0x4b60;
        /// An empty field of the response: the requested handover waits for proof that the other brokers are running.
        HANDOVER_PENDING_TAG = 0x4b61;
        /// An empty field by which a broker that takes only `acks=all` writes consents to early failover.
        /// A controller that honors the consent has the field in its response.
        CONSENT_TAG = 0x4b70;
        /// An empty field by which a broker withdraws that consent. The response has the offset of the confirming record, as an INT64.
        WITHDRAWAL_TAG = 0x4b71;
    }
    DescribeGroups {
        /// An empty field that requests the recent rebalances of the first group instead of descriptions. The response has them as JSON.
        REBALANCES_TAG = 0x4b81;
    }
    DescribeLogDirs {
        /// The request has a query for state that Kafka's protocol cannot describe, and the response has the result, both as JSON.
        BROKER_QUERY_TAG = 0x4b80;
    }
    DescribeQuorum {
        /// A field of the response's partition, while elections wait for logs: the milliseconds until the last wait ends, as an INT64.
        ELECTION_WAIT_TAG = 0x4b66;
    }
    Fetch {
        /// An empty field of the quorum leader's response: the broker in its process consents to early failover.
        COMBINED_CONSENT_TAG = 0x4b70;
    }
    ListOffsets {
        /// An empty field of a requested partition. The partition's response then has a summary of the replica's log.
        LOG_SUMMARY_TAG = 0x4b62;
        /// A requested partition has INT64 offsets. Its response has the milliseconds for which each record has been in the log, as an
        /// INT64, and whether that is only a lower limit, as a BOOLEAN.
        WAIT_TIMES_TAG = 0x4b82;
        /// An empty field of a requested partition. The partition's response has it too if the log is or was compacted.
        COMPACTED_TAG = 0x4b83;
    }
    OffsetCommit {
        /// AlterShareGroupOffsets has the same field.
        MIRROR_FENCE_TAG = 0x4b5b;
    }
}

const fn is_increasing(tags: &[u32]) -> bool {
    match tags {
        [first, second, ..] => *first < *second && is_increasing(tags.split_at(1).1),
        _ => true,
    }
}
