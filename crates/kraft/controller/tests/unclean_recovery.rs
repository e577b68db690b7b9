//! Tests the election of the most complete log. See docs/decisions/0041-electing-the-most-complete-log.md.

use std::collections::BTreeMap;

use klamm_builders::requests;
use klamm_controller::{ControllerRequest, ControllerResponse};
use klamm_machine::Machine;
use klamm_metadata::{LogQuery, LogReport, LogSummary, MetadataVersion};
use klamm_protocol::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse, ElectLeadersRequest};
use klamm_protocol::private_tags::SESSION_TIMEOUT_TAG;
use klamm_types::{LeaderEpoch, Offset, Uuid};

use crate::cluster::{Cluster, create_request, directory, registration};
use crate::connections::advance;

/// A cluster whose nodes have all crashed. Its only partition has the replicas 1, 2 and 3.
struct Outage {
    cluster: Cluster,
    /// The logs of the running brokers, or `None` for one that does not reveal its log.
    logs: BTreeMap<i32, Option<LogSummary>>,
    kafka_brokers: &'static [i32],
}

impl Outage {
    fn new(version: MetadataVersion, properties: &str, out_of_sync: &[i32]) -> Self {
        let mut cluster = Cluster::started(version, 3, properties);
        cluster.request(create_request(vec![requests::assigned_topic("t", &[(0, &[1, 2, 3])])]));
        for broker in out_of_sync {
            cluster.fence_broker(*broker);
        }
        cluster.restart_with(properties);
        Self {
            cluster,
            logs: BTreeMap::new(),
            kafka_brokers: &[],
        }
    }

    fn start(&mut self, broker: i32, log: impl Into<Option<LogSummary>>) {
        self.cluster
            .request(registration(broker, self.cluster.next_offset.0 as u64));
        self.logs.insert(broker, log.into());
        self.heartbeat(broker, &[]);
        self.run(1);
    }

    fn heartbeat(&mut self, broker: i32, queries: &[LogQuery]) -> Vec<LogQuery> {
        let report = |&query: &LogQuery| LogReport {
            query,
            log: self.logs[&query.broker.0].clone(),
        };
        let field = LogReport::to_tagged_field(&Vec::from_iter(queries.iter().map(report)));
        let mut unknown_tagged_fields = vec![(SESSION_TIMEOUT_TAG, Default::default()), field];
        if self.kafka_brokers.contains(&broker) {
            unknown_tagged_fields.clear();
        }
        let response: BrokerHeartbeatResponse = self.cluster.request_response(BrokerHeartbeatRequest {
            unknown_tagged_fields,
            ..self.cluster.heartbeat_request(broker)
        });
        LogQuery::read_all(&response.unknown_tagged_fields)
    }

    /// Lets the running brokers respond to queries, and returns the leader afterwards.
    fn run(&mut self, seconds: u32) -> i32 {
        for _ in 0..seconds {
            for broker in self.logs.clone().into_keys() {
                let queries = self.heartbeat(broker, &[]);
                self.heartbeat(broker, &queries);
            }
            advance(&mut self.cluster, 1_000);
        }
        let topic = self.cluster.image().topics.get_by_name("t").unwrap();
        topic.partitions.values().next().unwrap().leader.0
    }
}

fn log(end: i64) -> LogSummary {
    log_with(end, &[(0, 0)])
}

fn log_with(end: i64, epochs: &[(i32, i64)]) -> LogSummary {
    let epochs = epochs
        .iter()
        .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)));
    LogSummary::new(Offset(end), epochs)
}

const WITH_ELR: MetadataVersion = MetadataVersion::V4_3_IV0;
const WITHOUT_ELR: MetadataVersion = MetadataVersion::V4_0_IV3;

#[test]
fn the_most_complete_log_is_elected_in_any_restart_order() {
    for version in [WITH_ELR, WITHOUT_ELR] {
        for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
            let mut outage = Outage::new(version, "min.insync.replicas=2", &[]);
            for broker in order {
                outage.start(broker, log([100, 200, 150][broker as usize - 1]));
            }
            assert_eq!(outage.run(0), 2, "{version:?} {order:?}");
        }
    }
}

