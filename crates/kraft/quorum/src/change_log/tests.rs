//! Tests the text and the rate limits of the lines that metadata records produce.

use klamm_builders::metadata_records;
use klamm_metadata::MetadataLoader;
use klamm_protocol::messages::client_quota_record::EntityData;
use klamm_protocol::messages::register_broker_record::BrokerEndpoint;
use klamm_protocol::messages::*;

use super::*;

/// A change log with the metadata that its records have produced.
struct Fixture {
    log: ChangeLog,
    loader: MetadataLoader,
    now: Monotonic,
}

impl Fixture {
    fn new(node: i32, is_controller: bool) -> Self {
        Self {
            log: ChangeLog::new(NodeId(node), is_controller),
            loader: MetadataLoader::new(MetadataImage::default()),
            now: Monotonic::default(),
        }
    }

    /// Applies one batch, and returns the level and the text of each line.
    fn apply(&mut self, records: impl IntoIterator<Item = MetadataRecord>) -> Vec<String> {
        for record in records {
            self.log.add(&record, self.loader.image());
            self.loader.replay(Offset::ZERO, &record).unwrap();
        }
        let lines = self.log.take_lines(self.now);
        lines
            .iter()
            .map(|line| format!("{} {}", line.level, line.text))
            .collect()
    }

    #[track_caller]
    fn check(&mut self, record: MetadataRecord, expected: &str) {
        assert_eq!(self.apply([record]), [expected]);
    }

    /// Creates the topic `orders` with replicas on the brokers 1 and 2.
    fn create_topic(&mut self, partitions: i32, configs: Vec<MetadataRecord>) -> Vec<String> {
        let topic = metadata_records::topic("orders", id());
        self.apply([topic].into_iter().chain(configs).chain((0..partitions).map(partition)))
    }
}

fn id() -> Uuid {
    "NRKYJUxCS0SPNH2sUVRQLg".parse().unwrap()
}

fn partition(partition_id: i32) -> MetadataRecord {
    MetadataRecord::Partition(PartitionRecord {
        topic_id: id(),
        partition_id,
        replicas: vec![1, 2],
        isr: vec![1, 2],
        leader: 1,
        leader_epoch: 0,
        partition_epoch: 0,
        ..Default::default()
    })
}

fn change(partition_id: i32, edit: impl FnOnce(&mut PartitionChangeRecord)) -> MetadataRecord {
    let mut record = PartitionChangeRecord {
        topic_id: id(),
        partition_id,
        ..Default::default()
    };
    edit(&mut record);
    MetadataRecord::PartitionChange(record)
}

fn config(kind: ResourceType, resource: &str, key: &str, value: Option<&str>) -> MetadataRecord {
    metadata_records::config(kind.id(), resource, key, value)
}

fn removal() -> MetadataRecord {
    MetadataRecord::RemoveTopic(RemoveTopicRecord {
        topic_id: id(),
        ..Default::default()
    })
}

#[test]
fn each_change_of_a_topic_is_one_line() {
    let mut fixture = Fixture::new(1, true);
    let retention = |value| config(ResourceType::Topic, "orders", "retention.ms", value);
    let created = "INFO Created topic orders with ID NRKYJUxCS0SPNH2sUVRQLg, 50 partition(s), replication factor 2 and \
                   configuration [retention.ms=5]";
    assert_eq!(fixture.create_topic(50, vec![retention(Some("5"))]), [created]);
    let expected = [
        "INFO Set retention.ms=7 for topic orders (was 5)",
        "INFO Expanded topic orders from 50 to 52 partitions",
        "INFO Deleted retention.ms for topic orders (was 7)",
        "INFO Deleted topic orders with ID NRKYJUxCS0SPNH2sUVRQLg and 52 partition(s)",
    ];
    let batch = [
        retention(Some("7")),
        partition(50),
        partition(51),
        retention(None),
        removal(),
    ];
    assert_eq!(fixture.apply(batch), expected);
    assert_eq!(fixture.apply([MetadataRecord::NoOp(NoOpRecord::default())]), [""; 0]);
}

