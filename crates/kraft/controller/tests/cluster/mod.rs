//! A test controller without a quorum: every decision is committed immediately.

use std::sync::Arc;

use klamm_config::{NodeConfig, Properties};
use klamm_controller::{
    Activation, Controller, ControllerCall, ControllerConfig, ControllerRequest, ControllerResponse, RequestContext,
};
use klamm_machine::Machine;
use klamm_metadata::{FEATURES, KRAFT_VERSION, METADATA_VERSION, MetadataImage, MetadataVersion, record_version};
use klamm_protocol::MetadataRecord;
use klamm_protocol::messages::assign_replicas_to_dirs_request::{
    AssignReplicasToDirsRequest, DirectoryData, PartitionData, TopicData,
};
use klamm_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature, Listener};
use klamm_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use klamm_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationResponse, CreateTopicsResponse,
    UpdateFeaturesResponse,
};
use klamm_types::{BrokerEpoch, NodeId, Offset, Timestamp, Uuid};

pub(crate) const CLUSTER_ID: &str = "zTyAKBRDTUeCAo3s8l7wMw";

pub(crate) struct Cluster {
    pub(crate) controller: Controller,
    pub(crate) now: Timestamp,
    pub(crate) next_offset: Offset,
    /// The text form of every record that the controller has written, oldest first.
    pub(crate) log: Vec<String>,
    pub(crate) is_forwarded: bool,
    /// The principal that sends the requests.
    pub(crate) principal: String,
    /// The quorum's current voters.
    pub(crate) voters: Vec<NodeId>,
}

impl Cluster {
    /// Creates the active controller of a cluster formatted at `version`, without brokers.
    pub(crate) fn formatted(version: MetadataVersion, properties: &str) -> Self {
        let mut cluster = Self::empty(properties);
        let feature = MetadataRecord::feature_level;
        let mut bootstrap_records = vec![feature(METADATA_VERSION, version.level())];
        let others = FEATURES.iter().filter(|feature| feature.name != KRAFT_VERSION);
        let others = others.map(|other| (other.name, other.default_level(version)));
        bootstrap_records.extend(
            others
                .filter(|(_, level)| *level > 0)
                .map(|(name, level)| feature(name, level)),
        );
        cluster.request(ControllerCall::Activate(Activation { bootstrap_records }));
        cluster
    }

    /// Creates a 4.0 cluster, in which ELR is disabled, with the unfenced brokers 1 to `brokers`.
    pub(crate) fn with_brokers(brokers: i32, properties: &str) -> Self {
        Self::started(MetadataVersion::V4_0_IV3, brokers, properties)
    }

    /// Like [`Self::with_brokers`], for a cluster formatted at `version`.
    pub(crate) fn started(version: MetadataVersion, brokers: i32, properties: &str) -> Self {
        let mut cluster = Self::formatted(version, properties);
        for id in 1..=brokers {
            cluster.start_broker(id);
        }
        cluster
    }

    pub(crate) fn empty(properties: &str) -> Self {
        Self {
            controller: Controller::new(config(properties), MetadataImage::default()),
            now: Timestamp(1_000_000),
            next_offset: Offset(0),
            log: Vec::new(),
            is_forwarded: false,
            principal: String::new(),
            voters: Vec::new(),
        }
    }

    /// Simulates a node restart: a new controller continues from the committed state.
    pub(crate) fn restart(&mut self) {
        self.restart_with("");
    }

    pub(crate) fn restart_with(&mut self, properties: &str) {
        self.controller = Controller::new(config(properties), self.image().clone());
        self.request(ControllerCall::Activate(Activation::default()));
    }

    pub(crate) fn image(&self) -> &MetadataImage {
        self.controller.image()
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.controller.next_deadline()
    }

    /// Handles a request and commits its records. Returns the records as text, and the response.
    pub(crate) fn request(&mut self, call: impl Into<ControllerCall>) -> (Vec<String>, ControllerResponse) {
        self.request_with_version(15, call)
    }

