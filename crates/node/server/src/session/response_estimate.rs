//! Estimates the work and the memory of the requests that describe the cluster, before their handlers run.
//!
//! The estimate only selects a thread and reserves memory, so it ignores ACLs and filters. Its cost depends on the size of
//! the request, never on the size of the cluster. It covers the peak: most handlers build their whole response before they encode it.

use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_metadata::{MetadataImage, ResourceType, TopicImage};
use klamm_protocol::header::decode_request_header;
use klamm_protocol::messages::{
    DescribeConfigsRequest, DescribeLogDirsRequest, DescribeTopicPartitionsRequest, MetadataRequest, OffsetFetchRequest,
};
use klamm_protocol::{ApiKey, Decoder, Message};

use super::metadata::MetadataView;
use super::resources::Resources;
use crate::request::{INLINE_ENTRIES_MAX, peek_api_key};

/// The memory that the largest response of each API has needed, for the listings whose entries only a coordinator can count.
pub(super) struct ListingPeaks([AtomicUsize; ApiKey::ALL.len()]);

impl ListingPeaks {
    pub(super) fn new() -> Self {
        Self(std::array::from_fn(|_| AtomicUsize::new(LISTING_BYTES_MIN)))
    }

    fn peak(&self, api_key: i16) -> Option<&AtomicUsize> {
        self.0.get(ApiKey::ALL.iter().position(|api| *api as i16 == api_key)?)
    }

    fn estimate(&self, api: ApiKey) -> Option<usize> {
        Some(self.peak(api as i16)?.load(Ordering::Relaxed))
    }
}

/// Records the encoded size of a listing of type `R`, so that later requests of its API reserve enough memory.
pub(crate) fn record_listing_size<R: Message>(resources: &Resources, encoded_bytes: usize) {
    let bytes = encoded_bytes.saturating_mul(BUILT_BYTES_PER_ENCODED_BYTE);
    if bytes > LISTING_BYTES_MIN
        && let Some(peak) = R::API_KEY.and_then(|key| resources.listing_peaks.peak(key))
    {
        peak.fetch_max(bytes, Ordering::Relaxed);
    }
}

/// Like [`visits_many_entries`], with a broker's metadata.
pub(crate) fn visits_many_entries_on_broker(resources: &Resources, frame: &[u8]) -> bool {
    visits_many_entries(&resources.metadata, frame)
}

/// Returns whether the request in `frame` may visit too many metadata entries for a network thread. Returns `false` for a
/// malformed request, which its handler rejects.
pub(crate) fn visits_many_entries(metadata: &MetadataView, frame: &[u8]) -> bool {
    estimate_large_response(metadata, frame).is_some()
}

/// Like [`estimate_large_response`], and also for the responses that list a broker's replicas, groups or transactions.
pub(crate) fn estimate_large_response_on_broker(resources: &Resources, frame: &[u8]) -> Option<usize> {
    let api = peek_api_key(frame)?;
    match api {
        ApiKey::DescribeLogDirs => {
            // The probes between brokers name no topics, and must not wait.
            let (request, _) = decode::<DescribeLogDirsRequest>(frame)?;
            to_large_response_bytes(
                request.topics.is_none().then(|| resources.replicas_count())?,
                BUILT_ENTRY_BYTES,
            )
        }
        ApiKey::OffsetFetch => {
            let (request, _) = decode::<OffsetFetchRequest>(frame)?;
            let lists_all = request.topics.is_none() || request.groups.iter().any(|group| group.topics.is_none());
            resources.listing_peaks.estimate(api).filter(|_| lists_all)
        }
        ApiKey::ListGroups
        | ApiKey::DescribeGroups
        | ApiKey::ConsumerGroupDescribe
        | ApiKey::ShareGroupDescribe
        | ApiKey::StreamsGroupDescribe
        | ApiKey::DescribeShareGroupOffsets
        | ApiKey::ListTransactions
        | ApiKey::DescribeTransactions => resources.listing_peaks.estimate(api),
        _ => estimate_large_response(&resources.metadata, frame),
    }
}

/// Returns the approximate memory in bytes for a response with many metadata entries, or `None` for any other request.
pub(crate) fn estimate_large_response(metadata: &MetadataView, frame: &[u8]) -> Option<usize> {
    let estimate: fn(&MetadataImage, &[u8]) -> Option<usize> = match peek_api_key(frame) {
        Some(ApiKey::Metadata) => estimate_metadata,
        Some(ApiKey::DescribeTopicPartitions) => estimate_topic_partitions,
        Some(ApiKey::DescribeConfigs) => return estimate_config_bytes(frame),
        Some(ApiKey::ListConfigResources) => |image, _| Some(image.topics.by_id.len() + image.configs.resources.len()),
        Some(ApiKey::DescribeAcls) => |image, _| Some(image.acls.len()),
        Some(ApiKey::DescribeClientQuotas) => |image, _| Some(image.client_quotas.len()),
        Some(ApiKey::DescribeUserScramCredentials) => |image, _| Some(image.scram.len()),
        Some(ApiKey::DescribeDelegationToken) => |image, _| Some(image.delegation_tokens.len()),
        _ => return None,
    };
    to_large_response_bytes(estimate(&metadata.newest().image, frame)?, BUILT_ENTRY_BYTES)
}

fn to_large_response_bytes(entries: usize, entry_bytes: usize) -> Option<usize> {
    (entries > INLINE_ENTRIES_MAX).then(|| entries.saturating_mul(entry_bytes))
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

fn estimate_config_bytes(frame: &[u8]) -> Option<usize> {
    let (request, _) = decode::<DescribeConfigsRequest>(frame)?;
    let resources = request.resources.iter();
    let keys = resources.map(|resource| match ResourceType::from_id(resource.resource_type) {
        Some(ResourceType::Broker | ResourceType::BrokerLogger) => KEYS_PER_BROKER,
        _ => KEYS_PER_TOPIC,
    });
    let synonym_bytes = usize::from(request.include_synonyms) * CONFIG_SYNONYM_BYTES;
    let documentation_bytes = usize::from(request.include_documentation) * CONFIG_DOCUMENTATION_BYTES;
    to_large_response_bytes(keys.sum(), CONFIG_BYTES + synonym_bytes + documentation_bytes)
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

/// The approximate memory for an entry's structure, its allocations and its encoding, such as a topic with one partition.
const BUILT_ENTRY_BYTES: usize = 512;
/// The approximate ratio of a listing's memory to its encoded size.
const BUILT_BYTES_PER_ENCODED_BYTE: usize = 6;
/// The assumed memory for a listing until its API has had a larger one.
const LISTING_BYTES_MIN: usize = 128 * 1024;
/// The approximate encoded size of a config. DescribeConfigs holds only the encoding.
const CONFIG_BYTES: usize = 48;
const CONFIG_SYNONYM_BYTES: usize = 48;
const CONFIG_DOCUMENTATION_BYTES: usize = 128;
/// The approximate number of config keys of a broker.
const KEYS_PER_BROKER: usize = 400;
/// The approximate number of config keys of a topic. Groups and client metrics subscriptions have fewer.
const KEYS_PER_TOPIC: usize = 40;
