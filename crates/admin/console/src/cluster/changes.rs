//! The recent metadata changes since this broker started, each described in one sentence.
//!
//! The changes and their times come from the metadata log, so no change is missed, whichever node received the request. The
//! log does not identify the client that requested a change. Brokers with a console therefore record the requests that they
//! forward, and each request is matched to a change by resource name and time.

use std::collections::VecDeque;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use klamm_authorizer::{Acl, PatternType};
use klamm_channels::RecentChange;
use klamm_config::{Scope, loggable_value};
use klamm_io::{Io, TaskKind};
use klamm_metadata::{BrokerRegistration, ConfigResource, MetadataDelta, ResourceType, TopicImage};
use klamm_quorum::MetadataUpdate;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::render::plural;
use crate::visitor::{Permission, Visitor};

/// Records recent changes from metadata updates.
#[derive(Debug)]
pub struct ChangeLog {
    /// The start of recording, in milliseconds since the Unix epoch.
    pub(crate) since: i64,
    /// Two lists, each oldest first: the changes that clients requested, and the changes that the controller made
    /// automatically. The lists are separate because automatic changes can be far more numerous.
    recent: Mutex<[VecDeque<Change>; 2]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    /// When the controller wrote the change, in milliseconds since the Unix epoch.
    pub(crate) at: i64,
    /// The resource type. This field, `name` and `activity` use the same values as [`RecentChange`].
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    activity: &'static str,
    pub(crate) sentence: String,
    /// Whether the change happens without a client request.
    pub(crate) is_automatic: bool,
}

/// Collects the changes of one metadata delta.
struct ChangeCollector<'a> {
    delta: &'a MetadataDelta,
    at: i64,
    changes: Vec<Change>,
    requested_max: usize,
}

impl ChangeLog {
    /// Starts recording changes. `updates` must start from the empty metadata image. The first update is skipped, because
    /// it contains the cluster's entire history.
    pub fn start(io: &Io, mut updates: mpsc::Receiver<MetadataUpdate>) -> Arc<Self> {
        let log = Arc::new(Self {
            since: io.clock.wall().0,
            recent: Mutex::default(),
        });
        let recorder = log.clone();
        io.tasks.spawn(TaskKind::Survey, async move {
            drop(updates.recv().await);
            while let Some(update) = updates.recv().await {
                recorder.record(changes_of(
                    &update.delta,
                    update.published.last_timestamp.0,
                    CHANGES_MAX,
                    &|_| true,
                ));
            }
        });
        log
    }

    fn record(&self, changes: Vec<Change>) {
        let mut recent = self.recent.lock();
        for change in changes {
            let queue = &mut recent[usize::from(change.is_automatic)];
            if queue.len() == CHANGES_MAX {
                queue.pop_front();
            }
            queue.push_back(change);
        }
    }

    /// Returns the changes, newest first.
    pub(crate) fn newest_first(&self) -> Vec<Change> {
        let mut all: Vec<Change> = self.recent.lock().iter().flatten().cloned().collect();
        all.sort_by_key(|change| change.at);
        all.reverse();
        all
    }
}

/// Pairs each change with the request that caused it. If the cause is ambiguous, all candidate requests are included.
pub(crate) fn with_requesters(changes: Vec<Change>, requests: &[RecentChange]) -> Vec<(Change, Vec<&RecentChange>)> {
    let mut all: Vec<_> = changes.into_iter().map(|change| (change, Vec::new())).collect();
    let mut pairs: Vec<(u64, usize, usize)> = Vec::new();
    for (index, (change, _)) in all.iter().enumerate() {
        let candidates = requests
            .iter()
            .enumerate()
            .filter(|(_, request)| change.may_result_from(request));
        pairs.extend(candidates.map(|(request_index, request)| (request.at.abs_diff(change.at), index, request_index)));
    }
    // Match the changes and requests that are closest in time first, and use each request only once.
    pairs.sort_unstable();
    let mut is_matched = vec![false; requests.len()];
    for &(_, index, request_index) in &pairs {
        if all[index].1.is_empty() && !std::mem::replace(&mut is_matched[request_index], true) {
            all[index].1.push(&requests[request_index]);
        }
    }
    // List unmatched requests as candidates too. An unmatched request either changed nothing, or caused a change that
    // was matched to another request closer in time.
    for (_, index, request_index) in pairs
        .into_iter()
        .filter(|(.., request_index)| !is_matched[*request_index])
    {
        let requesters = &mut all[index].1;
        let other = &requests[request_index];
        let is_same = |requester: &&RecentChange| {
            (&requester.principal, &requester.client_id, &requester.address)
                == (&other.principal, &other.client_id, &other.address)
        };
        if requesters.len() < REQUESTERS_MAX && !requesters.iter().any(is_same) {
            requesters.push(other);
        }
    }
    all
}

