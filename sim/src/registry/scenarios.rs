//! Fixed scenarios for events that random runs reach rarely or never.

use std::time::Duration;

use klamm_builders::requests;
use klamm_client::resource_type;
use klamm_io::sim::{self, SimNet};
use klamm_io::time;
use klamm_protocol::Request;
use klamm_records::{BatchBuilder, BatchSpec, RecordHeader};
use klamm_types::{ErrorCode, PartitionId, ProducerEpoch, ProducerId, Sequence};
use serde_json::{Value, json};

use super::api::{Api, schema};
use super::foreign::{ForeignRegistry, NOOP, schema_record};
use super::kafka_nodes::KafkaNodes;
use super::model::Version;
use super::{RUN_LIMIT, TOPIC, swarm_of};
use crate::cluster::Cluster;
use crate::durability::StopKind;
use crate::link::{NEWEST, Route};
use crate::node_faults;
use crate::swarm::Swarm;
use crate::world::World;

#[test]
fn a_deleted_topic_is_restored_from_memory() {
    for nodes in [1, 3] {
        run(nodes, async |fixture| {
            for (id, subject) in [(2, "second"), (3, "third")] {
                fixture.administer(requests::delete_topic(TOPIC, 1000)).await;
                time::sleep(Duration::from_secs(10)).await;
                assert_eq!(fixture.register(subject).await.1["id"], id);
            }
            fixture.restart().await;
            time::sleep(Duration::from_secs(10)).await;
            assert_eq!(fixture.get("/subjects").await.1, json!(["first", "second", "third"]));
        });
    }
}

#[test]
fn a_recreated_topic_is_not_an_empty_registry() {
    run(1, async |fixture| {
        fixture.foreign.join().await;
        fixture.administer(requests::delete_topic(TOPIC, 1000)).await;
        fixture.check_loss("was deleted").await;
        let mut topic = requests::new_topic(TOPIC, 1, 1);
        topic.configs.push(requests::topic_config("cleanup.policy", "compact"));
        fixture.administer(requests::create_topic(topic, 1000)).await;
        fixture.check_loss("was deleted").await;

        let (key, value) = schema_record(&Version {
            id: 1,
            ..second_version("other")
        });
        fixture.foreign.append(&key, Some(&value)).await;
        fixture.foreign.leave().await;
        time::sleep(Duration::from_secs(10)).await;
        fixture.check_loss("other schemas under the same IDs").await;
        let (_, page) = fixture.get("/klamm/export?subject=a&version=0").await;
        assert_eq!(page["versions"][0]["schema"], schema("first"));
    });
}

