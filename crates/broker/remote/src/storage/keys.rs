//! The keys of a segment's objects, and the custom metadata with which Aiven's plugin can record them.
//!
//! ```text
//! Aiven                <prefix><topic>-<topic ID>/<partition>/<start offset, 20 digits>-<segment ID>.<suffix>
//! LocalTieredStorage   <prefix><topic>-<partition>-<topic ID>/<start offset, 20 digits>-<segment ID>.<suffix>
//! ```

use klamm_protocol::{Decoder, Encoder};
use klamm_remote_metadata::{RemoteSegment, SegmentId};
use klamm_types::{Offset, PartitionId, TopicIdPartition, TopicName, Uuid, validate_topic_name};

#[derive(Clone, Debug)]
pub(super) struct KeyScheme {
    pub(super) prefix: String,
    pub(super) is_aiven: bool,
}

impl KeyScheme {
    /// Returns the key of a segment's objects without a suffix.
    pub(super) fn stem(&self, id: &SegmentId, start_offset: Offset) -> String {
        let prefix = &self.prefix;
        let topic = &id.topic;
        let TopicIdPartition { topic_id, partition } = id.partition;
        let file = format!("{:020}-{}", start_offset.0, id.id);
        if self.is_aiven {
            format!("{prefix}{topic}-{topic_id}/{partition}/{file}")
        } else {
            format!("{prefix}{topic}-{partition}-{topic_id}/{file}")
        }
    }

    /// Returns the stem of a segment's records and indexes. As in the plugin, a recorded key does not apply to the manifest.
    pub(super) fn data_stem(&self, segment: &RemoteSegment) -> String {
        let stem = self.stem(&segment.id, segment.start_offset);
        let custom = segment.custom_metadata.as_deref().filter(|_| self.is_aiven);
        custom
            .and_then(|custom| self.recorded_stem(&stem, custom))
            .unwrap_or(stem)
    }

    /// Returns the suffixes of a segment's objects. The first is of the object that is written last.
    pub(super) fn suffixes(&self) -> &'static [&'static str] {
        if self.is_aiven {
            &AIVEN_SUFFIXES
        } else {
            &LOCAL_SUFFIXES
        }
    }

    /// Returns the directory that has all keys with the prefix.
    pub(super) fn directory(&self) -> &str {
        &self.prefix[..self.prefix.rfind('/').map_or(0, |slash| slash + 1)]
    }

    /// Returns the segment and its start offset for the key of one of its objects, and `None` for any other key.
    pub(super) fn parse(&self, key: &str) -> Option<(SegmentId, Offset)> {
        let (stem, suffix) = key.split_at(key.rfind('.')?);
        let (directory, file) = stem.strip_prefix(&self.prefix)?.rsplit_once('/')?;
        let (topic, topic_id, partition) = if self.is_aiven {
            let (name, partition) = directory.split_once('/')?;
            let (topic, topic_id) = split_id(name)?;
            (topic, topic_id, partition)
        } else {
            let (name, topic_id) = split_id(directory)?;
            let (topic, partition) = name.rsplit_once('-')?;
            (topic, topic_id, partition)
        };
        validate_topic_name(topic).ok()?;
        let (start_offset, id) = split_id(file)?;
        let partition = PartitionId(partition.parse().ok()?);
        let start_offset = Offset(start_offset.parse().ok()?);
        let id = SegmentId {
            topic: TopicName::new(topic),
            partition: TopicIdPartition { topic_id, partition },
            id,
        };
        let is_canonical = self.stem(&id, start_offset) == stem && partition.0 >= 0 && start_offset >= Offset::ZERO;
        (is_canonical && self.suffixes().contains(&suffix)).then_some((id, start_offset))
    }

    /// Encodes the custom metadata fields with these tags: 0 is the size of the objects, 1 the prefix, and 2 the rest of the stem.
    pub(super) fn custom_metadata(&self, tags: &[u32], stem: &str, stored_bytes: u64) -> Option<Vec<u8>> {
        let mut e = Encoder::new();
        e.unsigned_varint(tags.len() as u32);
        for tag in tags {
            let value = match tag {
                0 => zigzag_varlong(stored_bytes),
                1 => compact_string(&self.prefix),
                _ => compact_string(&stem[self.prefix.len()..]),
            };
            e.unsigned_varint(*tag);
            e.unsigned_varint(value.len() as u32);
            e.raw(&value);
        }
        (!tags.is_empty()).then(|| e.into_vec())
    }

    /// Applies the prefix and the key in `custom_metadata` to `stem`. Returns `None` if the metadata is invalid.
    fn recorded_stem(&self, stem: &str, custom_metadata: &[u8]) -> Option<String> {
        let (mut prefix, mut rest) = stem.split_at(self.prefix.len());
        let mut d = Decoder::new(custom_metadata);
        for _ in 0..d.tags_count().ok()? {
            let (tag, size) = d.tag().ok()?;
            let mut value = Decoder::new(d.raw(size).ok()?);
            match tag {
                1 => prefix = value.borrowed_string(true).ok()??,
                2 => rest = value.borrowed_string(true).ok()??,
                _ => {}
            }
        }
        let stem = format!("{prefix}{rest}");
        let relative = stem
            .strip_prefix('/')
            .filter(|_| self.prefix.starts_with('/'))
            .unwrap_or(&stem);
        let is_within_root = relative.split('/').all(|name| !["", ".", ".."].contains(&name));
        is_within_root.then_some(stem)
    }
}

