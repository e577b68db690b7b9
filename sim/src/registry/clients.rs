//! The registry's clients. Each request goes to a random broker, and each acknowledged write is read back immediately.

use std::time::Duration;

use futures_util::future::join_all;
use klamm_io::sim::SimRandom;
use klamm_io::{Random, time};
use serde_json::Value;

use super::api::{Api, schema};
use super::model::{Model, Version};
use super::{RETRY_BACKOFF, SHARED_SUBJECT};
use crate::coverage::Coverage;
use crate::world::World;

pub(super) struct Client<'a> {
    world: &'a World,
    api: &'a Api,
    model: &'a Model,
    hosts: Vec<&'a str>,
    random: SimRandom,
    name: String,
    name_count: u64,
}

impl<'a> Client<'a> {
    pub(super) fn new(world: &'a World, api: &'a Api, model: &'a Model, name: &str) -> Self {
        Self {
            world,
            api,
            model,
            hosts: world.swarm.brokers().map(|broker| broker.host.as_str()).collect(),
            random: world.random.fork(name),
            name: name.to_owned(),
            name_count: 0,
        }
    }

    pub(super) async fn run(mut self) {
        while !self.world.phase.is_liveness() {
            // All clients act at the same instants, so that few requests cause many conflicts.
            time::sleep(Duration::from_millis(TICK_MS - self.world.verdict.now_ms() % TICK_MS)).await;
            self.step().await;
        }
    }

    /// Requires that every broker accepts a write and lists every acknowledged schema.
    pub(super) async fn check_all_brokers(&mut self) {
        for host in self.hosts.clone() {
            let name = self.next_name();
            while self.register(host, &name, schema(&name)).await.is_none() {
                time::sleep(RETRY_BACKOFF).await;
            }
            let listing = loop {
                match self.call(host, "GET /schemas?deleted=true", 200).await {
                    Some(listing) => break listing,
                    None => time::sleep(RETRY_BACKOFF).await,
                }
            };
            let listed: Vec<Version> = listing
                .as_array()
                .into_iter()
                .flatten()
                .map(Version::from_json)
                .collect();
            self.model.check_listing(host, &listed);
        }
    }

    /// Returns `None` after a request with an unknown outcome.
    async fn step(&mut self) -> Option<()> {
        let name = self.next_name();
        let subject = if self.random.one_in(3) {
            SHARED_SUBJECT
        } else {
            name.as_str()
        };
        let tick = (self.world.verdict.now_ms() / TICK_MS).to_string();
        let doc = if self.random.one_in(3) { &tick } else { &name };
        let version = self.register(self.pick_host(), subject, schema(doc)).await?;
        let reads = join_all(self.hosts.iter().map(|host| self.read_back(host, &version)));
        // An isolated broker must not stall the workload.
        let _ = time::timeout(Duration::from_secs(1), reads).await;
        if subject == SHARED_SUBJECT || self.random.one_in(2) {
            return Some(());
        }
        self.model.start_deletion(&version);
        self.call(self.pick_host(), &format!("DELETE /subjects/{subject}"), 200)
            .await?;
        self.call(
            self.pick_host(),
            &format!("DELETE /subjects/{subject}?permanent=true"),
            200,
        )
        .await?;
        self.model.finish_deletion(&version);
        self.world.counters.hit(Coverage::SchemaDeleted);
        self.call(
            self.pick_host(),
            &format!("GET /subjects/{subject}/versions?deleted=true"),
            404,
        )
        .await
        .map(drop)
    }

    async fn register(&self, host: &str, subject: &str, schema: String) -> Option<Version> {
        let response = self.api.register(host, subject, &schema).await;
        let body = self.check_status(&format!("{host}: registration in {subject}"), response, 200)?;
        let version = Version {
            subject: subject.to_owned(),
            schema,
            ..Version::from_json(&body)
        };
        self.model.observe(&version);
        self.world.counters.hit(Coverage::SchemaRegistered);
        Some(version)
    }

    async fn read_back(&self, host: &str, written: &Version) -> Option<()> {
        let started_ms = self.world.verdict.now_ms();
        let read = if self.random.one_in(3) {
            let body = self
                .call(host, &format!("GET /schemas/ids/{}", written.id), 200)
                .await?;
            Version {
                schema: Version::from_json(&body).schema,
                ..written.clone()
            }
        } else {
            let target = format!("GET /subjects/{}/versions/latest", written.subject);
            Version::from_json(&self.call(host, &target, 200).await?)
        };
        // A node serves an outdated `latest` only after it has waited in vain for a current state.
        let has_timed_out = self.world.verdict.now_ms() - started_ms >= STALE_READ_WAIT_MS;
        if read.number < written.number && !has_timed_out {
            self.world
                .verdict
                .report("stale reads", format!("{host} returned {read:?} after {written:?}"));
        }
        self.model.observe(&read);
        self.world.counters.hit(Coverage::SchemaReadBack);
        Some(())
    }

    async fn call(&self, host: &str, target: &str, expected: u16) -> Option<Value> {
        self.check_status(
            &format!("{host}: {target}"),
            self.api.call(host, target, "").await,
            expected,
        )
    }

    /// Returns the body of a response with the expected status. The only valid alternative is a server error.
    fn check_status(&self, request: &str, (status, body): (u16, Value), expected: u16) -> Option<Value> {
        if status == expected {
            return Some(body);
        }
        let message = body["message"].as_str().unwrap_or_default();
        if status < 500 || message.contains("restore the topic") {
            self.world
                .verdict
                .report("responses", format!("{request} returned {status} {body}"));
        } else if message.contains("has members") {
            self.world.counters.hit(Coverage::SchemaWriteRejected);
        } else {
            self.world.counters.hit(Coverage::RegistryUnavailable);
        }
        None
    }

    fn pick_host(&self) -> &'a str {
        self.hosts[self.random.below(self.hosts.len() as u64) as usize]
    }

    fn next_name(&mut self) -> String {
        self.name_count += 1;
        format!("{}-{}", self.name, self.name_count)
    }
}

pub(super) const TICK_MS: u64 = 700;
/// The registry's timeout of five seconds, less an allowance for a fast clock.
const STALE_READ_WAIT_MS: u64 = 4500;
