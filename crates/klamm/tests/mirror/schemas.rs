//! A schema registry whose topic is a mirror.

use klamm_testkit::{RegistryApi, eventually};
use serde_json::json;

use super::site::Site;
use crate::process::reserve_port_pair;
use crate::schema_registry::registry_node::api_at;

#[test]
fn a_deleted_mirror_is_copied_again_and_stays_read_only_until_its_promotion() {
    let (source, source_api) = start(Site::start_source);
    let (copy, copy_api) = start(Site::start_destination);
    let wait_for_subjects = |expected: &[&str]| {
        eventually("the mirror lists the subjects", || {
            (copy_api.get("/subjects").1 == json!(expected)).then_some(())
        });
    };
    assert_eq!(source_api.register("a", "AVRO", &schema(1)), 1);
    copy.node
        .run_tool(&format!("mirror create m --source 127.0.0.1:{}", source.node.port));
    wait_for_subjects(&["a"]);

    copy.node.run_tool("topics --delete --topic _schemas");
    eventually("the loss is reported", || {
        (copy_api.get("/subjects").0 == 500).then_some(())
    });
    assert_eq!(source_api.register("b", "AVRO", &schema(2)), 2);
    copy.node.run_tool("mirror resume m --topics _schemas");
    wait_for_subjects(&["a", "b"]);
    let (_, body) = copy_api.post("/subjects/c/versions", &json!({"schema": schema(3)}));
    assert!(body.to_string().contains("read-only mirror"), "{body}");

    copy.node.run_tool("mirror promote m");
    assert_eq!(copy_api.register("c", "AVRO", &schema(3)), 3);
}

fn start(start_site: fn(&str) -> Site) -> (Site, RegistryApi) {
    let port = reserve_port_pair();
    (
        start_site(&format!("klamm.schema.registry.listeners=:{port}")),
        api_at(port),
    )
}

fn schema(size: u32) -> String {
    json!({"type": "fixed", "name": "F", "size": size}).to_string()
}
