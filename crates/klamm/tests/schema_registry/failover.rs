//! Tests that every node of a cluster accepts writes and reads those of the others, also after the topic's leader is killed,
//! and that the nodes restore the records that the topic loses.

use std::path::Path;

use klamm_testkit::{ProcessCluster, RegistryApi, Signal, combined_output, eventually};
use serde_json::json;

use super::registry_node::{RegistryNode, api_at};
use crate::process::{klamm, reserve_port_pair};

#[test]
fn every_node_reads_every_write_before_and_after_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, mut apis) = start_cluster(dir.path());
    for (size, writer) in (1..).zip(&apis) {
        let id = writer.register(&format!("s{size}"), "AVRO", &schema(size));
        assert_eq!(usize::try_from(id), Ok(size));
        for reader in &apis {
            assert_eq!(reader.get(&format!("/subjects/s{size}/versions/latest")).1["id"], id);
        }
    }

    let description = cluster.nodes[0].run_tool("topics --describe --topic _schemas");
    assert!(description.contains("ReplicationFactor: 3"), "{description}");
    let leader: usize = description.split_once("Leader: ").unwrap().1[..1].parse().unwrap();
    cluster.nodes[leader - 1].kill();
    apis.remove(leader - 1);
    let id = eventually("a new leader accepts the schema", || {
        let (status, body) = apis[0].post("/subjects/s4/versions", &json!({"schema": schema(4)}));
        assert!(status == 200 || status >= 500, "{body}");
        body["id"].as_u64()
    });
    for api in &apis {
        for (id, size) in [(1, 1), (2, 2), (3, 3), (id, 4)] {
            let (_, body) = eventually("the node has found the new leader", || {
                Some(api.get(&format!("/schemas/ids/{id}"))).filter(|(status, _)| *status < 500)
            });
            assert_eq!(body["schema"], schema(size));
        }
    }
}

#[test]
fn produce_finds_the_subject_while_a_crashed_broker_is_still_listed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, apis) = start_cluster(dir.path());
    for topic in ["t", "_schemas --config cleanup.policy=compact"] {
        cluster.nodes[0].run_tool(&format!("topics --create --replica-assignment 1 --topic {topic}"));
    }
    apis[0].register("t-value", "AVRO", "\"long\"");
    // Without a quorum, no controller fences the brokers.
    cluster.nodes[1].process.as_ref().unwrap().signal(Signal::STOP);
    cluster.nodes[2].kill();
    let output = cluster.tool_at(&cluster.nodes[0].broker(), "produce", "", &["t"], "not a number");
    let printed = combined_output(&output, false);
    assert!(printed.contains("Cannot produce line 1"), "{printed}");
}

#[test]
fn the_reads_of_a_deserializer_need_no_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, apis) = start_cluster(dir.path());
    let api = &apis[0];
    api.register("common", "AVRO", &schema(1));
    let order = json!({"schema": r#"["null","F"]"#, "references": [{"name": "F", "subject": "common", "version": 1}]});
    assert_eq!(api.post("/subjects/orders-value/versions", &order).0, 200);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    assert_eq!(api.get("/subjects/common/versions/2").0, 500);
    for path in [
        "/associations/resources/-/orders?resourceType=topic&associationType=value",
        "/schemas/ids/2?subject=orders-value",
        "/contexts/:.:/schemas/ids/2?subject=copy-value",
        "/subjects/common/versions/1?deleted=true",
        "/subjects/common/versions/latest",
    ] {
        assert_eq!(api.get(path).0, 200, "{path}");
    }
    assert_eq!(api.post("/subjects/orders-value", &order).1["version"], 1);
}

#[test]
fn a_peer_restores_the_schemas_that_an_unclean_election_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, apis) = start_cluster(dir.path());
    cluster.nodes[0].run_tool(
        "topics --create --topic _schemas --replica-assignment 2:3 --config cleanup.policy=compact \
         --config unclean.leader.election.enable=true",
    );
    assert_eq!(apis[0].register("s1", "AVRO", &schema(1)), 1);
    cluster.nodes[2].stop();
    assert_eq!(apis[0].register("s2", "AVRO", &schema(2)), 2);
    cluster.nodes[1].stop();
    cluster.nodes[2].start();
    for api in [&apis[2], &apis[0]] {
        eventually("the node lists both subjects", || {
            (api.get("/subjects").1 == json!(["s1", "s2"])).then_some(())
        });
    }
    assert_eq!(apis[2].register("s3", "AVRO", &schema(3)), 3);
}

#[test]
fn deleted_records_are_exported_and_restored_before_the_start_offset_is_accepted() {
    let mut node = RegistryNode::start("");
    assert_eq!(node.api.register("first", "AVRO", &schema(1)), 1);
    let offsets = node.dir.path().join("offsets.json");
    let partitions = json!({"version": 1, "partitions": [{"topic": "_schemas", "partition": 0, "offset": 3}]});
    std::fs::write(&offsets, partitions.to_string()).unwrap();
    node.run("configs --alter --topic _schemas --add-config cleanup.policy=delete");
    node.run(&format!("delete-records --offset-json-file {}", offsets.display()));
    let setting = "klamm.schema.registry.accepted.start.offset=3";
    eventually("the loss is reported", || {
        node.api.get("/subjects").1.to_string().contains(setting).then_some(())
    });
    assert!(node.run("export --only schemas").contains("\"first\""));

    node.run("configs --alter --topic _schemas --add-config cleanup.policy=compact");
    // The claim, the ID's marker and the schema.
    assert!(node.node().consume("_schemas", 3).concat().contains("\"first\""));
    let process = &mut node.cluster.nodes[0];
    process.stop();
    let properties = std::fs::read_to_string(&process.config).unwrap();
    std::fs::write(&process.config, format!("{properties}\n{setting}\n")).unwrap();
    process.start();
    assert_eq!(node.api.register("second", "AVRO", &schema(2)), 2);
    assert_eq!(node.api.get("/schemas/ids/1").1["schema"], schema(1));
}

fn start_cluster(dir: &Path) -> (ProcessCluster, Vec<RegistryApi>) {
    let ports = [(); 3].map(|()| reserve_port_pair());
    let cluster = ProcessCluster::start(dir, 3, klamm, |id| {
        format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\noffsets.topic.num.partitions=1\n\
             klamm.schema.registry.listeners=:{}",
            ports[id - 1]
        )
    });
    (cluster, Vec::from(ports.map(api_at)))
}

fn schema(size: usize) -> String {
    format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#)
}