/// Splits `text-<ID>`. An ID has 22 characters, which may include dashes.
fn split_id(text: &str) -> Option<(&str, Uuid)> {
    let (before, id) = text.split_at_checked(text.len().checked_sub(22)?)?;
    Some((before.strip_suffix('-')?, id.parse().ok()?))
}

fn compact_string(text: &str) -> Vec<u8> {
    let mut e = Encoder::new();
    e.unsigned_varint(text.len() as u32 + 1);
    e.raw(text.as_bytes());
    e.into_vec()
}

fn zigzag_varlong(value: u64) -> Vec<u8> {
    let mut rest = value << 1;
    let mut bytes = Vec::new();
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

pub(super) const LOG: &str = ".log";
pub(super) const INDEXES: &str = ".indexes";
pub(super) const MANIFEST: &str = ".rsm-manifest";
/// The suffixes of the indexes in the layout of `LocalTieredStorage`, in the order of [`super::IndexKind`].
pub(super) const LOCAL_INDEXES: [&str; 5] = [
    ".index",
    ".timeindex",
    ".snapshot",
    ".leader_epoch_checkpoint",
    ".txnindex",
];
const AIVEN_SUFFIXES: [&str; 3] = [MANIFEST, INDEXES, LOG];
const LOCAL_SUFFIXES: [&str; 6] = [
    ".leader_epoch_checkpoint",
    ".snapshot",
    ".timeindex",
    ".index",
    LOG,
    ".txnindex",
];

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "00000000000000001029-Lz_vtAEuRsaNp3dse2nm-w";

    fn scheme(prefix: &str, is_aiven: bool) -> KeyScheme {
        let prefix = prefix.to_owned();
        KeyScheme { prefix, is_aiven }
    }

    #[test]
    fn only_the_keys_of_segments_under_the_prefix_are_recognized() {
        let aiven = format!("p/a-1.b-8ibg_dI7TvyTHbS7aoOHwA/3/{FILE}");
        let local = format!("p/a-1.b-3-8ibg_dI7TvyTHbS7aoOHwA/{FILE}");
        for (scheme, stem) in [(scheme("p/", true), aiven), (scheme("p/", false), local)] {
            let (id, start) = scheme.parse(&format!("{stem}.log")).unwrap();
            assert_eq!(
                (id.topic.as_str(), id.partition.partition.0, start.0),
                ("a-1.b", 3, 1029)
            );
            assert_eq!(scheme.stem(&id, start), stem);
            let foreign = [
                stem.replace("p/", "p/other/"),
                stem.replace("p/", "q/"),
                stem.replace("/0", "/"),
                "p/é".repeat(20),
            ];
            assert!(
                foreign
                    .iter()
                    .all(|stem| scheme.parse(&format!("{stem}.log")).is_none())
            );
            assert_eq!(scheme.parse(&format!("{stem}.bak")), None);
        }
    }

    #[test]
    fn custom_metadata_has_the_format_of_the_plugin() {
        let custom = scheme("p/", true).custom_metadata(&[0, 1, 2], "p/key", 6803).unwrap();
        assert_eq!(custom, b"\x03\x00\x02\xa6\x6a\x01\x03\x03p/\x02\x04\x04key");
        assert_eq!(
            scheme("new/", true).recorded_stem("new/other", &custom).unwrap(),
            "p/key"
        );
        let absolute = scheme("/p/", true).custom_metadata(&[1], "/p/key", 0).unwrap();
        assert_eq!(
            scheme("/q/", true).recorded_stem("/q/key", &absolute).unwrap(),
            "/p/key"
        );
        assert_eq!(scheme("q/", true).recorded_stem("q/key", &absolute), None);
        let escaping = scheme("../", true).custom_metadata(&[1], "../key", 0).unwrap();
        assert_eq!(scheme("p/", true).recorded_stem("p/key", &escaping), None);
    }
}
