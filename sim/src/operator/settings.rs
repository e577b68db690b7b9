//! Changes dynamic settings of topics, brokers and the cluster, and reverts them within seconds.

use std::collections::BTreeMap;

use klamm_builders::requests;
use klamm_io::sim::SimRandom;
use klamm_metadata::{ConfigResource, MetadataImage, ResourceType};
use klamm_types::{ErrorCode, NodeId};

use super::context::{COMPACTED, Context, EXPIRING, RETAINED, choose, sleep_between};
use super::plan::Feature;
use super::setting_values::{BROKER, DESTRUCTIVE, SECURITY, Setting, TOPIC, broker_default};
use crate::coverage::Coverage;
use crate::link::{Link, NEWEST, Route};

/// Values by key. `None` stands for a key that is not set.
pub(super) type SettingValues = BTreeMap<String, Option<String>>;

pub(super) async fn run(context: &Context, mut link: Link) {
    let random = context.world.random.fork("settings");
    while !context.world.phase.is_liveness() {
        sleep_between(&random, 100, 1500).await;
        let _turn = context.turn.read().await;
        if context.plan.has(Feature::InternalRetention) && random.one_in(2) {
            let resource = ConfigResource::topic(choose(&random, &INTERNAL_TOPICS));
            if context
                .timeline
                .newest()
                .image
                .topics
                .get_by_name(&resource.name)
                .is_some()
            {
                change(context, &mut link, &resource, choose(&random, &INTERNAL_RETENTION)).await;
                context.world.counters.hit(Coverage::InternalRetentionRequested);
            }
        }
        if context.plan.has(Feature::Settings) {
            for _ in 0..random.between(1, 12) {
                if let Some((resource, text)) = draw(context, &random) {
                    change(context, &mut link, &resource, &text).await;
                }
            }
        }
        sleep_between(&random, 100, 5000).await;
        // The next round repeats a revert that a fault has prevented.
        let _ = revert(context, &mut link).await;
    }
}

/// Returns a resource and its new settings as `KEY=VALUE;...`, or `None` if the drawn key does not suit the run.
fn draw(context: &Context, random: &SimRandom) -> Option<(ConfigResource, String)> {
    let member = context.pick_broker(random);
    let broker = if random.one_in(2) {
        ConfigResource::broker(member.id)
    } else {
        ConfigResource::default_broker()
    };
    let (resource, prefix, (key, values)) = match random.between(0, 9) {
        0..=2 => {
            let setting = draw_topic_setting(random);
            let topic = if DESTRUCTIVE.contains(&setting.0) {
                EXPIRING
            } else {
                choose(random, &[RETAINED, EXPIRING, COMPACTED])
            };
            // As in Kafka, a follower keeps deleted keys if compaction is enabled while it is absent.
            if topic == COMPACTED && setting.0 == "cleanup.policy" && context.plan.has(Feature::LongAbsences) {
                return None;
            }
            (ConfigResource::topic(topic), "", setting)
        }
        3..=5 => (broker, "", broker_default(draw_topic_setting(random))?),
        6..=8 => (broker, "", choose(random, BROKER)),
        _ => (
            broker,
            choose(random, &["", "listener.name.plaintext."]),
            choose(random, SECURITY),
        ),
    };
    // The balancer restores the throttles and cordons that it has found, which would undo a revert.
    let is_balancers = ["throttled", "log.dirs"].iter().any(|word| key.contains(word));
    let is_flush_count = key.contains("flush") && key.ends_with("messages");
    if is_balancers && context.world.swarm.operations.balancer || is_flush_count && context.plan.needs_flushes() {
        return None;
    }
    let value = choose(random, &values.split('|').collect::<Vec<_>>());
    let value = value.replace("{listeners}", &crate::server::listeners(member));
    Some((resource, format!("{prefix}{key}={value}")))
}

/// Draws a topic setting, with a preference for those that decide about deletions.
fn draw_topic_setting(random: &SimRandom) -> Setting {
    let word = choose(random, &["", "", "", "cleanup", "retention", "remote"]);
    let matching: Vec<Setting> = TOPIC.iter().copied().filter(|(key, _)| key.contains(word)).collect();
    choose(random, &matching)
}

