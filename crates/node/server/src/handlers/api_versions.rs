//! ApiVersions, versions 0 to 5: returns the APIs that this listener offers, and the cluster's features.
//!
//! Version 3 adds the client's software name and version, which are validated (KIP-511). Supported features with a minimum
//! level of 0 are returned only from version 4, because older clients cannot read them (KAFKA-17492). Version 5 adds the
//! cluster and node that the client expects to reach (KIP-1242).
//!
//! A request of an unknown version gets a version 0 response with UNSUPPORTED_VERSION. The response header is always
//! version 0.
//!
//! As an extension to Kafka, a node reports its Klamm version to an authenticated client that requests it with a tag.

use std::ops::RangeInclusive;

use klamm_metadata::{FEATURES, KRAFT_VERSION, METADATA_VERSION, MetadataVersion};
use klamm_protocol::messages::ApiVersionsRequest;
use klamm_protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use klamm_protocol::{ApiKey, ErrorResponder};
use klamm_raft::KRaftVersion;
use klamm_types::ErrorCode;

use crate::controller::ControllerNode;
use crate::dispatch::api_table;
use crate::request::{Call, ClientSoftware};
use crate::session::{Metadata, Session};
use crate::telemetry::label_value;

/// The sources of finalized feature levels: the quorum for `kraft.version`, the latest metadata for all others.
struct Features {
    metadata: Metadata,
    kraft_version: KRaftVersion,
}

pub(crate) fn handle(session: &Session<'_>, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let broker = session.broker;
    let is_misrouted = request
        .cluster_id
        .as_ref()
        .is_some_and(|expected| *expected != broker.cluster_id || request.node_id != broker.node_id.0);
    if is_misrouted && is_valid(session.call.version, &request) {
        return request.error_response(session.call.version, ErrorCode::REBOOTSTRAP_REQUIRED);
    }
    let version_field = klamm_client::software_version_field(&request);
    let padding = klamm_client::ReachabilityProbe::response_padding(&request);
    let mut response = before_authentication(session, request);
    response.unknown_tagged_fields.extend(version_field);
    response.unknown_tagged_fields.extend(padding);
    response
}

/// Responds to an unauthenticated client. The expected cluster ID in the request is not checked, so that the client cannot
/// probe for the real ID.
pub(crate) fn before_authentication(session: &Session<'_>, request: ApiVersionsRequest) -> ApiVersionsResponse {
    session.call.client.record_software_name(&request.client_software_name);
    if let Some(usage) = &session.call.client.usage {
        usage.set_software(&request.client_software_name, &request.client_software_version);
    }
    let controller = session.broker.forwarder.controller_versions();
    let features = Features {
        metadata: session.metadata(),
        kraft_version: session.broker.quorum.status().kraft_version,
    };
    if let Some(software) = &session.call.client.software
        && !request.client_software_name.is_empty()
    {
        software.get_or_init(|| ClientSoftware {
            name: label_value(&request.client_software_name),
            version: label_value(&request.client_software_version),
        });
    }
    let offered = api_table::offered_by_brokers(controller.as_ref(), session.broker.telemetry.is_some());
    respond(session.call.version, &request, offered, &features)
}

pub(crate) fn on_controller(node: &ControllerNode, call: Call<'_>, request: ApiVersionsRequest) -> ApiVersionsResponse {
    let version_field = klamm_client::software_version_field(&request);
    let mut response = before_controller_authentication(node, call, request);
    response.unknown_tagged_fields.extend(version_field);
    response
}

pub(crate) fn before_controller_authentication(
    node: &ControllerNode,
    call: Call<'_>,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    call.client.record_software_name(&request.client_software_name);
    let features = Features {
        metadata: node.metadata.visible_to(call.access()),
        kraft_version: node.quorum.status().kraft_version,
    };
    respond(call.version, &request, api_table::offered_by_controllers(), &features)
}

/// Builds the response. `offered` lists the listener's APIs from the API table.
fn respond(
    version: i16,
    request: &ApiVersionsRequest,
    offered: impl Iterator<Item = (ApiKey, RangeInclusive<i16>)>,
    features: &Features,
) -> ApiVersionsResponse {
    if !is_valid(version, request) {
        return request.error_response(version, ErrorCode::INVALID_REQUEST);
    }
    ApiVersionsResponse {
        api_keys: offered.map(|(api, versions)| api_version(api, &versions)).collect(),
        supported_features: supported_features(version),
        finalized_features_epoch: features.metadata.last_offset().0,
        finalized_features: finalized_features(features),
        ..Default::default()
    }
}