#[test]
fn a_partition_change_shows_the_old_and_the_new_state() {
    let mut fixture = Fixture::new(9, true);
    fixture.create_topic(1, Vec::new());
    fixture.check(
        change(0, |record| (record.leader, record.isr) = (2, Some(vec![2]))),
        "INFO Changed the leader of partition orders-0: leader 1 -> 2, ISR [1, 2] -> [2], leader epoch 1, partition epoch 1",
    );
    fixture.check(
        change(0, |record| record.leader = -1),
        "INFO Changed the leader of partition orders-0: leader 2 -> none, leader epoch 2, partition epoch 2",
    );
    fixture.check(
        change(0, |record| (record.leader, record.isr, record.leader_recovery_state) = (1, Some(vec![1]), 1)),
        "WARN Unclean leader election, which may lose records, for partition orders-0: leader none -> 1, ISR [2] -> [1], \
         leader recovery state Recovering, leader epoch 3, partition epoch 3",
    );
    fixture.check(
        change(0, |record| {
            (record.replicas, record.adding_replicas) = (Some(vec![1, 2, 3]), Some(vec![3]))
        }),
        "INFO Changed partition orders-0: replicas [1, 2] -> [1, 2, 3], adding replicas [] -> [3], leader epoch 3, \
         partition epoch 4",
    );
}

#[test]
fn a_broker_logs_only_the_partitions_of_which_it_is_or_becomes_a_replica() {
    let mut fixture = Fixture::new(3, false);
    fixture.create_topic(1, Vec::new());
    for (replicas, expected) in [(vec![2, 1], 0), (vec![1, 3], 1), (vec![1, 2], 1), (vec![1], 0)] {
        let lines = fixture.apply([change(0, |record| record.replicas = Some(replicas))]);
        assert_eq!(lines.len(), expected, "{lines:?}");
    }
}

#[test]
fn a_failover_is_rate_limited_without_hiding_other_changes() {
    let mut fixture = Fixture::new(1, true);
    fixture.create_topic(2_500, Vec::new());
    let failover = |leader| (0..2_500).map(move |index| change(index, |record| record.leader = leader));
    assert_eq!(fixture.apply(failover(2)).len(), 1_000);
    assert_eq!(fixture.apply(failover(1)).len(), 0);
    assert_eq!(fixture.apply([change(0, |record| record.isr = Some(vec![1]))]).len(), 1);
    assert_eq!(
        fixture
            .apply([config(ResourceType::Topic, "orders", "flush.ms", Some("1"))])
            .len(),
        1
    );

    fixture.now = fixture.now.plus(WINDOW);
    fixture.check(
        MetadataRecord::NoOp(NoOpRecord::default()),
        "INFO 4000 more leader changes were not logged because of the rate limit; set state.change.logger to DEBUG to log all",
    );
    assert_eq!(fixture.apply(failover(2)).len(), 1_000);
}

#[test]
fn the_lifecycle_of_a_broker_is_logged() {
    let mut fixture = Fixture::new(1, true);
    let registration = RegisterBrokerRecord {
        broker_id: 2,
        broker_epoch: 7,
        end_points: vec![BrokerEndpoint {
            name: "SSL".to_owned(),
            host: "b2".to_owned(),
            port: 9092,
            ..Default::default()
        }],
        rack: Some("east".to_owned()),
        ..Default::default()
    };
    fixture.check(
        MetadataRecord::RegisterBroker(registration),
        "INFO Registered broker 2 with epoch 7, listeners [SSL://b2:9092], directories [], rack east",
    );
    for (fenced, in_controlled_shutdown, cordoned_log_dirs, state) in [
        (-1, 0, Some(Vec::new()), "is unfenced"),
        (
            0,
            0,
            Some(vec![id()]),
            "has the cordoned directories [NRKYJUxCS0SPNH2sUVRQLg]",
        ),
        (1, 1, None, "is fenced and is in controlled shutdown"),
    ] {
        let record = BrokerRegistrationChangeRecord {
            broker_id: 2,
            broker_epoch: 7,
            fenced,
            in_controlled_shutdown,
            cordoned_log_dirs,
            ..Default::default()
        };
        fixture.check(
            MetadataRecord::BrokerRegistrationChange(record),
            &format!("INFO Broker 2 with epoch 7 {state}"),
        );
    }
}

