//! The question before a change of a topic's configuration that deletes records.

use klamm_config::{Scope, TopicConfig, keys};
use klamm_metadata::TopicImage;
use klamm_record_text::units::format_value;
use maud::{Html, html};

use crate::cluster::Cluster;
use crate::render::{name, topic_url};
use crate::visitor::{Permission, Visitor};

/// Returns the question with its form, or `None` if the change deletes no records. A `value` of `None` removes the override.
pub(super) fn question(
    cluster: &Cluster,
    visitor: &Visitor,
    topic: &TopicImage,
    key: &str,
    value: Option<&str>,
) -> Option<Html> {
    let mut overrides = cluster.topic_overrides(&topic.name);
    if let Some(value) = value {
        // The controller rejects an invalid value.
        Scope::Topic.find(key)?.parse(Some(value)).ok()?;
        overrides.insert(key.to_owned(), value.to_owned());
    } else {
        overrides.remove(key);
    }
    let losses = if visitor.may(Permission::DescribeTopicConfigs(&topic.name)) {
        let after = TopicConfig::resolve_lenient(&overrides, &cluster.config()).0;
        describe_losses(&cluster.topic_config(&topic.name), &after)
    } else {
        // A comparison would reveal the current configuration.
        let warning = "This key determines which records the topic keeps. Your ACLs do not allow a comparison with its current value.";
        Vec::from_iter(DELETING_KEYS.contains(&key).then(|| warning.to_owned()))
    };
    let path = topic_url(&topic.name, "/configs");
    (!losses.is_empty()).then(|| {
        html! {
            h2 { @if value.is_some() { "Change " } @else { "Reset " } (name(key)) " and delete records?" }
            @for loss in &losses { p.notice.warn { (loss) } }
            p.prose { "Nothing has been changed yet. Restoring the previous value later does not restore the deleted records." }
            form.column method="post" action=(path) {
                input type="hidden" name="key" value=(key);
                input type="hidden" name=(if value.is_some() { "value" } else { "unset" }) value=(value.unwrap_or_default());
                input type="hidden" name="confirmed" value=(topic.id);
                div.actions { button.danger { "Apply and delete records" } a.button href=(path) { "Cancel" } }
            }
        }
    })
}

/// Describes each way in which `after` deletes records that `before` keeps.
fn describe_losses(before: &TopicConfig, after: &TopicConfig) -> Vec<String> {
    let mut losses = Vec::new();
    for (key, effect) in [
        (keys::topic::RETENTION_MS, "Older records will be deleted."),
        (
            keys::topic::RETENTION_BYTES,
            "The oldest records of each larger partition will be deleted.",
        ),
    ] {
        let [old, new] = [before, after].map(|config| {
            if config.has_delete_policy() {
                config.get(key)
            } else {
                -1
            }
        });
        if new >= 0 && (old < 0 || new < old) {
            let name = key.name();
            let [old, new] = [old, new].map(|limit| format_value(name, limit));
            losses.push(format!(
                "This reduces the effective {name} from {old} to {new}. {effect}"
            ));
        }
    }
    if after.is_compacted() && !before.is_compacted() {
        losses.push(
            "Compaction will keep only the latest record of each key, and delete records without a key.".to_owned(),
        );
    }
    if before.get(keys::topic::REMOTE_STORAGE_ENABLE) && !after.get(keys::topic::REMOTE_STORAGE_ENABLE) {
        losses.push("The records that are only in remote storage will be deleted.".to_owned());
    }
    losses
}

const DELETING_KEYS: [&str; 4] = [
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "remote.storage.enable",
];
