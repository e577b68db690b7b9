//! Tests that every node of a cluster accepts writes and reads those of the others, also after the topic's leader is killed.

use klamm_testkit::{ProcessCluster, eventually};
use serde_json::json;

use super::registry_node::api_at;
use crate::process::{klamm, reserve_port_pair};

#[test]
fn every_node_reads_every_write_before_and_after_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| reserve_port_pair());
    let mut cluster = ProcessCluster::start(dir.path(), 3, klamm, |id| {
        format!(
            "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT\noffsets.topic.num.partitions=1\n\
             klamm.schema.registry.listeners=:{}",
            ports[id - 1]
        )
    });
    let mut apis = Vec::from(ports.map(api_at));
    let schema = |size: usize| format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#);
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