impl Change {
    pub(crate) fn is_visible_to(&self, visitor: &Visitor) -> bool {
        match self.kind {
            TOPIC => visitor.sees_topic(&self.name) && visitor.may(Permission::DescribeTopicConfigs(&self.name)),
            "group" => visitor.may(Permission::DescribeGroupConfigs(&self.name)),
            "delegation_token" => !visitor.is_limited_by_acls(),
            _ => true,
        }
    }

    fn may_result_from(&self, request: &RecentChange) -> bool {
        let is_same = (self.kind, &self.name) == (request.kind.as_str(), &request.name);
        (is_same || self.kind == MULTIPLE_TOPICS && request.kind == TOPIC)
            && self.activity == request.activity
            && request.at.abs_diff(self.at) <= TIME_SKEW_MS_MAX
    }
}

/// Describes a delta with at most `requested_max` requested changes. The summary of partitions covers only the topics that
/// `is_counted` accepts.
pub(super) fn changes_of(
    delta: &MetadataDelta,
    at: i64,
    requested_max: usize,
    is_counted: &dyn Fn(&str) -> bool,
) -> Vec<Change> {
    // The bootstrap metadata of a new cluster is no change.
    if delta.base().features.metadata_version.is_none() {
        return Vec::new();
    }
    let mut collector = ChangeCollector {
        delta,
        at,
        changes: Vec::new(),
        requested_max,
    };
    collector.collect_brokers();
    for topic in delta.deleted_topics().take(requested_max) {
        collector.add_requested(TOPIC, &topic.name, "Delete", "Deleted.".to_owned());
    }
    delta.changed_topics().for_each(|topic| collector.collect_topic(topic));
    delta
        .changed_configs()
        .take(requested_max)
        .for_each(|resource| collector.collect_configs(resource));
    collector.collect_partitions(is_counted);
    collector.collect_security();
    collector.collect_quotas_and_features();
    collector.changes
}

