//! Defines the sets of ACLs (grants) under which the authorization test runs its client, one set at a time.

use anyhow::{Result, ensure};
use klamm_testkit::{Connection, wait_while};
use serde_json::{Value, json};

use super::{CLIENT_ADDRESS, POLL_INTERVAL, TIMEOUT};
use crate::node::Node;
use crate::wire::WIRE;

pub(super) const TOPIC: &str = "ledger";
/// A topic that does not exist.
pub(super) const MISSING_TOPIC: &str = "ledger-2";
pub(super) const GROUP: &str = "readers";
pub(super) const TRANSACTIONAL_ID: &str = "writer";

/// A set of ACLs under which the client's requests are tested.
pub(super) struct Grant {
    pub(super) name: &'static str,
    acls: &'static [Acl],
}

/// Resource type, name, pattern type, operation and permission, using Kafka's numeric codes.
type Acl = (i8, &'static str, i8, i8, i8);

const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const ALL: i8 = 2;

const fn topic(operation: i8) -> [Acl; 2] {
    [
        (2, TOPIC, LITERAL, operation, ALLOW),
        (2, MISSING_TOPIC, LITERAL, operation, ALLOW),
    ]
}

const fn group(operation: i8) -> [Acl; 1] {
    [(3, GROUP, LITERAL, operation, ALLOW)]
}

const fn cluster(operation: i8) -> [Acl; 1] {
    [(4, "kafka-cluster", LITERAL, operation, ALLOW)]
}

const fn transactional_id(operation: i8) -> [Acl; 1] {
    [(5, TRANSACTIONAL_ID, LITERAL, operation, ALLOW)]
}

const fn grant(name: &'static str, acls: &'static [Acl]) -> Grant {
    Grant { name, acls }
}

pub(super) const GRANTS: &[Grant] = &[
    grant("nothing", &[]),
    grant("Topic Read", &topic(3)),
    grant("Topic Write", &topic(4)),
    grant("Topic Create", &topic(5)),
    grant("Topic Delete", &topic(6)),
    grant("Topic Alter", &topic(7)),
    grant("Topic Describe", &topic(8)),
    grant("Topic DescribeConfigs", &topic(10)),
    grant("Topic AlterConfigs", &topic(11)),
    grant("Group Read", &group(3)),
    grant("Group Delete", &group(6)),
    grant("Group Describe", &group(8)),
    grant("Group DescribeConfigs", &group(10)),
    grant("Group AlterConfigs", &group(11)),
    grant("Cluster Create", &cluster(5)),
    grant("Cluster Alter", &cluster(7)),
    grant("Cluster Describe", &cluster(8)),
    grant("Cluster ClusterAction", &cluster(9)),
    grant("Cluster DescribeConfigs", &cluster(10)),
    grant("Cluster AlterConfigs", &cluster(11)),
    grant("Cluster IdempotentWrite", &cluster(12)),
    grant("TransactionalId Write", &transactional_id(4)),
    grant("TransactionalId Describe", &transactional_id(8)),
    grant("TransactionalId TwoPhaseCommit", &transactional_id(15)),
    grant(
        "Group Read + Topic Read",
        &[(3, GROUP, LITERAL, 3, ALLOW), (2, TOPIC, LITERAL, 3, ALLOW)],
    ),
    grant(
        "Group Describe + Topic Describe",
        &[(3, GROUP, LITERAL, 8, ALLOW), (2, TOPIC, LITERAL, 8, ALLOW)],
    ),
    grant(
        "Group Delete + Topic Read",
        &[(3, GROUP, LITERAL, 6, ALLOW), (2, TOPIC, LITERAL, 3, ALLOW)],
    ),
    grant(
        "TransactionalId Write + Topic Write",
        &[(5, TRANSACTIONAL_ID, LITERAL, 4, ALLOW), (2, TOPIC, LITERAL, 4, ALLOW)],
    ),
    grant(
        "TransactionalId Write + Group Read + Topic Read",
        &[
            (5, TRANSACTIONAL_ID, LITERAL, 4, ALLOW),
            (3, GROUP, LITERAL, 3, ALLOW),
            (2, TOPIC, LITERAL, 3, ALLOW),
        ],
    ),
    grant(
        "All of each by prefix",
        &[
            (2, "led", PREFIXED, ALL, ALLOW),
            (3, "r", PREFIXED, ALL, ALLOW),
            (5, "writer", PREFIXED, ALL, ALLOW),
        ],
    ),
    grant(
        "All of each by wildcard, but Topic Describe by prefix",
        &[
            (2, "*", LITERAL, ALL, ALLOW),
            (3, "*", LITERAL, ALL, ALLOW),
            (4, "kafka-cluster", LITERAL, ALL, ALLOW),
            (5, "*", LITERAL, ALL, ALLOW),
            (2, "ledger", PREFIXED, 8, DENY),
        ],
    ),
    grant(
        "All of each by wildcard, but Topic Read and Write, Group Read",
        &[
            (2, "*", LITERAL, ALL, ALLOW),
            (3, "*", LITERAL, ALL, ALLOW),
            (5, "*", LITERAL, ALL, ALLOW),
            (2, TOPIC, LITERAL, 3, DENY),
            (2, "*", LITERAL, 4, DENY),
            (3, GROUP, LITERAL, 3, DENY),
        ],
    ),
    grant(
        "All",
        &[
            (2, "*", LITERAL, ALL, ALLOW),
            (3, "*", LITERAL, ALL, ALLOW),
            (4, "kafka-cluster", LITERAL, ALL, ALLOW),
            (5, "*", LITERAL, ALL, ALLOW),
        ],
    ),
];

/// Allows all operations from 127.0.0.1, the address of the node itself and of the administrator.
pub(super) fn allow_node(administrator: &mut Connection) -> Result<()> {
    let all = [(2, "*"), (3, "*"), (4, "kafka-cluster"), (5, "*")];
    let acls = all.map(|(resource_type, name)| creation("127.0.0.1", &(resource_type, name, LITERAL, ALL, ALLOW)));
    create(administrator, acls.into())
}

impl Grant {
    pub(super) fn apply(&self, node: &Node) -> Result<()> {
        let host = CLIENT_ADDRESS.to_string();
        let acls: Vec<Value> = self.acls.iter().map(|acl| creation(&host, acl)).collect();
        if !acls.is_empty() {
            create(&mut node.connect()?, acls)?;
        }
        wait_for_acl_count(node, self.acls.len())
    }

    pub(super) fn revoke(node: &Node) -> Result<()> {
        let request = json!({"filters": [filter()]});
        let response = node.connect()?.call_json("DeleteAcls", 3, &request)?;
        ensure!(response["filterResults"][0]["errorCode"] == 0, "{response}");
        wait_for_acl_count(node, 0)
    }
}

fn creation(host: &str, (resource_type, name, pattern, operation, permission): &Acl) -> Value {
    json!({"resourceType": resource_type, "resourceName": name, "resourcePatternType": pattern, "principal": "User:ANONYMOUS",
        "host": host, "operation": operation, "permissionType": permission})
}

fn create(administrator: &mut Connection, acls: Vec<Value>) -> Result<()> {
    let response = administrator.call_json("CreateAcls", 3, &json!({"creations": acls}))?;
    let results = response["results"].as_array().cloned().unwrap_or_default();
    ensure!(results.iter().all(|result| result["errorCode"] == 0), "{response}");
    Ok(())
}

/// Returns a filter that matches all ACLs of the client.
fn filter() -> Value {
    json!({"resourceTypeFilter": 1, "resourceNameFilter": null, "patternTypeFilter": 1, "principalFilter": null,
        "hostFilter": CLIENT_ADDRESS.to_string(), "operation": 1, "permissionType": 1})
}

/// Waits until both the broker and the controller report `count` ACLs for the client.
fn wait_for_acl_count(node: &Node, count: usize) -> Result<()> {
    for port in [node.broker_port, node.controller_port] {
        let mut connection = WIRE.connect(port)?;
        wait_while(TIMEOUT, POLL_INTERVAL, || {
            let response = connection.call_json("DescribeAcls", 3, &filter())?;
            let resources = response["resources"].as_array().cloned().unwrap_or_default();
            let counts = resources
                .iter()
                .map(|resource| resource["acls"].as_array().map_or(0, Vec::len));
            let is_pending = response["errorCode"] != 0 || counts.sum::<usize>() != count;
            Ok(is_pending.then(|| format!("timed out waiting for the ACLs: {response}")))
        })?;
    }
    Ok(())
}
