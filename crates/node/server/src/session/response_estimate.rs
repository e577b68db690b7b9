//! Estimates the work of the requests that describe the metadata image, before their handlers run.
//!
//! The estimate only selects a thread, so it ignores ACLs and filters. Its cost depends on the size of the request, never
//! on the size of the cluster.

use klamm_metadata::{MetadataImage, ResourceType, TopicImage};
use klamm_protocol::header::decode_request_header;
use klamm_protocol::messages::{DescribeConfigsRequest, DescribeTopicPartitionsRequest, MetadataRequest};
use klamm_protocol::{ApiKey, Decoder, Message};

use super::metadata::MetadataView;
use super::resources::Resources;
use crate::request::{INLINE_ENTRIES_MAX, peek_api_key};

/// Like [`visits_many_entries`], with a broker's metadata.
pub(crate) fn visits_many_entries_on_broker(resources: &Resources, frame: &[u8]) -> bool {
    visits_many_entries(&resources.metadata, frame)
}

/// Returns whether the request in `frame` may visit too many metadata entries for a network thread. Returns `false` for a
/// malformed request, which its handler rejects.
pub(crate) fn visits_many_entries(metadata: &MetadataView, frame: &[u8]) -> bool {
    let estimate: fn(&MetadataImage, &[u8]) -> Option<usize> = match peek_api_key(frame) {
        Some(ApiKey::Metadata) => estimate_metadata,
        Some(ApiKey::DescribeTopicPartitions) => estimate_topic_partitions,
        Some(ApiKey::DescribeConfigs) => |_, frame| estimate_configs(frame),
        Some(ApiKey::ListConfigResources) => |image, _| Some(image.topics.by_id.len() + image.configs.resources.len()),
        Some(ApiKey::DescribeAcls) => |image, _| Some(image.acls.len()),
        Some(ApiKey::DescribeClientQuotas) => |image, _| Some(image.client_quotas.len()),
        Some(ApiKey::DescribeUserScramCredentials) => |image, _| Some(image.scram.len()),
        Some(ApiKey::DescribeDelegationToken) => |image, _| Some(image.delegation_tokens.len()),
        _ => return false,
    };
    estimate(&metadata.newest().image, frame).is_some_and(|entries| entries > INLINE_ENTRIES_MAX)
}

fn estimate_metadata(image: &MetadataImage, frame: &[u8]) -> Option<usize> {
    let total = image.topics.counts().total;
    // Every response of a small cluster is small, so the request need not be decoded twice.
    if total <= INLINE_ENTRIES_MAX {
        return Some(total);
    }
    let (request, version) = decode::<MetadataRequest>(frame)?;
    let Some(named) = request.topics.filter(|topics| version > 0 || !topics.is_empty()) else {
        return Some(total);
    };
    Some(count_partitions(named.iter().filter_map(|topic| {
        let by_id = image.topics.get(topic.topic_id);
        by_id.or_else(|| image.topics.get_by_name(topic.name.as_deref()?))
    })))
}

fn estimate_topic_partitions(image: &MetadataImage, frame: &[u8]) -> Option<usize> {
    let (request, _) = decode::<DescribeTopicPartitionsRequest>(frame)?;
    let page = usize::try_from(request.response_partition_limit).unwrap_or(0);
    if request.topics.is_empty() {
        // The handler authorizes every topic before it selects the page.
        return Some(image.topics.by_id.len() + image.topics.counts().total.min(page));
    }
    let named = request.topics.iter();
    Some(count_partitions(named.filter_map(|topic| image.topics.get_by_name(&topic.name))).min(page))
}

fn estimate_configs(frame: &[u8]) -> Option<usize> {
    let (request, _) = decode::<DescribeConfigsRequest>(frame)?;
    let resources = request.resources.iter();
    let keys = resources.map(|resource| match ResourceType::from_id(resource.resource_type) {
        Some(ResourceType::Broker | ResourceType::BrokerLogger) => KEYS_PER_BROKER,
        _ => KEYS_PER_TOPIC,
    });
    Some(keys.sum())
}

fn count_partitions<'a>(topics: impl Iterator<Item = &'a TopicImage>) -> usize {
    topics.map(|topic| topic.partitions.len()).sum()
}

/// Returns the request in `frame` and its version.
fn decode<R: Message>(frame: &[u8]) -> Option<(R, i16)> {
    let mut decoder = Decoder::new(frame);
    let (_, header) = decode_request_header(&mut decoder).ok()?;
    let version = header.request_api_version;
    Some((R::decode(&mut decoder, version).ok()?, version))
}

/// The approximate number of config keys of a broker.
const KEYS_PER_BROKER: usize = 400;
/// The approximate number of config keys of a topic. Groups and client metrics subscriptions have fewer.
const KEYS_PER_TOPIC: usize = 40;