async fn change(context: &Context, link: &mut Link, resource: &ConfigResource, text: &str) {
    let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    let values: SettingValues = pairs
        .map(|(key, value)| (key.to_owned(), Some(value.to_owned())))
        .collect();
    let newest = context.timeline.newest();
    for key in values.keys() {
        let mut originals = context.original_settings.lock();
        let original = originals.entry(resource.clone()).or_default().entry(key.clone());
        original.or_insert_with(|| newest.image.configs.get(resource, key).map(str::to_owned));
    }
    if alter(context, link, resource, &values).await.is_ok() {
        context.world.counters.hit(match resource.kind {
            ResourceType::Topic => Coverage::TopicSettingChanged,
            _ if resource.name.is_empty() => Coverage::DefaultSettingChanged,
            _ => Coverage::BrokerSettingChanged,
        });
    }
}

/// Requests the original value of each setting that has another one. Succeeds only if there was no such setting.
pub(super) async fn revert(context: &Context, link: &mut Link) -> Result<(), String> {
    let originals = context.original_settings.lock().clone();
    let mut result = Ok(());
    for (resource, mut values) in originals {
        let newest = context.timeline.newest();
        values.retain(|key, value| newest.image.configs.get(&resource, key) != value.as_deref());
        if !values.is_empty() {
            let outcome = alter(context, link, &resource, &values).await;
            result = Err(format!("cannot revert {resource:?} to {values:?}: {outcome:?}"));
            // As in Kafka, one request cannot change both the listeners and the security settings of a listener.
            if outcome.is_err_and(|reason| reason.starts_with("INVALID_")) {
                for value in values {
                    let _ = alter(context, link, &resource, &SettingValues::from([value])).await;
                }
            }
        }
    }
    result
}

async fn alter(
    context: &Context,
    link: &mut Link,
    resource: &ConfigResource,
    values: &SettingValues,
) -> Result<(), String> {
    let configs = values
        .iter()
        .map(|(key, value)| requests::config_change(key, if value.is_some() { SET } else { DELETE }, value.as_deref()));
    let request = requests::alter_configs(resource.kind.id(), &resource.name, configs.collect());
    let route = resource.name.parse().map_or(Route::Any, |id| Route::Node(NodeId(id)));
    let response = link
        .call(route, &request, NEWEST)
        .await
        .map_err(|error| error.to_string());
    let outcome = response.and_then(
        |response| match response.responses.iter().find(|result| result.error_code != 0) {
            Some(result) => Err(format!("{} {:?}", ErrorCode(result.error_code), result.error_message)),
            None => Ok(()),
        },
    );
    context.world.verdict.trace(|| {
        format!(
            "operator: set {:?} '{}' {values:?}: {outcome:?}",
            resource.kind, resource.name
        )
    });
    outcome
}

/// Whether the settings in `image` permit any broker to delete records of [`EXPIRING`].
pub(super) fn permit_expiry(image: &MetadataImage) -> bool {
    let topic = ConfigResource::topic(EXPIRING);
    image.configs.resources.keys().any(|resource| {
        image.configs.for_resource(resource).any(|setting| match setting {
            ("log.retention.ms" | "log.retention.bytes", _) => true,
            ("retention.ms" | "retention.bytes", _) | ("remote.storage.enable", "false") => *resource == topic,
            _ => false,
        })
    })
}

/// The topic with the remote log metadata appears twice to double its probability.
const INTERNAL_TOPICS: [&str; 4] = [
    "__remote_log_metadata",
    "__remote_log_metadata",
    "__consumer_offsets",
    "__transaction_state",
];
/// The cluster must reject or ignore these settings on an internal topic.
const INTERNAL_RETENTION: [&str; 4] = [
    "retention.ms=1",
    "retention.bytes=1",
    "cleanup.policy=delete;retention.ms=1",
    "cleanup.policy=compact,delete;retention.bytes=1",
];
const SET: i8 = 0;
const DELETE: i8 = 1;