    pub(crate) fn request_with_version(
        &mut self,
        api_version: i16,
        call: impl Into<ControllerCall>,
    ) -> (Vec<String>, ControllerResponse) {
        let context = RequestContext {
            is_forwarded: self.is_forwarded,
            principal: self.principal.clone(),
            next_offset: self.next_offset,
            kraft_version: 1,
            voters: self.voters.clone(),
            seed: self.next_offset.0 as u64,
            wall_time: self.now,
            ..RequestContext::new(api_version)
        };
        let request = ControllerRequest {
            context,
            call: call.into(),
        };
        let outcome = self.controller.decide(self.now, request);
        if let ControllerResponse::BrokerHeartbeat(response) = &outcome.response {
            let fields = &response.unknown_tagged_fields;
            assert!(fields.is_sorted_by(|a, b| a.0 < b.0), "cannot encode {fields:?}");
        }
        let version = self.image().metadata_version();
        let texts: Vec<String> = outcome.records.iter().map(text).collect();
        for record in &outcome.records {
            // Check that every record can be encoded in a version that nodes at the cluster's `metadata.version` can read.
            let encoded = record.encode(record_version(record, version)).unwrap();
            assert_eq!(&MetadataRecord::decode(&encoded).unwrap().0, record);
            self.controller.replay(self.next_offset, record);
            assert_eq!(self.controller.fault(), None);
            self.next_offset += 1;
        }
        self.controller.commit(self.next_offset);
        self.log.extend(texts.iter().cloned());
        (texts, outcome.response)
    }

    /// Replays and commits a record as if another controller had written it.
    pub(crate) fn write(&mut self, record: &MetadataRecord) {
        self.controller.replay(self.next_offset, record);
        assert_eq!(self.controller.fault(), None);
        self.next_offset += 1;
        self.controller.commit(self.next_offset);
    }

    pub(crate) fn request_response<R>(&mut self, call: impl Into<ControllerCall>) -> R
    where
        R: TryFrom<ControllerResponse, Error = ControllerResponse>,
    {
        R::try_from(self.request(call).1).unwrap()
    }

    /// Sets the level of a feature. Returns the error message, if any.
    pub(crate) fn update_feature(&mut self, name: &str, level: i16, upgrade_type: i8) -> Option<String> {
        let update = FeatureUpdateKey {
            feature: name.to_owned(),
            max_version_level: level,
            upgrade_type,
            ..Default::default()
        };
        let response: UpdateFeaturesResponse = self.request_response(UpdateFeaturesRequest {
            feature_updates: vec![update],
            ..Default::default()
        });
        response.error_message
    }

    /// Registers and unfences a broker, and returns its epoch.
    pub(crate) fn start_broker(&mut self, id: i32) -> i64 {
        let response: BrokerRegistrationResponse = self.request_response(registration(id, 1));
        assert_eq!(response.error_code, 0);
        assert!(!self.heartbeat(id).is_fenced);
        response.broker_epoch
    }

    /// Sends a heartbeat from a broker that is caught up and wants to be unfenced.
    pub(crate) fn heartbeat(&mut self, id: i32) -> BrokerHeartbeatResponse {
        let heartbeat = self.heartbeat_request(id);
        self.request_response(heartbeat)
    }

