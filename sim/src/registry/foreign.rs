//! A model of Confluent's registry: it joins its group, appends a NOOP, reads the topic up to it, registers a schema without
//! any condition, and leaves. It writes only while it is a member.

use std::time::Duration;

use klamm_builders::requests;
use klamm_client::{fetched_bytes, fetched_partition};
use klamm_io::sim::Simulation;
use klamm_io::{Random, time};
use klamm_protocol::messages::{DescribeGroupsRequest, JoinGroupRequest, SyncGroupRequest};
use klamm_records::{BatchBuilder, BatchSpec, Batches, DecompressionLimits};
use klamm_types::{ErrorCode, ProducerEpoch, ProducerId, Sequence, Uuid};
use serde_json::{Value, json};

use super::api::schema;
use super::model::{Model, Version};
use super::{RETRY_BACKOFF, SHARED_SUBJECT, TOPIC};
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};
use crate::world::World;

pub(super) struct ForeignRegistry {
    world: World,
    pub(super) link: Link,
    member_id: String,
    next_sequence: Sequence,
}

impl ForeignRegistry {
    pub(super) fn new(simulation: &Simulation, world: &World) -> Self {
        Self {
            world: world.clone(),
            link: Link::new(&world.swarm, simulation.host("foreign").io(), "foreign"),
            member_id: String::new(),
            next_sequence: Sequence(0),
        }
    }

    pub(super) async fn run(&mut self, model: &Model) {
        let random = self.world.random.fork("foreign");
        time::sleep(Duration::from_millis(random.between(1000, 6000))).await;
        while !self.world.phase.is_liveness() {
            if self.find_topic().await.is_some() {
                self.join().await;
                self.register(model).await;
                time::sleep(Duration::from_millis(random.below(500))).await;
                self.leave().await;
            }
            time::sleep(Duration::from_millis(random.between(4000, 7000))).await;
        }
    }

    async fn register(&mut self, model: &Model) {
        let noop_offset = self.append(NOOP, None).await;
        let stored = self.read_versions(noop_offset).await;
        let shared = stored.iter().filter(|version| version.subject == SHARED_SUBJECT);
        let version = Version {
            subject: SHARED_SUBJECT.to_owned(),
            number: shared.map(|version| version.number).fold(0, i64::max) + 1,
            // The real registry reuses the IDs that compaction has removed, which Klamm cannot prevent.
            id: stored
                .iter()
                .map(|version| version.id)
                .fold(model.deleted_id_max.get(), i64::max)
                + 1,
            schema: schema(&format!("foreign-{noop_offset}")),
        };
        let (key, value) = schema_record(&version);
        self.append(&key, Some(&value)).await;
        self.world
            .verdict
            .trace(|| format!("the other registry wrote {version:?}"));
        self.world.counters.hit(Coverage::ForeignSchemaRegistered);
        model.observe(&version);
    }