impl ChangeCollector<'_> {
    fn add_requested(&mut self, kind: &'static str, name: &str, activity: &'static str, mut sentence: String) {
        if self.changes.len() < self.requested_max {
            sentence.truncate(sentence.floor_char_boundary(SENTENCE_BYTES_MAX));
            let at = self.at;
            let name = name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
            self.changes.push(Change {
                at,
                kind,
                name,
                activity,
                sentence,
                is_automatic: false,
            });
        }
    }

    fn add_automatic(&mut self, kind: &'static str, name: String, activity: &'static str, sentence: String) {
        let at = self.at;
        self.changes.push(Change {
            at,
            kind,
            name,
            activity,
            sentence,
            is_automatic: true,
        });
    }

    fn collect_brokers(&mut self) {
        let base = self.delta.base();
        let image = self.delta.image();
        for id in self.delta.changed_brokers() {
            match (base.cluster.broker(id), image.cluster.broker(id)) {
                (Some(_), None) => self.add_requested("broker", &id.to_string(), "Delete", "Unregistered.".to_owned()),
                (before, Some(after)) => {
                    if let Some(sentence) = describe_broker_change(before, after) {
                        self.add_automatic("broker", id.to_string(), "", sentence.to_owned());
                    }
                }
                (None, None) => {}
            }
        }
    }

    fn collect_topic(&mut self, topic: &TopicImage) {
        let count = topic.partitions.len();
        let name = topic.name.as_str();
        let Some(before) = self.delta.base().topics.get(topic.id) else {
            let replicas = topic.partitions.values().next().map_or(0, |first| first.replicas.len());
            let settings = self.describe_settings(&ConfigResource::topic(name));
            let sentence = format!(
                "Created: {}, replication factor {replicas}. {settings}",
                plural(count, "partition")
            );
            return self.add_requested(TOPIC, name, "Create", sentence.trim_end().to_owned());
        };
        if before.partitions.len() < count {
            let sentence = format!("Partition count increased from {} to {count}.", before.partitions.len());
            self.add_requested(TOPIC, name, "Update", sentence);
        }
    }

    fn collect_configs(&mut self, resource: &ConfigResource) {
        let id_in = |image: &klamm_metadata::MetadataImage| image.topics.id(&resource.name);
        let kind = match resource.kind {
            // Skip configurations that are created or deleted together with their topic.
            ResourceType::Topic if id_in(self.delta.base()) != id_in(self.delta.image()) => return,
            ResourceType::Topic => TOPIC,
            ResourceType::Broker | ResourceType::BrokerLogger => "broker",
            ResourceType::ClientMetrics => "client_metrics",
            ResourceType::Group => "group",
        };
        let settings = self.describe_settings(resource);
        if !settings.is_empty() {
            self.add_requested(kind, &resource.name, "Update", settings);
        }
    }

    /// Describes the changed settings of a resource, with secrets hidden.
    fn describe_settings(&self, resource: &ConfigResource) -> String {
        let scope = match resource.kind {
            ResourceType::Topic => Scope::Topic,
            ResourceType::Broker | ResourceType::BrokerLogger => Scope::Broker,
            ResourceType::ClientMetrics => Scope::ClientMetrics,
            ResourceType::Group => Scope::Group,
        };
        let [before, after] = [self.delta.base(), self.delta.image()]
            .map(|image| image.configs.resources.get(resource).cloned().unwrap_or_default());
        let descriptions = differences(&before, &after).map(|(key, before, after)| {
            let [before, after] = [before, after].map(|value| value.map(|value| loggable_value(scope, key, value)));
            match (before, after) {
                (Some(before), Some(after)) => format!("{key} = {after} (was {before})."),
                (None, Some(after)) => format!("{key} = {after}."),
                (before, None) => format!("{key} is no longer set (was {}).", before.unwrap_or_default()),
            }
        });
        descriptions.collect::<Vec<_>>().join(" ")
    }

    /// Summarizes the leader, ISR and reassignment changes of all partitions in one entry.
    fn collect_partitions(&mut self, is_counted: &dyn Fn(&str) -> bool) {
        let mut counts = [0_usize; 7];
        let mut first = None;
        let mut is_one_topic = true;
        let mut is_requested = false;
        // An election that does not replace a failed leader may have been requested.
        let mut activity = "";
        for change in self.delta.changed_partitions() {
            let (Some(before), Some(after)) = (change.before, change.after) else {
                continue;
            };
            if !is_counted(&change.topic.name) {
                continue;
            }
            let is_moved = before.replicas != after.replicas;
            let has_ended = is_moved && !after.is_reassigning();
            let is_cancelled = has_ended
                && before
                    .adding_replicas
                    .iter()
                    .any(|added| !after.replicas.contains(added));
            let kinds = [
                before.has_leader() && !after.has_leader(),
                after.has_leader() && before.leader != after.leader,
                !is_moved && after.isr.len() < before.isr.len(),
                !is_moved && after.isr.len() > before.isr.len(),
                is_moved && after.is_reassigning(),
                has_ended && !is_cancelled,
                is_cancelled,
            ];
            counts
                .iter_mut()
                .zip(kinds)
                .for_each(|(count, applies)| *count += usize::from(applies));
            is_requested |= is_moved && (after.is_reassigning() || is_cancelled || !before.is_reassigning());
            if kinds[1] && (!before.has_leader() || after.isr.contains(&before.leader)) {
                activity = RecentChange::ELECTION;
            }
            is_one_topic &= first.get_or_insert(change.topic).id == change.topic.id;
        }
        let nonzero = counts.iter().zip(PARTITION_EVENTS).filter(|(count, _)| **count > 0);
        let sentence: Vec<String> = nonzero
            .map(|(count, event)| format!("{} {event}.", plural(count, "partition")))
            .collect();
        match first.filter(|_| !sentence.is_empty()) {
            Some(topic) if is_one_topic && is_requested => {
                self.add_requested(TOPIC, &topic.name, "Update", sentence.join(" "))
            }
            Some(topic) if is_one_topic => {
                self.add_automatic(TOPIC, topic.name.to_string(), activity, sentence.join(" "))
            }
            Some(_) if is_requested => self.add_requested(MULTIPLE_TOPICS, "", "Update", sentence.join(" ")),
            Some(_) => self.add_automatic(MULTIPLE_TOPICS, String::new(), activity, sentence.join(" ")),
            None => {}
        }
    }

    fn collect_security(&mut self) {
        let base = self.delta.base();
        let image = self.delta.image();
        for (_, before, after) in differences(base.acls.by_id(), image.acls.by_id()) {
            for (acl, activity, verb) in [(before, "Delete", "Removed"), (after, "Create", "Added")] {
                if let Some(acl) = acl {
                    self.add_requested(
                        "acl",
                        &acl.resource_name,
                        activity,
                        format!("{verb}: {}.", describe_acl(acl)),
                    );
                }
            }
        }
        for ((_, user), _, after) in differences(&base.scram, &image.scram) {
            let (activity, verb) = after.map_or(("Delete", "removed"), |_| ("Update", "set"));
            self.add_requested("scram_credential", user, activity, format!("Password {verb}."));
        }
        for (id, before, after) in differences(&base.delegation_tokens, &image.delegation_tokens) {
            let (activity, sentence) = match (before, after) {
                (None, Some(token)) => ("Create", format!("Created for {}.", token.owner)),
                (_, Some(_)) => ("Update", "Expiry time changed.".to_owned()),
                (_, None) => ("Delete", "Expired.".to_owned()),
            };
            self.add_requested("delegation_token", id, activity, sentence);
        }
    }

    /// Records changes of quotas and features.
    fn collect_quotas_and_features(&mut self) {
        let base = self.delta.base();
        let image = self.delta.image();
        for (entity, _, after) in differences(&base.client_quotas, &image.client_quotas) {
            let parts = entity
                .0
                .iter()
                .map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("<default>")));
            let sentence = after.map_or_else(
                || "All quotas removed.".to_owned(),
                |quotas| {
                    quotas
                        .iter()
                        .map(|(key, value)| format!("{key} = {value}."))
                        .collect::<Vec<_>>()
                        .join(" ")
                },
            );
            self.add_requested("quota", &parts.collect::<Vec<_>>().join(", "), "Update", sentence);
        }
        for (name, _, level) in differences(&base.features.levels, &image.features.levels) {
            self.add_requested(
                "feature",
                name,
                "Update",
                format!("Level {}.", level.copied().unwrap_or(0)),
            );
        }
        if base.features.metadata_version != image.features.metadata_version {
            self.add_requested(
                "feature",
                "metadata.version",
                "Update",
                format!("{}.", image.metadata_version()),
            );
        }
    }
}