/// Returns whether the request is valid. The client must name its software, and must specify the expected cluster ID and
/// node ID either both or not at all.
fn is_valid(version: i16, request: &ApiVersionsRequest) -> bool {
    let has_valid_software = version < 3
        || is_software_name(&request.client_software_name) && is_software_name(&request.client_software_version);
    has_valid_software && request.cluster_id.is_some() == (request.node_id != -1)
}

/// Builds the response to an unsupported version, listing the supported versions of ApiVersions itself.
pub(crate) fn unsupported() -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code: ErrorCode::UNSUPPORTED_VERSION.0,
        api_keys: vec![api_version(ApiKey::ApiVersions, &ApiKey::ApiVersions.valid_versions())],
        ..Default::default()
    }
}

fn api_version(api: ApiKey, versions: &RangeInclusive<i16>) -> ApiVersion {
    ApiVersion {
        api_key: api as i16,
        min_version: *versions.start(),
        max_version: *versions.end(),
        ..Default::default()
    }
}

fn supported_features(version: i16) -> Vec<SupportedFeatureKey> {
    let metadata = SupportedFeatureKey {
        name: METADATA_VERSION.to_owned(),
        min_version: MetadataVersion::MINIMUM.level(),
        max_version: MetadataVersion::LATEST_PRODUCTION.level(),
        ..Default::default()
    };
    let others = FEATURES.iter().map(|feature| SupportedFeatureKey {
        name: feature.name.to_owned(),
        min_version: 0,
        max_version: feature.latest_production,
        ..Default::default()
    });
    let others = others.filter(|_| version >= FIRST_VERSION_WITH_LEVEL_0);
    std::iter::once(metadata).chain(others).collect()
}

fn finalized_features(features: &Features) -> Vec<FinalizedFeatureKey> {
    let finalized = features.metadata.features();
    let level = |name: &str, level: i16| FinalizedFeatureKey {
        name: name.to_owned(),
        min_version_level: level,
        max_version_level: level,
        ..Default::default()
    };
    let metadata = finalized
        .metadata_version
        .map(|version| level(METADATA_VERSION, version.level()));
    let others = finalized.levels.iter().map(|(name, finalized)| level(name, *finalized));
    let quorum = features.kraft_version.level();
    let quorum = (quorum > 0).then(|| level(KRAFT_VERSION, quorum));
    metadata.into_iter().chain(others).chain(quorum).collect()
}

/// Returns whether `text` consists of letters and digits, optionally with `-` and `.` between them.
fn is_software_name(text: &str) -> bool {
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
    let outer = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    outer(bytes.first()) && outer(bytes.last()) && bytes.iter().all(|b| inner(*b))
}

const FIRST_VERSION_WITH_LEVEL_0: i16 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_names_are_checked_as_kafka_does() {
        for good in ["a", "apache-kafka-java", "librdkafka", "4.3.1", "a-.b"] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a b", "a/b", ".", "é"] {
            assert!(!is_software_name(bad), "{bad}");
        }
    }

    #[test]
    fn old_versions_omit_features_with_minimum_level_zero() {
        let check = |version: i16, expected: &[(&str, i16)]| {
            let features = supported_features(version);
            let features: Vec<_> = features
                .iter()
                .map(|key| (key.name.as_str(), key.min_version))
                .collect();
            assert_eq!(
                features.iter().filter(|features| expected.contains(features)).count(),
                expected.len(),
                "{features:?}"
            );
            assert_eq!(features.len(), expected.len(), "{features:?}");
        };
        // The expected features match the response of a Kafka 4.3.1 broker.
        check(3, &[("metadata.version", 7)]);
        check(
            4,
            &[
                ("metadata.version", 7),
                ("kraft.version", 0),
                ("transaction.version", 0),
                ("group.version", 0),
                ("eligible.leader.replicas.version", 0),
                ("share.version", 0),
                ("streams.version", 0),
            ],
        );
    }
}