    pub(super) async fn join(&mut self) {
        while self.try_join().await.is_none() {
            time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Removes all members, including those whose response was lost.
    pub(super) async fn leave(&mut self) {
        self.member_id.clear();
        while self.remove_members().await != Some(0) {
            time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Appends a record exactly once, and returns its offset.
    pub(super) async fn append(&mut self, key: &str, value: Option<&str>) -> i64 {
        let mut builder = BatchBuilder::new(BatchSpec {
            producer_id: ProducerId(1),
            producer_epoch: ProducerEpoch(0),
            base_sequence: self.next_sequence,
            ..BatchSpec::default()
        });
        self.next_sequence = self.next_sequence.plus(1);
        builder.push(
            self.link.io().clock.wall(),
            Some(key.as_bytes()),
            value.map(str::as_bytes),
        );
        let batch = builder.build();
        loop {
            match self.produce(batch.clone()).await {
                Some((ErrorCode::NONE, offset)) => return offset,
                _ => time::sleep(RETRY_BACKOFF).await,
            }
        }
    }

    pub(super) async fn produce(&mut self, batch: Vec<u8>) -> Option<(ErrorCode, i64)> {
        let topic_id = self.find_topic().await?;
        let request = requests::produce(topic_id, 0, batch, -1, 2000);
        let mut response = self
            .link
            .call(Route::Leader(topic_id, 0), &request, NEWEST)
            .await
            .ok()?;
        let result = response.responses.pop()?.partition_responses.pop()?;
        self.link.handle_error(ErrorCode(result.error_code));
        Some((ErrorCode(result.error_code), result.base_offset))
    }

    /// Returns the values of the SCHEMA records, at least up to `last_offset`.
    pub(super) async fn read_versions(&mut self, last_offset: i64) -> Vec<Version> {
        let mut versions = Vec::new();
        let mut offset = 0;
        while offset <= last_offset {
            match self.fetch(offset, &mut versions).await {
                Some(next) => offset = next,
                None => time::sleep(RETRY_BACKOFF).await,
            }
        }
        versions
    }

    async fn fetch(&mut self, offset: i64, versions: &mut Vec<Version>) -> Option<i64> {
        let topic_id = self.find_topic().await?;
        let request = requests::fetch(topic_id, 0, offset, 1 << 20);
        let data = fetched_partition(
            self.link
                .call(Route::Leader(topic_id, 0), &request, NEWEST)
                .await
                .ok()?,
        )?;
        self.link.check("Fetch", data.error_code).ok()?;
        let mut next = None;
        for batch in Batches::new(fetched_bytes(&data)).map_while(Result::ok) {
            let mut records = batch.records(&DecompressionLimits::default()).ok()?;
            while let Some(record) = records.next_record().ok()? {
                let value: Option<Value> = serde_json::from_slice(record.value.unwrap_or_default()).ok();
                versions.extend(
                    value
                        .iter()
                        .filter(|value| value["schema"].is_string())
                        .map(Version::from_json),
                );
            }
            next = Some(batch.next_offset().0);
        }
        next
    }

    async fn find_topic(&mut self) -> Option<Uuid> {
        let request = klamm_client::requests::metadata(Some([TOPIC]), false);
        let topic = self.link.call(Route::Any, &request, NEWEST).await.ok()?.topics.pop()?;
        (topic.error_code == 0).then_some(topic.topic_id)
    }

    async fn try_join(&mut self) -> Option<()> {
        let request = JoinGroupRequest {
            group_id: GROUP.to_owned(),
            member_id: self.member_id.clone(),
            // The session outlasts the run, so the model needs no heartbeats.
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 1000,
            protocol_type: "sr".to_owned(),
            protocols: vec![requests::group_protocol("v0", Vec::new())],
            ..Default::default()
        };
        let joined = self.link.call(COORDINATOR, &request, NEWEST).await.ok()?;
        match ErrorCode(joined.error_code) {
            ErrorCode::MEMBER_ID_REQUIRED => self.member_id.clone_from(&joined.member_id),
            ErrorCode::UNKNOWN_MEMBER_ID => self.member_id.clear(),
            _ => {}
        }
        self.link.check("JoinGroup", joined.error_code).ok()?;
        let request = SyncGroupRequest {
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            assignments: vec![requests::member_assignment(&self.member_id, b"{}")],
            ..requests::sync_group(GROUP, &self.member_id, joined.generation_id)
        };
        let synced = self.link.call(COORDINATOR, &request, NEWEST).await.ok()?;
        self.link.check("SyncGroup", synced.error_code).ok()
    }

    /// Returns the number of members that the group had.
    async fn remove_members(&mut self) -> Option<usize> {
        let request = DescribeGroupsRequest {
            groups: vec![GROUP.to_owned()],
            ..Default::default()
        };
        // Up to version 5, a missing group is reported as a group without members.
        let group = self.link.call(COORDINATOR, &request, 5).await.ok()?.groups.pop()?;
        self.link.check("DescribeGroups", group.error_code).ok()?;
        for member in &group.members {
            let request = requests::leave_group(GROUP, member.member_id.clone(), None);
            self.link.call(COORDINATOR, &request, NEWEST).await.ok()?;
        }
        Some(group.members.len())
    }
}

/// Returns the key and the value of a SCHEMA record.
pub(super) fn schema_record(version: &Version) -> (String, String) {
    let Version {
        subject,
        number,
        id,
        schema,
    } = version;
    let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": number, "magic": 1 });
    let value = json!({ "subject": subject, "version": number, "id": id, "schema": schema, "deleted": false });
    (key.to_string(), value.to_string())
}

pub(super) const NOOP: &str = r#"{"keytype":"NOOP","magic":0}"#;
const GROUP: &str = "schema-registry";
const COORDINATOR: Route<'static> = Route::Coordinator(GROUP);
