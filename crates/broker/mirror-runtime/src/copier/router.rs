//! Finds the source's leaders for the partitions of one mirror on one thread, and shares their links.
//!
//! Partitions that start over together share one Metadata request and one connection attempt per broker, including a failed
//! one. A link closes with its last partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use klamm_client::{Client, ClientError, Endpoint, LeaderCache};
use klamm_io::{Io, Monotonic, time};
use klamm_mirror::{Definition, FailureKind, TopicEntry};
use klamm_types::{ErrorCode, LeaderEpoch, TopicPartition, Uuid};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::budget::FetchBudget;
use super::interruption::{Interruption, Result};
use super::link::{Link, SourceLeader};
use super::peers;
use crate::source::{Source, TokenCache};

pub(super) struct Router {
    io: Io,
    pub(super) definition: Definition,
    sources_dir: String,
    tokens: Arc<TokenCache>,
    budget: Arc<FetchBudget>,
    /// Lets one of the thread's partitions at a time append a large response.
    pub(super) append_turn: Arc<Semaphore>,
    /// The topics of the next Metadata request.
    wanted_topics: Mutex<BTreeSet<String>>,
    lookup: tokio::sync::Mutex<Lookup>,
    /// The links by broker ID, and by whether their topics have IDs.
    links: Mutex<BTreeMap<(i32, bool), SharedSlot>>,
}

type SharedSlot = Arc<tokio::sync::Mutex<LinkSlot>>;

#[derive(Default)]
struct LinkSlot {
    link: Weak<Link>,
    failure: Option<(Monotonic, ClientError)>,
}

/// The last Metadata request and its result.
#[derive(Default)]
struct Lookup {
    source: Option<(Monotonic, Source)>,
    topics: BTreeSet<String>,
    result: Option<(Monotonic, Result<Arc<Routes>>)>,
}

struct Routes {
    leaders: LeaderCache,
    brokers: BTreeMap<i32, Endpoint>,
    client: Client,
}

impl Router {
    pub(super) fn new(
        io: &Io,
        definition: &Definition,
        sources_dir: String,
        tokens: Arc<TokenCache>,
        budget: &Arc<FetchBudget>,
    ) -> Self {
        Self {
            io: io.clone(),
            definition: definition.clone(),
            sources_dir,
            tokens,
            budget: budget.clone(),
            append_turn: Arc::new(Semaphore::new(1)),
            wanted_topics: Mutex::default(),
            lookup: tokio::sync::Mutex::default(),
            links: Mutex::default(),
        }
    }

    pub(super) async fn connect(&self, entry: &TopicEntry, name: &TopicPartition) -> Result<SourceLeader> {
        let routes = self.look_up(&name.topic).await?;
        let topic_id = routes.check_identity(entry, name.partition.0)?;
        let no_leader = || Interruption::Retry("the partition has no leader in the source".to_owned());
        let leader = routes
            .leaders
            .leader(&name.topic, name.partition.0)
            .ok_or_else(no_leader)?;
        let endpoint = routes.brokers.get(&leader.node).ok_or_else(no_leader)?;
        let has_topic_id = topic_id.is_some();
        Ok(SourceLeader {
            link: self.link((leader.node, has_topic_id), endpoint, &routes).await?,
            name: name.clone(),
            topic_id: topic_id.unwrap_or(entry.topic_id),
            has_topic_id,
            epoch: LeaderEpoch(leader.epoch),
        })
    }

    /// Returns the result of a request for `topic` that completes after this call.
    async fn look_up(&self, topic: &str) -> Result<Arc<Routes>> {
        let called_at = self.io.clock.monotonic();
        self.wanted_topics.lock().insert(topic.to_owned());
        let mut lookup = self.lookup.lock().await;
        if let Some((completed_at, result)) = &lookup.result {
            if *completed_at > called_at && lookup.topics.contains(topic) {
                return result.clone();
            }
            time::sleep_until(&*self.io.clock, completed_at.plus(RETRY_INTERVAL)).await;
        }
        // The topics stay in the set until the request completes, because this task may be aborted.
        let mut topics = self.wanted_topics.lock().clone();
        topics.insert(topic.to_owned());
        let request = Box::pin(self.request_routes(&mut lookup.source, topics.iter().cloned().collect()));
        let timed_out = |_| {
            Err(Interruption::Retry(format!(
                "the source {} does not respond",
                self.definition.source
            )))
        };
        let result = time::timeout(LOOKUP_TIMEOUT, request).await.unwrap_or_else(timed_out);
        self.wanted_topics.lock().retain(|topic| !topics.contains(topic));
        lookup.topics = topics;
        lookup.result = Some((self.io.clock.monotonic(), result.clone()));
        result
    }