#[test]
fn the_last_leader_is_replaced_only_by_a_log_that_has_all_its_records() {
    let check = |last_leader: LogSummary, second: LogSummary, third: LogSummary, expected: i32| {
        let mut outage = Outage::new(WITH_ELR, "", &[]);
        outage.start(2, second);
        outage.start(3, third);
        outage.start(1, last_leader);
        assert_eq!(outage.run(0), expected, "{:?}", outage.logs);
    };
    let later_epoch = |start, end| log_with(end, &[(0, 0), (1, start)]);
    check(log(100), log(100), log(100), 1);
    check(log(0), log(0), log(1), 3);
    check(log(100), log(300), later_epoch(120, 150), 3);
    check(log(100), log(300), later_epoch(120, 120), 2);
    check(log(100), later_epoch(90, 300), log(100), 1);
    check(later_epoch(90, 100), log(300), log(0), 1);
    check(log_with(200, &[]), log(100), log(0), 1);
    // The records at the last leader's end were deleted from the other log, or precede the epochs of its summary.
    check(log(110), log_with(160, &[(1, 150)]), log(0), 1);
    let restarts = Vec::from_iter((1..10).map(|epoch| (epoch, 150 + i64::from(epoch))));
    check(log(110), log_with(160, &restarts), log(0), 1);
    let kafka_log = |end: i64| log(end).with_gaps_unknown(true);
    check(log(100), kafka_log(300), log(0), 1);
    check(log(100), kafka_log(300), log(200), 3);
    check(kafka_log(100), kafka_log(300), log(0), 1);
    check(kafka_log(100), log(300), log(0), 2);
    check(log(0), kafka_log(200), kafka_log(300), 3);
}

#[test]
fn an_election_waits_for_a_stopped_replica_even_after_a_controller_failover() {
    for (version, returns) in [
        (WITH_ELR, true),
        (WITH_ELR, false),
        (WITHOUT_ELR, true),
        (WITHOUT_ELR, false),
    ] {
        let mut outage = Outage::new(version, "", &[3]);
        outage.start(2, log(150));
        outage.start(1, log(100));
        assert_eq!(outage.run(30), -1);
        outage.cluster.restart();
        assert_eq!(outage.run(59), -1);
        assert_eq!(outage.cluster.controller.delayed_elections_count(), 1);
        if returns {
            outage.start(3, log(200));
        }
        assert_eq!(outage.run(2), if returns { 3 } else { 2 });
        assert_eq!(outage.cluster.controller.delayed_elections_count(), 0);
    }
}

/// Returns a cluster in which broker 1 has led alone for `seconds` since the others were fenced.
fn with_sole_leader(version: MetadataVersion, seconds: u32) -> Outage {
    let mut outage = Outage::new(version, "", &[2, 3]);
    outage.logs.insert(1, Some(log(100)));
    assert_eq!(outage.run(seconds), 1);
    outage
}

#[test]
fn an_election_waits_only_for_replicas_that_left_shortly_before_the_last_leader() {
    for version in [WITH_ELR, WITHOUT_ELR] {
        for (seconds, expected) in [(3, -1), (20, 1)] {
            let mut outage = with_sole_leader(version, seconds);
            outage.cluster.fence_broker(1);
            outage.start(1, log(100));
            assert_eq!(outage.run(1), expected, "{version:?} after {seconds} s");
        }
    }
}

#[test]
fn a_repeated_crash_neither_restarts_nor_ends_the_wait() {
    for uptime in [5, 20, 40] {
        let mut outage = with_sole_leader(WITH_ELR, 1);
        let mut seconds = 0;
        while seconds < 50 {
            outage.cluster.fence_broker(1);
            advance(&mut outage.cluster, 10);
            outage.start(1, log(100));
            let run = uptime.min(50 - seconds);
            assert_eq!(outage.run(run), -1, "a crash every {uptime} s");
            // The fencing and the start each count as a second.
            seconds += 2 + run;
        }
        assert_eq!(outage.run(12), 1, "a crash every {uptime} s");
    }
}

#[test]
fn a_log_summary_has_the_layout_that_release_0_5_reads() {
    for may_have_gap in [false, true] {
        let summary = log_with(300, &[]).with_gaps_unknown(may_have_gap);
        let end = 300_i64.to_be_bytes();
        let expected = [&end[..], &end, &[0, may_have_gap.into(), 0]].concat();
        let mut encoder = klamm_protocol::Encoder::new();
        summary.encode(&mut encoder);
        assert_eq!(encoder.into_vec(), expected);
        let decoded = LogSummary::decode(&mut klamm_protocol::Decoder::new(&expected));
        assert_eq!(decoded, Some(summary));
    }
}

