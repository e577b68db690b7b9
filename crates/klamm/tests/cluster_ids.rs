//! Tests that each new cluster has its own ID if no ID is configured, in containers and as the Helm chart formats its pods.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use klamm_io::RealDisk;
use klamm_log::MetaProperties;
use klamm_testkit::{CLUSTER_ID, PipedNode, output};

use crate::process::{klamm, reserve_port_pairs, start_node, tool_command};

pub(crate) fn stored_id(data: &Path) -> String {
    MetaProperties::read(&RealDisk, data).unwrap().unwrap().cluster_id
}

/// Four nodes, of which the first `voter_count` are also controllers.
struct Deployment {
    dir: tempfile::TempDir,
    first_port: u16,
    voter_count: u16,
}

impl Deployment {
    fn new(voter_count: u16) -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            first_port: reserve_port_pairs(6),
            voter_count,
        }
    }

    /// Returns the address of a node's client, controller or metrics listener, for `offset` 0, 1 or 2.
    fn address(&self, id: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 3 * id + offset)
    }

    fn list(&self, count: u16, offset: u16) -> String {
        Vec::from_iter((0..count).map(|id| format!("{id}@{}", self.address(id, offset)))).join(",")
    }

    fn data(&self, id: u16) -> PathBuf {
        self.dir.path().join(format!("data-{id}"))
    }

    fn configure(&self, id: u16, quorum: &str) -> PathBuf {
        let (role, listener) = if id < self.voter_count {
            (",controller", format!(",CONTROLLER://{}", self.address(id, 1)))
        } else {
            ("", String::new())
        };
        let text = format!(
            "node.id={id}\nprocess.roles=broker{role}\nlisteners=PLAINTEXT://{}{listener}\ncontroller.listener.names=CONTROLLER\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT\nsasl.mechanism.controller.protocol=PLAIN\n\
             listener.name.controller.sasl.enabled.mechanisms=PLAIN\nlistener.name.controller.plain.sasl.jaas.config=\
             org.apache.kafka.common.security.plain.PlainLoginModule required username=\"n\" password=\"p\" user_n=\"p\";\n\
             klamm.metrics.listeners={}\nlog.dirs={}\n{quorum}",
            self.address(id, 0),
            self.address(id, 2),
            self.data(id).display()
        );
        let file = self.dir.path().join(format!("{id}.properties"));
        std::fs::write(&file, text).unwrap();
        file
    }

    fn container(&self, id: u16) -> Command {
        let voters = format!("controller.quorum.voters={}", self.list(self.voter_count, 1));
        let mut command = klamm();
        command
            .args(["container", "start", "--mounted"])
            .arg(self.configure(id, &voters));
        command
    }

    fn start_container(&self, id: u16) -> PipedNode {
        PipedNode::start(&mut self.container(id))
    }

    /// Returns the command that formats a pod of the chart, and the pod's properties.
    fn prepare(&self, id: u16, prefix: &str) -> (Command, PathBuf) {
        let servers = Vec::from_iter((0..self.voter_count).map(|id| self.address(id, 1))).join(",");
        let file = self.configure(id, &format!("controller.quorum.bootstrap.servers={servers}"));
        let mut command = klamm();
        command
            .args(["container", "prepare", "--cluster-id-prefix", prefix])
            .arg(&file);
        command.args([
            "--nodes",
            &self.list(4, 2),
            "--controllers",
            &self.list(self.voter_count, 1),
        ]);
        (command, file)
    }

    fn start_pod(&self, id: u16) -> PipedNode {
        let (mut prepare, file) = self.prepare(id, "0123abcd");
        output(&mut prepare);
        start_node(&file)
    }

    /// Starts nodes concurrently, and returns them with their common cluster ID.
    fn start(&self, ids: &[u16], start: fn(&Self, u16) -> PipedNode) -> (Vec<PipedNode>, String) {
        let nodes = thread::scope(|scope| {
            let threads = Vec::from_iter(ids.iter().map(|id| scope.spawn(move || start(self, *id))));
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let cluster_id = stored_id(&self.data(ids[0]));
        for id in ids {
            assert_eq!(stored_id(&self.data(*id)), cluster_id);
        }
        (nodes, cluster_id)
    }

    /// Checks that the first node rejoins after losing its volume, and that new volumes for all nodes get another ID.
    fn check_ids(&self, start: fn(&Self, u16) -> PipedNode) {
        let (mut nodes, first_id) = self.start(&[0, 1, 2, 3], start);
        nodes[0].kill();
        std::fs::remove_dir_all(self.data(0)).unwrap();
        assert_eq!(self.start(&[0], start).1, first_id);
        drop(nodes);
        for id in 0..4 {
            std::fs::remove_dir_all(self.data(id)).unwrap();
        }
        assert_ne!(self.start(&[0, 1, 2, 3], start).1, first_id);
    }
}

#[test]
fn a_profile_rejects_the_next_container_on_its_port() {
    let deployment = Deployment::new(1);
    let tool = |line: &str| {
        let mut command = klamm();
        command
            .args(line.split(' '))
            .env("KLAMM_CONFIG_DIR", deployment.dir.path());
        command
    };
    let staging = deployment.start_container(0);
    output(&mut tool(&format!(
        "profile create staging -b {}",
        deployment.address(0, 0)
    )));
    drop(staging);
    std::fs::remove_dir_all(deployment.data(0)).unwrap();
    let _production = deployment.start(&[0, 1], Deployment::start_container);
    let created = tool("topic create orders --profile staging").output().unwrap();
    let error = String::from_utf8_lossy(&created.stderr);
    assert!(
        !created.status.success() && error.contains(&stored_id(&deployment.data(0))),
        "{error}"
    );
}

#[test]
fn containers_agree_on_a_new_id_and_keep_it() {
    Deployment::new(3).check_ids(Deployment::start_container);
}

#[test]
fn empty_voters_take_the_id_of_a_formatted_one_without_a_quorum() {
    let deployment = Deployment::new(3);
    let start = |deployment: &Deployment, id: u16| {
        let mut container = deployment.container(id);
        PipedNode::start(container.envs((id == 0).then_some(("CLUSTER_ID", CLUSTER_ID))))
    };
    assert_eq!(deployment.start(&[0, 1, 2], start).1, CLUSTER_ID);
}

#[test]
fn a_broker_needs_only_cluster_action_to_request_the_id() {
    let deployment = Deployment::new(1);
    let properties = format!(
        "controller.quorum.voters={}\nauthorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\nallow.everyone.if.no.acl.found=true\n",
        deployment.list(1, 1)
    );
    let start = |id: u16, extra: &str| {
        let file = deployment.configure(id, &format!("{properties}{extra}"));
        PipedNode::start(klamm().args(["container", "start", "--mounted"]).arg(file))
    };
    // The controller listener authenticates every node as `n`, who must be a super user to found the quorum.
    let founder = start(0, "super.users=User:ANONYMOUS;User:n");
    let acl = "--add --allow-principal User:n --operation ClusterAction --cluster";
    output(&mut tool_command(&deployment.address(0, 0), &format!("acls {acl}")));
    founder.stop_cleanly();
    let _nodes = [start(0, ""), start(1, "")];
    assert_eq!(stored_id(&deployment.data(1)), stored_id(&deployment.data(0)));
}

#[test]
fn a_container_that_waits_for_the_id_formats_nothing_and_can_be_stopped() {
    let deployment = Deployment::new(3);
    let waiting = PipedNode::start_until(&mut deployment.container(0), "Start all voters, or set CLUSTER_ID");
    assert_eq!(waiting.stop().code, Some(1));
    assert!(!deployment.data(0).exists());
}

#[test]
fn pods_agree_on_a_new_id_and_keep_it() {
    Deployment::new(3).check_ids(Deployment::start_pod);
}

#[test]
fn a_pod_does_not_take_the_id_of_another_release() {
    let deployment = Deployment::new(1);
    let (mut nodes, cluster_id) = deployment.start(&[0, 1, 2, 3], Deployment::start_pod);
    nodes[3].kill();
    std::fs::remove_dir_all(deployment.data(3)).unwrap();
    let expected = format!("node 0 belongs to the cluster {cluster_id}");
    let _waiting = PipedNode::start_until(&mut deployment.prepare(3, "ffffffff").0, &expected);
    assert!(!deployment.data(3).exists());
}
