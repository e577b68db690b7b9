//! Sends the mirror's offset commits, and fences those that arrive after a step of a cutover.
//!
//! OffsetCommit and AlterShareGroupOffsets carry the stored names of their topics' entries, one per line, in a tagged field
//! (KIP-482) that Apache Kafka ignores. The coordinator rejects the request if a topic is in another stage. A command proves
//! the coordinator's metadata current before it reads the offsets, so no commit of an earlier stage can follow that read.

use std::collections::BTreeSet;

use bytes::Bytes;
use klamm_client::{BrokerSender, ClientError};
use klamm_metadata::{ConfigResource, MetadataImage};
use klamm_mirror::sync::GroupOffset;
use klamm_mirror::{Entry, TopicEntry};
use klamm_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use klamm_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::private_tags::MIRROR_FENCE_TAG;
use klamm_types::{ErrorCode, TopicPartition};

use super::groups::LocatedGroup;
use super::round::Round;

/// The entries of a commit's topics, as its sender has read them.
#[derive(Debug)]
pub struct CommitFence(Bytes);

/// Offsets, ordered by topic.
type Commits<'a> = [(&'a TopicPartition, &'a GroupOffset)];

impl CommitFence {
    fn new<'a>(entries: impl IntoIterator<Item = &'a TopicEntry>) -> Self {
        let keys: BTreeSet<String> = entries
            .into_iter()
            .map(|entry| Entry::Topic(entry.clone()).key())
            .collect();
        Self(Vec::from_iter(keys).join("\n").into())
    }

    /// Returns the fence in the tagged fields of a request, or `None` if the request is not from a mirror.
    pub fn of(fields: &[(u32, Bytes)]) -> Option<Self> {
        let (_, field) = fields.iter().find(|(tag, _)| *tag == MIRROR_FENCE_TAG)?;
        Some(Self(field.clone()))
    }

    /// Fails unless every topic is in the same stage in `image`.
    pub fn check(&self, image: &MetadataImage) -> Result<(), ErrorCode> {
        if self.0.len() > FENCE_BYTES_MAX {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let configs = image
            .configs
            .resources
            .get(&ConfigResource::default_broker())
            .ok_or(FENCED)?;
        for key in String::from_utf8_lossy(&self.0).split('\n') {
            let expected = parse_topic(key).ok_or(ErrorCode::INVALID_REQUEST)?;
            let prefix = Entry::topic_prefix(&expected);
            let following = configs.range::<_, String>(prefix.clone()..);
            let stored = following.take_while(|(key, _)| key.starts_with(&prefix));
            let entries: Option<Vec<TopicEntry>> = stored.map(|(key, _)| parse_topic(key)).collect();
            let current = entries.ok_or(FENCED)?.into_iter().max_by_key(TopicEntry::precedence);
            if current.map(|entry| entry.cutover_stage()) != Some(expected.cutover_stage()) {
                return Err(FENCED);
            }
        }
        Ok(())
    }
}

/// Sends one commit, without retries. Each of its topics must have an entry in the round's state.
pub(super) async fn send(round: &Round<'_>, group: &LocatedGroup, commits: &Commits<'_>) -> Result<(), ClientError> {
    let cluster = round.store.cluster();
    let fence = CommitFence::new(
        commits
            .iter()
            .filter_map(|(partition, _)| round.entry(&partition.topic)),
    );
    let group_id = group.key.id.clone();
    let unknown_tagged_fields = vec![(MIRROR_FENCE_TAG, fence.0)];
    if group.key.is_share {
        let request = AlterShareGroupOffsetsRequest {
            group_id,
            topics: to_share_topics(commits),
            unknown_tagged_fields,
        };
        let response = cluster.send(group.coordinator, &request).await?;
        ClientError::check(response.error_code, response.error_message.as_deref())?;
        let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
        results.try_for_each(|result| ClientError::check(result.error_code, result.error_message.as_deref()))
    } else {
        let request = OffsetCommitRequest {
            group_id,
            topics: to_topics(commits),
            unknown_tagged_fields,
            ..Default::default()
        };
        let response = cluster
            .send_request(group.coordinator, &request, LAST_VERSION_BY_NAME)
            .await?;
        let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
        results.try_for_each(|result| ClientError::check(result.error_code, None))
    }
}