    async fn request_routes(
        &self,
        cached: &mut Option<(Monotonic, Source)>,
        topics: Vec<String>,
    ) -> Result<Arc<Routes>> {
        let now = self.io.clock.monotonic();
        let (opened_at, source) = match cached.take() {
            Some((opened_at, source)) if now.since(opened_at) < SOURCE_AGE_MAX => (opened_at, source),
            _ => {
                let cluster_id = Some(self.definition.source_cluster_id.as_str());
                let opened = Source::open(
                    &self.io,
                    &self.definition.source,
                    &self.sources_dir,
                    &self.tokens,
                    cluster_id,
                )
                .await;
                (now, opened.map_err(|error| Interruption::Retry(error.to_string()))?)
            }
        };
        let response = peers::request_metadata(source.client(), &topics).await?;
        let mut routes = Routes {
            leaders: LeaderCache::default(),
            brokers: BTreeMap::new(),
            client: source.client().clone(),
        };
        routes.leaders.update(&response);
        for broker in &response.brokers {
            let endpoint = u16::try_from(broker.port).map(|port| (broker.node_id, Endpoint::new(&broker.host, port)));
            routes.brokers.extend(endpoint);
        }
        self.links
            .lock()
            .retain(|(node, _), _| routes.brokers.contains_key(node));
        *cached = Some((opened_at, source));
        Ok(Arc::new(routes))
    }

    async fn link(&self, key: (i32, bool), endpoint: &Endpoint, routes: &Routes) -> Result<Arc<Link>> {
        let called_at = self.io.clock.monotonic();
        let slot = self.links.lock().entry(key).or_default().clone();
        let mut slot = slot.lock().await;
        if let Some(link) = slot.link.upgrade().filter(|link| link.is_usable()) {
            return Ok(link);
        }
        if let Some((failed_at, error)) = &slot.failure
            && called_at < failed_at.plus(RETRY_INTERVAL)
        {
            return Err(error.clone().into());
        }
        let config = routes.client.config().connection.clone();
        let brokers = routes.brokers.keys().copied().collect();
        let fenced = Box::pin(peers::wait_until_fenced(routes.client.clone(), key.0, brokers));
        let opened = Box::pin(Link::open(
            &self.io,
            endpoint,
            config,
            key.1,
            self.budget.clone(),
            fenced,
        ))
        .await;
        slot.failure = opened
            .as_ref()
            .err()
            .map(|error| (self.io.clock.monotonic(), error.clone()));
        let link = Arc::new(opened?);
        slot.link = Arc::downgrade(&link);
        Ok(link)
    }
}

impl Routes {
    /// Checks that the source still has the mirrored topic. Returns its ID if both the entry and the source have one.
    fn check_identity(&self, entry: &TopicEntry, partition: i32) -> Result<Option<Uuid>> {
        let Some(topic) = self.leaders.topic(&entry.name) else {
            return Err(Interruption::Retry("the source's metadata omits the topic".to_owned()));
        };
        if topic.error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
            let message = "the topic was deleted in the source".to_owned();
            return Err(Interruption::Suspect(FailureKind::SourceDeleted, message));
        }
        ClientError::check(topic.error.0, None)?;
        let id = entry.source_topic_id.filter(|_| !topic.id.is_zero());
        if let Some(id) = id.filter(|id| *id != topic.id) {
            let message = format!(
                "the topic was re-created in the source: its ID is {} instead of {id}",
                topic.id
            );
            return Err(Interruption::Suspect(FailureKind::SourceRecreated, message));
        }
        if partition as usize >= topic.leaders.len() {
            let message = "the partition does not exist in the source".to_owned();
            return Err(Interruption::Suspect(FailureKind::SourceDeleted, message));
        }
        Ok(id)
    }
}

/// The minimum time between two Metadata requests, and between two attempts to connect to a broker.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(45);
const _: () = assert!(LOOKUP_TIMEOUT.as_millis() > crate::source::CONNECT_TIMEOUT.as_millis());
/// A lookup reopens an older source, which reads changed credentials and can reach a broker with newer metadata.
const SOURCE_AGE_MAX: Duration = Duration::from_secs(10);
