//! A schema registry whose topic is a mirror.

use klamm_testkit::{RegistryApi, eventually};
use serde_json::json;

use super::site::{Site, assert_finding};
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

    assert_finding(
        &copy.mirror("promote m", 0)["notes"],
        "setting",
        &["compatibility.level"],
    );
    assert_eq!(copy_api.register("c", "AVRO", &schema(3)), 3);
}

#[test]
fn new_ids_avoid_those_that_a_lagging_copy_has_missed() {
    let (source, source_api) = start(Site::start_source);
    let (mut copy, copy_api) = start(Site::start_destination);
    assert_eq!(source_api.register("a", "AVRO", &schema(1)), 1);
    copy.create_mirror(&source, "main");
    copy.mirror("status main --wait --timeout 120", 0);
    copy.mirror("pause main --topics _schemas", 0);
    assert_eq!(source_api.register("b", "AVRO", &schema(2)), 2);
    assert_eq!(source_api.register(":.eu:b", "AVRO", &schema(2)), 1);
    copy.mirror("failover main", 0);

    let first = copy_api.register("c", "AVRO", &schema(3));
    assert!(first > FLOOR, "{first}");
    assert_eq!(copy_api.get("/schemas/ids/2").0, 404);
    assert_eq!(copy_api.register("d", "AVRO", &schema(1)), 1);
    // The IDs skip ahead only once, and in every context.
    copy.mirror("delete main", 0);
    copy.node.kill();
    copy.node.start();
    assert_eq!(copy_api.register("e", "AVRO", &schema(4)), first + 1);
    assert_eq!(copy_api.register(":.eu:c", "AVRO", &schema(3)), first);
}

#[test]
fn new_ids_avoid_those_of_a_source_whose_schemas_are_not_mirrored() {
    let (source, source_api) = start(Site::start_source);
    assert_eq!(source_api.register("a", "AVRO", &schema(1)), 1);
    source.create_topics(&["orders"]);
    for lines in [&[][..], &["failover main", "delete main"]] {
        let (copy, copy_api) = start(Site::start_destination);
        copy.create_mirror(&source, "main --topics orders");
        for line in lines {
            copy.mirror(line, 0);
        }
        let id = copy_api.register("b", "AVRO", &schema(2));
        assert!(id > FLOOR, "{lines:?}: {id}");
        assert_eq!(copy_api.get("/schemas/ids/1").0, 404);
    }
}

#[test]
fn records_are_unproven_until_the_schemas_are_mirrored_or_excluded() {
    let source = Site::start_source("");
    let copy = Site::start_destination("");
    source.create_topics(&["a", "b", "c", "d", "_schemas"]);
    let created = copy.create_mirror(&source, "main --topics a,b,c");
    assert_finding(&created["notes"], "missing-topic", &["schemas are not copied"]);
    let promoted = copy.mirror("promote main --topics a", 2);
    assert_finding(&promoted["checklist"][0]["differences"], "missing-topic", &["_schemas"]);
    copy.create_mirror(&source, "plain --topics d --exclude-topics _schemas");
    copy.mirror("promote plain", 0);
    copy.create_mirror(&source, "registry --topics _schemas");
    copy.mirror("promote main --topics b", 0);
    copy.mirror("promote registry", 0);
    copy.mirror("promote main --topics c", 0);
}

#[test]
fn records_are_unproven_while_the_copy_lacks_schemas() {
    let (source, copy) = Site::start_mirrored(&["a", "b", "c", "_schemas"]);
    copy.mirror("pause main --topics _schemas", 0);
    source.append("_schemas", 10..11);
    assert_finding(
        &copy.mirror("promote main --topics a", 2)["notes"],
        "missing-topic",
        &["newest schemas"],
    );
    copy.mirror("resume main --topics _schemas", 0);
    copy.mirror("promote main --topics _schemas", 0);
    copy.mirror("promote main --topics b", 0);
    source.append("_schemas", 11..12);
    copy.append("_schemas", 11..12);
    copy.mirror("promote main --topics c", 2);
}

#[test]
fn the_failback_of_a_wave_needs_no_copy_of_schemas_that_have_not_moved() {
    let (old, new) = Site::start_mirrored(&["a", "_schemas"]);
    new.mirror("promote main --topics a", 0);
    old.create_mirror(&new, "back --reverse --topics a");
    old.mirror("promote back", 0);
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

const FLOOR: i32 = 1_000_000_000;