fn describe_acl(acl: &Acl) -> String {
    let prefix = if acl.pattern_type == PatternType::PREFIXED {
        " prefix"
    } else {
        ""
    };
    format!(
        "{} {} for {} on {}{prefix} {} from host {}",
        acl.permission_type.title(),
        acl.operation.title(),
        acl.principal,
        acl.resource_type.title(),
        acl.resource_name,
        acl.host
    )
}

fn describe_broker_change(before: Option<&BrokerRegistration>, after: &BrokerRegistration) -> Option<&'static str> {
    let Some(before) = before.filter(|before| before.epoch == after.epoch) else {
        return Some(if after.is_fenced {
            "Registered."
        } else {
            "Registered and unfenced."
        });
    };
    [
        (
            !before.is_fenced && after.is_fenced,
            "Fenced: the broker stopped or lost its connection to the controller.",
        ),
        (before.is_fenced && !after.is_fenced, "Unfenced."),
        (
            !before.in_controlled_shutdown && after.in_controlled_shutdown,
            "Controlled shutdown started.",
        ),
        (
            before.directories.len() > after.directories.len(),
            "A log directory has failed.",
        ),
    ]
    .into_iter()
    .find_map(|(has_happened, sentence)| has_happened.then_some(sentence))
}

/// Yields each key whose value differs between two maps, with its old and new value. Subtrees that the maps share are
/// skipped.
fn differences<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(key, after) => (key, None, Some(after)),
        DiffItem::Update { old, new } => (old.0, Some(old.1), Some(new.1)),
        DiffItem::Remove(key, before) => (key, Some(before), None),
    })
}