#[test]
fn a_timeout_of_zero_elects_the_last_leader_immediately() {
    let mut outage = Outage::new(WITH_ELR, "klamm.unclean.recovery.timeout.ms=0", &[3]);
    outage.start(2, log(150));
    outage.start(1, log(100));
    assert_eq!(outage.run(0), 1);
}

#[test]
fn a_report_from_before_a_restart_is_discarded() {
    let mut outage = Outage::new(WITH_ELR, "", &[3]);
    outage.start(2, log(200));
    outage.start(1, log(100));
    outage.logs.remove(&2);
    outage.run(10);
    outage.start(2, log(50));
    outage.start(3, log(150));
    assert_eq!(outage.run(0), 3);
}

#[test]
fn kafka_brokers_are_compared_through_a_klamm_broker_or_elected_as_in_kafka() {
    for (kafka_brokers, last_leader, expected) in [
        (&[1, 2][..], Some(log(100)), 2),
        (&[1], None, 1),
        (&[1, 2, 3], Some(log(100)), 1),
    ] {
        let mut outage = Outage {
            kafka_brokers,
            ..Outage::new(WITH_ELR, "", &[])
        };
        outage.start(3, log(150));
        outage.start(2, log(200));
        outage.start(1, last_leader);
        assert_eq!(outage.run(0), expected, "{kafka_brokers:?}");
    }
}

#[test]
fn an_automatic_unclean_election_compares_the_running_replicas() {
    for version in [WITH_ELR, WITHOUT_ELR] {
        // A later epoch can be the remains of an abandoned unclean leader, so only a log with all of Kafka's choice wins.
        for (second_end, expected) in [(100, 3), (300, 2)] {
            let mut outage = Outage::new(version, "unclean.leader.election.enable=true", &[2, 3]);
            outage.start(2, log(second_end));
            outage.start(3, log_with(150, &[(0, 0), (1, 100)]));
            assert_eq!(outage.run(8), expected, "{version:?}");
        }
    }
}

#[test]
fn a_requested_unclean_election_waits_for_the_running_replicas() {
    let mut outage = Outage::new(WITH_ELR, "", &[2, 3]);
    outage.start(2, log(100));
    outage.start(3, log(150));
    assert_eq!(outage.run(100), -1, "broker 1 is eligible");
    outage.cluster.restart();
    let election = ElectLeadersRequest {
        election_type: 1,
        topic_partitions: None,
        ..Default::default()
    };
    let mut request = ControllerRequest::new(2, election.clone());
    request.context.may_await_logs = true;
    let mut decide = |seconds| {
        outage.run(seconds);
        outage.cluster.controller.decide(outage.cluster.now, request.clone())
    };
    assert_eq!(decide(0).response, ControllerResponse::AwaitingLogs);
    assert!(
        decide(1).events[1]
            .to_string()
            .contains("without the logs of broker(s) 1,")
    );
    outage.cluster.request(election);
    assert_eq!(outage.run(0), 3);
}

#[test]
fn a_last_leader_with_an_empty_disk_is_replaced_once_all_logs_are_known() {
    let mut outage = Outage::new(WITH_ELR, "", &[2, 3]);
    let mut request = registration(1, 2);
    request.log_dirs = vec![directory(10)];
    outage.cluster.request(request);
    for id in [Uuid::LOST_DIRECTORY, directory(10)] {
        outage.cluster.request(outage.cluster.assign_request(1, 0, id));
    }
    outage.logs.insert(1, Some(log(0)));
    outage.start(2, log(100));
    assert_eq!(outage.run(100), -1);
    outage.start(3, log(150));
    assert_eq!(outage.run(0), 3);
}

#[test]
fn an_incomplete_report_is_ignored() {
    let mut outage = Outage::new(WITH_ELR, "", &[2, 3]);
    outage.start(1, log(100));
    outage.cluster.restart();
    let report = LogReport {
        query: outage.heartbeat(1, &[])[0],
        log: Some(log(100)),
    };
    let (tag, field) = LogReport::to_tagged_field(std::slice::from_ref(&report));
    assert!((0..field.len()).all(|length| LogReport::read_all(&[(tag, field.slice(..length))]) == Some(Vec::new())));
    assert_eq!(LogReport::read_all(&[(tag, field)]), Some(vec![report]));
}