#[test]
fn cleared_versions_get_no_tombstones_while_another_registry_runs() {
    run(1, async |fixture| {
        assert_eq!(fixture.api.call(HOST, "DELETE /subjects/first", "").await.0, 200);
        fixture.foreign.join().await;
        let key = r#"{"keytype":"CLEAR_SUBJECT","subject":"first","magic":0}"#;
        fixture.foreign.append(key, Some(r#"{"subject":"first"}"#)).await;
        assert!(!fixture.compact().await.is_empty());
        fixture.foreign.leave().await;
        time::sleep(Duration::from_secs(5)).await;
        assert!(fixture.compact().await.is_empty());
    });
}

#[test]
fn a_topic_that_can_lose_records_accepts_no_writes() {
    run(1, async |fixture| {
        let set_policy = |policy| requests::set_config(resource_type::TOPIC, TOPIC, "cleanup.policy", policy);
        fixture.administer(set_policy("compact,delete")).await;
        check_error(fixture.register("second").await, "set cleanup.policy=compact");
        fixture.administer(requests::create_partitions(TOPIC, 2, 1000)).await;
        check_error(fixture.register("second").await, "2 partitions");
        assert_eq!(fixture.get("/subjects/first/versions/1").await.0, 200);
        fixture.administer(requests::delete_records(TOPIC, 0, 1, 1000)).await;
        fixture.check_loss("accepted.start.offset=1").await;
        fixture.restart().await;
        fixture.check_loss("accepted.start.offset=1").await;
    });
}

#[test]
fn a_delayed_batch_never_replaces_the_schema_of_another_registry() {
    run(1, async |fixture| {
        // Up to this offset, the offsets equal the registry's sequence numbers.
        let end = fixture.foreign.append(NOOP, None).await;
        time::sleep(Duration::from_secs(2)).await;
        let winner = second_version("winner");
        let (key, value) = schema_record(&winner);
        fixture.foreign.append(&key, Some(&value)).await;
        time::sleep(Duration::from_secs(2)).await;
        let (_, loser) = schema_record(&second_version("loser"));
        let change = [(key.as_str(), Some(loser.as_str())), (NOOP, None)];
        // The node has fenced each foreign record with a claim, so `end + 2` is the next sequence number.
        for sequence in [end, end + 2] {
            let code = fixture
                .produce_as_peer(ProducerId::SCHEMA_REGISTRY, &change, sequence, end)
                .await;
            assert_eq!(code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }

        // This batch stands for the mirrored copy of one that Apache Kafka accepted from an exclusive registry.
        let mirrored = ProducerId(ProducerId::SCHEMA_REGISTRY.0 ^ (1 << 40));
        assert_eq!(
            fixture.produce_as_peer(mirrored, &change, 0, end).await,
            ErrorCode::NONE
        );
        assert_eq!(
            Version::from_json(&fixture.get("/subjects/second/versions/1").await.1),
            winner
        );
        let stored = fixture.compact().await;
        assert_eq!(stored[1..], *std::slice::from_ref(&winner));
        fixture.restart().await;
        assert_eq!(
            Version::from_json(&fixture.get("/subjects/second/versions/1").await.1),
            winner
        );
        assert_eq!(fixture.register("third").await.1["id"], 3);
    });
}

#[test]
fn a_kafka_leader_serves_reads_but_receives_no_change() {
    run(1, async |fixture| {
        let kafka = KafkaNodes::default();
        fixture.swap(&kafka, true).await;
        check_error(fixture.register("second").await, "klamm.schema.registry.exclusive=true");
        assert_eq!(fixture.register("first").await.1["id"], 1);

        fixture.foreign.join().await;
        let (key, value) = schema_record(&second_version("foreign"));
        fixture.foreign.append(&key, Some(&value)).await;
        assert_eq!(fixture.get("/schemas/ids/2").await.1["schema"], schema("foreign"));
        // The deletion requires a repair, which reserves the ID.
        fixture.foreign.append(&key, None).await;
        fixture.foreign.leave().await;
        time::sleep(Duration::from_secs(5)).await;
        assert_eq!(fixture.compact().await.len(), 1);
        fixture.restart().await;

        fixture.swap(&kafka, false).await;
        assert_eq!(fixture.register("third").await.1["id"], 3);
        assert!(!kafka.has_received_change());
    });
}

#[test]
fn an_exclusive_registry_writes_under_a_kafka_leader() {
    run_with(1, &[("klamm.schema.registry.exclusive", "true")], async |fixture| {
        let kafka = KafkaNodes::default();
        fixture.swap(&kafka, true).await;
        assert_eq!(fixture.register("second").await.1["id"], 2);
        assert!(kafka.has_received_change());
        fixture.foreign.join().await;
        check_error(fixture.register("third").await, "schema-registry has members");
    });
}

#[test]
fn the_id_of_an_unreadable_record_is_not_reused() {
    run(1, async |fixture| {
        let (key, value) = schema_record(&second_version("unreadable"));
        fixture.foreign.append(&key, Some(&value[..value.len() - 30])).await;
        assert_eq!(fixture.get("/schemas/ids/1").await.0, 200);
        assert_eq!(fixture.get("/schemas/ids/2").await.0, 500);
        let (status, body) = fixture.register("third").await;
        assert!(status == 500 || body["id"].as_i64() > Some(2), "{status} {body}");
    });
}

#[test]
fn the_id_of_a_compacted_schema_is_not_reused() {
    run(1, async |fixture| {
        for target in ["DELETE /subjects/first", "DELETE /subjects/first?permanent=true"] {
            assert_eq!(fixture.api.call(HOST, target, "").await.0, 200);
        }
        assert!(fixture.compact().await.is_empty());
        fixture.restart().await;
        assert_eq!(fixture.register("second").await.1["id"], 2);
    });
}

#[test]
fn writes_are_rejected_while_another_registry_runs() {
    run(1, async |fixture| {
        fixture.foreign.join().await;
        check_error(fixture.register("second").await, "schema-registry has members");
        assert_eq!(fixture.register("first").await.1["id"], 1);
        fixture.foreign.leave().await;
        assert_eq!(fixture.register("second").await.1["id"], 2);
    });
}

#[test]
fn an_isolated_leader_serves_only_known_ids() {
    run(3, async |fixture| {
        let published = fixture.cluster.nodes[0].metadata().unwrap();
        let topic = published.image.topics.get_by_name(TOPIC).unwrap();
        let leader = topic.partition(PartitionId(0)).unwrap().leader.0;
        let isolated = format!("node-{leader}");
        let api = &fixture.api;
        assert_eq!(api.call(&isolated, "GET /subjects", "").await.0, 200);
        let mut ips: Vec<_> = fixture.cluster.nodes.iter().map(|node| node.host.ip).collect();
        let ip = ips.remove(leader as usize - 1);
        fixture.net.partition(&[ip], &ips);
        let other = format!("node-{}", leader % 3 + 1);
        while api.register(&other, "second", &schema("second")).await.0 != 200 {}
        let lookup = time::timeout(
            Duration::from_millis(500),
            api.call(&isolated, "GET /schemas/ids/1", ""),
        );
        assert_eq!(lookup.await.unwrap().0, 200);
        assert_eq!(api.call(&isolated, "GET /schemas/ids/2", "").await.0, 500);

        while api.register(&other, ":.other:third", &schema("third")).await.0 != 200 {}
        let target = "GET /schemas/ids/1?subject=third";
        assert_eq!(api.call(&other, target, "").await.1["schema"], schema("third"));
        assert_eq!(api.call(&isolated, target, "").await.0, 500);
        assert_eq!(api.call(&isolated, "GET /schemas/ids/1?subject=first", "").await.0, 200);
    });
}

/// A cluster whose subject `first` has a schema with ID 1.
struct Fixture {
    world: World,
    net: SimNet,
    cluster: Cluster,
    api: Api,
    foreign: ForeignRegistry,
}

fn run(nodes: usize, scenario: impl AsyncFnOnce(&mut Fixture)) {
    run_with(nodes, &[], scenario);
}

fn run_with(nodes: usize, properties: &[(&'static str, &str)], scenario: impl AsyncFnOnce(&mut Fixture)) {
    let has_size = |swarm: &Swarm| swarm.members.len() == nodes;
    let mut swarm = (1..).map(swarm_of).find(has_size).unwrap();
    swarm.set("log.roll.ms", "2000");
    swarm.set("producer.id.expiration.ms", "86400000");
    for &(key, value) in properties {
        swarm.set(key, value);
    }
    sim::run(1, |simulation| async move {
        let world = World::new(&simulation, swarm, false);
        let mut fixture = Fixture {
            net: simulation.net.clone(),
            cluster: Cluster::new(&simulation, &world).unwrap(),
            api: Api::new(&simulation, &world),
            foreign: ForeignRegistry::new(&simulation, &world),
            world: world.clone(),
        };
        Box::pin(node_faults::start(
            &world,
            &mut fixture.cluster,
            &Vec::from_iter(0..nodes),
        ))
        .await;
        let (status, body) = fixture.register("first").await;
        assert_eq!(body["id"], 1, "{status} {body} {:?}", world.verdict.violations());
        time::timeout(RUN_LIMIT, Box::pin(scenario(&mut fixture)))
            .await
            .unwrap();
        assert!(!world.verdict.is_violated(), "{:?}", world.verdict.violations());
    });
}

impl Fixture {
    async fn register(&self, subject: &str) -> (u16, Value) {
        self.api.register(HOST, subject, &schema(subject)).await
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        self.api.call(HOST, &format!("GET {path}"), "").await
    }

    async fn check_loss(&self, message: &str) {
        check_error(self.register("second").await, message);
        check_error(self.get("/subjects").await, message);
        check_error(self.get("/schemas/ids/2").await, message);
        assert_eq!(self.get("/schemas/ids/1").await.1["schema"], schema("first"));
    }

    async fn administer(&mut self, request: impl Request) {
        self.foreign.link.call(Route::Any, &request, NEWEST).await.unwrap();
        time::sleep(Duration::from_secs(1)).await;
    }

    async fn swap(&self, kafka: &KafkaNodes, is_kafka: bool) {
        kafka.swap(&self.net, self.cluster.nodes[0].host.ip, is_kafka);
        time::sleep(Duration::from_secs(5)).await;
    }

    async fn restart(&mut self) {
        node_faults::stop(&self.world, &mut self.cluster, &[0], StopKind::Clean).await;
        node_faults::start(&self.world, &mut self.cluster, &[0]).await;
        time::sleep(Duration::from_secs(1)).await;
    }

    /// Rolls the active segment, waits for the cleaner, and returns the remaining versions.
    async fn compact(&mut self) -> Vec<Version> {
        time::sleep(Duration::from_secs(3)).await;
        let last_offset = self.foreign.append(NOOP, None).await;
        time::sleep(Duration::from_secs(8)).await;
        self.foreign.read_versions(last_offset).await
    }

    /// Produces the batch of another Klamm node that has read the topic up to `decided_at`.
    async fn produce_as_peer(
        &mut self,
        producer_id: ProducerId,
        records: &[(&str, Option<&str>)],
        sequence: i64,
        decided_at: i64,
    ) -> ErrorCode {
        let mut builder = BatchBuilder::new(BatchSpec {
            producer_id,
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(sequence as i32),
            ..BatchSpec::default()
        });
        let stamp = [7, 1, decided_at].map(i64::to_be_bytes);
        let headers = [RecordHeader {
            key: b"klamm.write",
            value: Some(stamp.as_flattened()),
        }];
        let now = self.foreign.link.io().clock.wall();
        for (key, value) in records {
            builder.push_with_headers(now, Some(key.as_bytes()), value.map(str::as_bytes), &headers);
        }
        self.foreign.produce(builder.build()).await.unwrap().0
    }
}

#[track_caller]
fn check_error((status, body): (u16, Value), message: &str) {
    assert!(status == 500 && body.to_string().contains(message), "{status} {body}");
}

fn second_version(doc: &str) -> Version {
    Version {
        subject: "second".to_owned(),
        number: 1,
        id: 2,
        schema: schema(doc),
    }
}

const HOST: &str = "node-1";
