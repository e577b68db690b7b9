//! Encodes the state of mirrors in the names of cluster-wide dynamic configs.
//!
//! Apache Kafka stores a broker config that it does not know and lists its name, but hides its value. All information is
//! therefore in the name, after `klamm.mirror.state.`:
//!
//! | name | meaning |
//! |---|---|
//! | `mirror.MIRROR.NAME` | the mirror exists; without this name, its other entries have no effect |
//! | `definition.MIRROR.REVISION.JSON` | its settings in unpadded base64url; the highest revision applies |
//! | `closed.MIRROR` | the cutover of the whole mirror has started, so it adds no more topics |
//! | `topic.MIRROR.ID.GENERATION.STATE.REVISION.SYNC_REVISION.SOURCE_ID.MAX_BYTES.TOPIC` | a [`TopicEntry`] |
//! | `lease.TERM.BROKER.BROKER_EPOCH` | the broker that syncs metadata; the highest lease applies |
//!
//! An absent value is `none`. The names use only characters that `kafka-configs.sh --delete-config` accepts. Later versions
//! must keep `MIRROR` and a topic's `ID` in place, so that this version can attribute an entry that it cannot read.
//! `controller/mirror_revisions.rs` reads the fields up to `REVISION`, and a definition's `JSON`.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_types::{BrokerEpoch, NodeId, Uuid};

use crate::definition::{Definition, MirrorId, validate_name};
use crate::topic_entry::{TopicEntry, TopicState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Only the creation of a mirror writes this entry, so no delayed change can restore a deleted mirror.
    Mirror {
        mirror: MirrorId,
        name: String,
    },
    Definition {
        mirror: MirrorId,
        revision: u32,
        definition: Box<Definition>,
    },
    Closed(MirrorId),
    Topic(TopicEntry),
    Lease(Lease),
}

/// The right to sync the metadata of all mirrors. It lasts while its broker is unfenced in the same broker epoch, so it
/// needs no heartbeat and an idle mirror writes nothing to the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    pub term: u64,
    pub broker: NodeId,
    pub broker_epoch: BrokerEpoch,
}

impl Entry {
    /// Returns the name of the dynamic config.
    pub fn key(&self) -> String {
        let name = match self {
            Self::Mirror { mirror, name } => format!("mirror.{mirror}.{name}"),
            Self::Definition {
                mirror,
                revision,
                definition,
            } => {
                format!(
                    "definition.{mirror}.{revision}.{}",
                    URL_SAFE_NO_PAD.encode(definition.to_json())
                )
            }
            Self::Closed(mirror) => format!("closed.{mirror}"),
            Self::Topic(entry) => format!(
                "topic.{}.{}.{}.{}.{}.{}.{}.{}.{}",
                entry.mirror,
                entry.topic_id,
                entry.generation,
                entry.state.name(),
                entry.revision,
                entry.sync_revision,
                format_optional(entry.source_topic_id),
                format_optional(entry.max_message_bytes),
                entry.name
            ),
            Self::Lease(lease) => format!("lease.{}.{}.{}", lease.term, lease.broker, lease.broker_epoch),
        };
        format!("{MIRROR_STATE_PREFIX}{name}")
    }

    /// Returns the start of the names of all entries with the mirror and the topic of `entry`.
    pub fn topic_prefix(entry: &TopicEntry) -> String {
        format!("{MIRROR_STATE_PREFIX}topic.{}.{}.", entry.mirror, entry.topic_id)
    }

    pub fn parse(key: &str) -> Option<Self> {
        let mut fields = Fields(key.strip_prefix(MIRROR_STATE_PREFIX)?);
        let kind = fields.take();
        let number = fields.parse()?;
        let mirror = MirrorId(number);
        let entry = match kind {
            "mirror" => {
                let name = fields.take_rest()?.to_owned();
                validate_name(&name).ok()?;
                Self::Mirror { mirror, name }
            }
            "definition" => Self::Definition {
                mirror,
                revision: fields.parse()?,
                definition: serde_json::from_slice(&URL_SAFE_NO_PAD.decode(fields.take()).ok()?).ok()?,
            },
            "closed" => Self::Closed(mirror),
            "topic" => Self::Topic(TopicEntry {
                mirror,
                topic_id: fields.parse()?,
                generation: fields.parse()?,
                state: parse_state(fields.take())?,
                revision: fields.parse()?,
                sync_revision: fields.parse()?,
                source_topic_id: fields.parse_optional().ok()?,
                max_message_bytes: fields.parse_optional().ok()?,
                name: fields.take_rest()?.into(),
            }),
            "lease" => Self::Lease(Lease {
                term: number,
                broker: NodeId(fields.parse()?),
                broker_epoch: BrokerEpoch(fields.parse()?),
            }),
            _ => return None,
        };
        fields.0.is_empty().then_some(entry)
    }
}

/// The object that a stored name describes, which is known even if the rest of the name is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Mirror(MirrorId),
    Topic(Uuid),
    Lease,
    Unknown,
}

impl Subject {
    /// Returns the subject of a config name and the mirror that owns it, or `None` for a config of another kind.
    pub(crate) fn of(key: &str) -> Option<(Self, Option<MirrorId>)> {
        let mut fields = Fields(key.strip_prefix(MIRROR_STATE_PREFIX)?);
        let kind = fields.take();
        let owner = fields.parse().map(MirrorId);
        let subject = match kind {
            "lease" => return Some((Self::Lease, None)),
            "mirror" | "definition" | "closed" => owner.map(Self::Mirror),
            "topic" => fields.parse().map(Self::Topic),
            _ => None,
        };
        Some((subject.unwrap_or(Self::Unknown), owner))
    }
}

/// The remaining dot-separated fields of a name.
struct Fields<'a>(&'a str);

impl<'a> Fields<'a> {
    fn take(&mut self) -> &'a str {
        let (field, rest) = self.0.split_once('.').unwrap_or((self.0, ""));
        self.0 = rest;
        field
    }

    fn take_rest(&mut self) -> Option<&'a str> {
        Some(std::mem::take(&mut self.0)).filter(|rest| !rest.is_empty())
    }

    fn parse<T: FromStr>(&mut self) -> Option<T> {
        self.take().parse().ok()
    }

    fn parse_optional<T: FromStr>(&mut self) -> Result<Option<T>, T::Err> {
        let field = self.take();
        (field != ABSENT).then(|| field.parse()).transpose()
    }
}

fn parse_state(name: &str) -> Option<TopicState> {
    TopicState::ALL.into_iter().find(|state| state.name() == name)
}

fn format_optional(value: Option<impl ToString>) -> String {
    value.map_or_else(|| ABSENT.to_owned(), |value| value.to_string())
}

const ABSENT: &str = "none";