#[test]
fn security_changes_are_logged_without_secrets() {
    let mut fixture = Fixture::new(1, true);
    let password = || {
        config(
            ResourceType::Broker,
            "1",
            "listener.name.a.ssl.key.password",
            Some("canary"),
        )
    };
    fixture.check(
        password(),
        "INFO Set listener.name.a.ssl.key.password=[hidden] for broker 1 (was unset)",
    );
    fixture.check(
        password(),
        "INFO Set listener.name.a.ssl.key.password=[hidden] for broker 1 (was [hidden])",
    );
    let credential = UserScramCredentialRecord {
        name: "alice".to_owned(),
        mechanism: 2,
        salt: "canary".into(),
        ..Default::default()
    };
    fixture.check(
        MetadataRecord::UserScramCredential(credential),
        "INFO Set the SCRAM-SHA-512 credential of user alice",
    );
    let entry = AccessControlEntryRecord {
        id: id(),
        resource_type: 2,
        resource_name: "orders".to_owned(),
        pattern_type: 3,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    };
    let acl = "StandardAcl[resourceType=TOPIC, resourceName=orders, patternType=LITERAL, principal=User:alice, host=*, \
               operation=READ, permissionType=ALLOW]";
    fixture.check(
        MetadataRecord::AccessControlEntry(entry),
        &format!("INFO Created ACL {acl}"),
    );
    let removal = RemoveAccessControlEntryRecord {
        id: id(),
        ..Default::default()
    };
    fixture.check(
        MetadataRecord::RemoveAccessControlEntry(removal),
        &format!("INFO Deleted ACL {acl}"),
    );
}

#[test]
fn quotas_and_features_are_logged() {
    let mut fixture = Fixture::new(1, true);
    let quota = ClientQuotaRecord {
        entity: vec![EntityData {
            entity_type: "user".to_owned(),
            entity_name: None,
            ..Default::default()
        }],
        key: "producer_byte_rate".to_owned(),
        value: 1024.0,
        ..Default::default()
    };
    fixture.check(
        MetadataRecord::ClientQuota(quota),
        "INFO Set quota producer_byte_rate=1024 for [user=<default>]",
    );
    for (name, feature_level, expected) in [("metadata.version", 25, "4.0-IV3"), ("share.version", 1, "1")] {
        let feature = MetadataRecord::feature_level(name, feature_level);
        fixture.check(feature, &format!("INFO Set feature {name} to {expected} (was 0)"));
    }
}

#[test]
fn the_summary_lists_the_dynamic_configs_of_this_node() {
    let mut fixture = Fixture::new(1, true);
    fixture.create_topic(3, Vec::new());
    fixture.apply([
        config(ResourceType::Broker, "", "log.retention.ms", Some("5")),
        config(ResourceType::Broker, "1", "ssl.key.password", Some("canary")),
        config(ResourceType::Broker, "2", "num.io.threads", Some("5")),
    ]);
    let lines = fixture.log.summary(fixture.loader.image(), Offset(8));
    let expected = [
        "Loaded the metadata up to offset 8: metadata.version unset, 0 broker(s), 1 topic(s), 3 partition(s), 0 ACL(s)",
        "Dynamic setting for all brokers: log.retention.ms=5",
        "Dynamic setting for broker 1: ssl.key.password=[hidden]",
    ];
    assert_eq!(
        lines.iter().map(|line| line.text.as_str()).collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn a_move_that_completes_a_recovery_is_a_clean_election() {
    for (state, expected) in [(0, "INFO Changed the leader"), (-1, "WARN Unclean leader election")] {
        let elect = |leader: i32, state: i8| {
            change(0, |record| {
                (record.leader, record.isr, record.leader_recovery_state) = (leader, Some(vec![leader]), state);
            })
        };
        let mut fixture = Fixture::new(9, true);
        fixture.create_topic(1, Vec::new());
        fixture.apply([elect(2, 1)]);
        let lines = fixture.apply([elect(1, state)]);
        assert!(lines[0].starts_with(expected), "{lines:?}");
    }
}