pub(crate) const TOPIC: &str = "topic";
pub(crate) const MULTIPLE_TOPICS: &str = "multiple topics";
const PARTITION_EVENTS: [&str; 7] = [
    "went offline",
    "changed leader",
    "lost an in-sync replica",
    "gained an in-sync replica",
    "started reassignment",
    "finished reassignment",
    "cancelled reassignment",
];
/// The maximum number of changes kept. The limit applies separately to requested and to automatic changes.
const CHANGES_MAX: usize = 200;
/// The maximum difference between the time of a metadata record and the time of the matching broker response. The
/// controller and the broker take these times from different clocks.
const TIME_SKEW_MS_MAX: u64 = 5_000;
/// The maximum number of clients listed for one change.
const REQUESTERS_MAX: usize = 5;
const NAME_BYTES_MAX: usize = 256;
const SENTENCE_BYTES_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use klamm_builders::metadata_records;
    use klamm_metadata::MetadataImage;

    use super::*;

    fn set(log: &ChangeLog, image: &mut MetadataImage, at: i64, name: &str, value: Option<&str>) {
        image.features.metadata_version = Some(klamm_metadata::MetadataVersion::LATEST_PRODUCTION);
        let mut delta = MetadataDelta::new(image.clone());
        let record = metadata_records::config(ResourceType::Broker.id(), "1", name, value);
        delta.replay(&record).unwrap();
        log.record(changes_of(&delta, at, CHANGES_MAX, &|_| true));
        *image = delta.into_image();
    }

    #[test]
    fn a_change_is_matched_with_the_closest_request_and_hides_secrets() {
        let log = ChangeLog {
            since: 0,
            recent: Mutex::default(),
        };
        let mut image = MetadataImage::default();
        set(&log, &mut image, 1000, "num.io.threads", Some("4"));
        set(&log, &mut image, 2000, "num.io.threads", Some("5"));
        set(
            &log,
            &mut image,
            3000,
            "listener.name.a.ssl.key.password",
            Some("canary"),
        );
        set(&log, &mut image, 60_000, "num.io.threads", None);
        let requests = [
            (3010, "carol"),
            (1010, "alice"),
            (40_000, "dave"),
            (60_500, "eve"),
            (60_001, "fay"),
        ]
        .map(|(at, principal)| RecentChange {
            at,
            activity: "Update".to_owned(),
            kind: "broker".to_owned(),
            name: "1".to_owned(),
            principal: principal.to_owned(),
            ..RecentChange::default()
        });
        let descriptions = with_requesters(log.newest_first(), &requests).into_iter();
        let descriptions = descriptions.map(|(change, requesters)| {
            let requesters: Vec<&str> = requesters.iter().map(|request| request.principal.as_str()).collect();
            format!("{}: {}", requesters.join(" or "), change.sentence)
        });
        let expected = [
            "fay or eve: num.io.threads is no longer set (was 5).",
            "carol: listener.name.a.ssl.key.password = [hidden].",
            ": num.io.threads = 5 (was 4).",
            "alice: num.io.threads = 4.",
        ];
        assert_eq!(descriptions.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_leader_change_is_credited_only_to_a_request_for_an_election() {
        let topic_id = klamm_types::Uuid::from_u64_pair(1, 1);
        let mut image = MetadataImage::default();
        image.features.metadata_version = Some(klamm_metadata::MetadataVersion::LATEST_PRODUCTION);
        let mut delta = MetadataDelta::new(image);
        delta.replay(&metadata_records::topic("t", topic_id)).unwrap();
        delta
            .replay(&metadata_records::unreplicated_partition(topic_id, 0))
            .unwrap();
        let mut delta = MetadataDelta::new(delta.into_image());
        delta
            .replay(&metadata_records::leader_and_isr(topic_id, 0, 2, &[1, 2]))
            .unwrap();
        for (activity, expected) in [("Update", 0), (RecentChange::ELECTION, 1)] {
            let requests = [RecentChange {
                activity: activity.to_owned(),
                kind: TOPIC.to_owned(),
                name: "t".to_owned(),
                ..RecentChange::default()
            }];
            let changes = with_requesters(changes_of(&delta, 0, CHANGES_MAX, &|_| true), &requests);
            assert_eq!(changes[0].1.len(), expected, "{activity}");
        }
    }

    #[test]
    fn a_changed_url_is_shown_without_its_credentials() {
        let log = ChangeLog {
            since: 0,
            recent: Mutex::default(),
        };
        let key = "listener.name.a.sasl.oauthbearer.jwks.endpoint.url";
        set(
            &log,
            &mut MetadataImage::default(),
            1000,
            key,
            Some("https://user:canary@idp/keys"),
        );
        let change = log.newest_first().remove(0);
        assert_eq!(change.sentence, format!("{key} = https://[hidden]@idp/keys."));
    }
}