fn to_topics(commits: &Commits<'_>) -> Vec<OffsetCommitRequestTopic> {
    let topics = commits.chunk_by(|a, b| a.0.topic == b.0.topic).map(|commits| {
        let partitions = commits.iter().map(|(partition, commit)| OffsetCommitRequestPartition {
            partition_index: partition.partition.0,
            committed_offset: commit.offset,
            committed_metadata: Some(commit.metadata.clone()),
            ..Default::default()
        });
        OffsetCommitRequestTopic {
            name: commits[0].0.topic.to_string(),
            partitions: partitions.collect(),
            ..Default::default()
        }
    });
    topics.collect()
}

fn to_share_topics(commits: &Commits<'_>) -> Vec<AlterShareGroupOffsetsRequestTopic> {
    let topics = commits.chunk_by(|a, b| a.0.topic == b.0.topic).map(|commits| {
        let partitions = commits
            .iter()
            .map(|(partition, start)| AlterShareGroupOffsetsRequestPartition {
                partition_index: partition.partition.0,
                start_offset: start.offset,
                ..Default::default()
            });
        AlterShareGroupOffsetsRequestTopic {
            topic_name: commits[0].0.topic.to_string(),
            partitions: partitions.collect(),
            ..Default::default()
        }
    });
    topics.collect()
}

fn parse_topic(key: &str) -> Option<TopicEntry> {
    match Entry::parse(key)? {
        Entry::Topic(entry) => Some(entry),
        _ => None,
    }
}

/// The error of a commit whose topics are in another stage.
pub(super) const FENCED: ErrorCode = ErrorCode::POLICY_VIOLATION;
/// The offsets of one request form one batch of at most 1 MB, and each can have 4 KiB of metadata.
pub(super) const OFFSETS_PER_REQUEST_MAX: usize = 200;
/// The name of a topic's entry is shorter than 512 bytes.
const FENCE_BYTES_MAX: usize = OFFSETS_PER_REQUEST_MAX * 512;
const LAST_VERSION_BY_NAME: i16 = 9;

#[cfg(test)]
mod tests {
    use klamm_mirror::{Cutover, MirrorId, TopicState};
    use klamm_types::Uuid;

    use super::*;

    #[test]
    fn a_commit_applies_only_in_the_stage_of_its_sender() {
        let entry = |id| TopicEntry::new(MirrorId(1), "orders", Uuid::from_u64_pair(7, id), None, None);
        let mirroring = entry(1);
        let other = entry(2).with_state(TopicState::Stopped(Cutover::Failover)).unwrap();
        let paused = mirroring.with_state(TopicState::Paused).unwrap();
        let stopping = paused.with_state(TopicState::Stopping(Cutover::Promotion)).unwrap();
        let stopped = stopping.with_state(TopicState::Stopped(Cutover::Promotion)).unwrap();
        let reversed = TopicEntry {
            generation: 1,
            ..entry(1)
        };
        for (sent, stored, expected) in [
            (&mirroring, vec![&paused, &other], Ok(())),
            (&mirroring, vec![&mirroring, &stopping], Err(FENCED)),
            (&mirroring, vec![&reversed], Err(FENCED)),
            (&mirroring, vec![&other], Err(FENCED)),
            (&stopping, vec![&mirroring, &stopping], Ok(())),
            (&stopping, vec![&stopped], Err(FENCED)),
        ] {
            let mut image = MetadataImage::default();
            let configs = stored
                .iter()
                .map(|&entry| (Entry::Topic(entry.clone()).key(), "true".to_owned()));
            image
                .configs
                .resources
                .insert(ConfigResource::default_broker(), configs.collect());
            assert_eq!(CommitFence::new([sent]).check(&image), expected, "{stored:?}");
            assert_eq!(CommitFence(Bytes::new()).check(&image), Err(ErrorCode::INVALID_REQUEST));
        }
    }
}