    pub(crate) fn heartbeat_request(&self, id: i32) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: self.epoch(id).0,
            current_metadata_offset: self.next_offset.0 - 1,
            unknown_tagged_fields: vec![(klamm_protocol::private_tags::CONSENT_TAG, Default::default())],
            ..Default::default()
        }
    }

    /// Builds the request that assigns a broker's replica of a partition of topic `t` to the log directory `id`.
    pub(crate) fn assign_request(&self, broker: i32, partition_index: i32, id: Uuid) -> AssignReplicasToDirsRequest {
        let topic = TopicData {
            topic_id: self.image().topics.id("t").unwrap(),
            partitions: vec![PartitionData {
                partition_index,
                ..Default::default()
            }],
            ..Default::default()
        };
        AssignReplicasToDirsRequest {
            broker_id: broker,
            broker_epoch: self.epoch(broker).0,
            directories: vec![DirectoryData {
                id,
                topics: vec![topic],
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    pub(crate) fn epoch(&self, id: i32) -> BrokerEpoch {
        self.image().cluster.broker(NodeId(id)).unwrap().epoch
    }

    pub(crate) fn create(&mut self, name: &str, partitions: i32, factor: i16) -> CreateTopicsResponse {
        let topic = crate::requests::topic(name, partitions, factor);
        self.request_response(create_request(vec![topic]))
    }

    /// Fences a broker by letting its session expire while the others keep sending heartbeats.
    pub(crate) fn fence_broker(&mut self, id: i32) -> Vec<String> {
        self.now = self.now.plus_ms(8_999);
        let brokers = self.image().cluster.brokers.values();
        let others: Vec<i32> = brokers
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.id.0)
            .collect();
        for other in others.into_iter().filter(|other| *other != id) {
            let _: BrokerHeartbeatResponse = self.request_response(self.heartbeat_request(other));
        }
        self.now = self.now.plus_ms(1);
        let (mut records, _) = self.request(ControllerCall::Deadline);
        records.retain(|record| !record.starts_with("NoOp"));
        records
    }

    /// Returns one line per partition: `leader epoch/partition epoch`, leader, replicas, ISR, ELR and last known ELR.
    pub(crate) fn partitions(&self, topic: &str) -> Vec<String> {
        let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
        let topic = self.image().topics.get_by_name(topic).unwrap();
        let partitions = topic.partitions.values();
        partitions
            .map(|p| {
                format!(
                    "{}/{} leader {} replicas {} isr {} elr {} last {}",
                    p.leader_epoch,
                    p.partition_epoch,
                    p.leader,
                    ids(&p.replicas),
                    ids(&p.isr),
                    ids(&p.elr),
                    ids(&p.last_known_elr)
                )
            })
            .collect()
    }
}

pub(crate) fn create_request(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
    CreateTopicsRequest {
        topics,
        ..Default::default()
    }
}

/// Builds the registration request for an incarnation of a broker with one log directory.
pub(crate) fn registration(id: i32, incarnation: u64) -> BrokerRegistrationRequest {
    let feature = |name: &str, min: i16, max: i16| Feature {
        name: name.to_owned(),
        min_supported_version: min,
        max_supported_version: max,
        ..Default::default()
    };
    let mut features = vec![feature(METADATA_VERSION, 7, 33)];
    features.extend(
        FEATURES
            .iter()
            .map(|other| feature(other.name, 0, other.latest_production)),
    );
    BrokerRegistrationRequest {
        broker_id: id,
        cluster_id: CLUSTER_ID.to_owned(),
        incarnation_id: Uuid::from_u64_pair(id as u64, incarnation),
        listeners: vec![Listener {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            port: 9092,
            ..Default::default()
        }],
        features,
        log_dirs: vec![directory(id)],
        previous_broker_epoch: -1,
        ..Default::default()
    }
}

pub(crate) fn directory(id: i32) -> Uuid {
    Uuid::from_u64_pair(1_000, id as u64)
}

/// Formats a record as its type followed by its fields as Kafka's tools print them, omitting default values.
pub(crate) fn text(record: &MetadataRecord) -> String {
    let debug = format!("{record:?}");
    let name = debug.split('(').next().unwrap_or_default();
    let version = record_version(record, MetadataVersion::LATEST_PRODUCTION);
    format!("{name} {}", record.to_json(version))
}

/// Returns the configuration of node 1, a combined broker and controller.
fn config(properties: &str) -> ControllerConfig {
    let defaults = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
                    controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\n";
    let text = format!("{defaults}{properties}");
    let properties = Properties::parse(text.as_bytes()).unwrap();
    let node = NodeConfig::from_properties(&properties, &[]).unwrap();
    ControllerConfig::new(Arc::new(node), CLUSTER_ID)
}
