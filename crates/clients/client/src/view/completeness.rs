//! Proves that ACLs hide no topic from a listing.
//!
//! ListConfigResources returns all topic names regardless of topic ACLs (KIP-1142). Before Kafka 4.1, the names come from
//! the log directories of all brokers instead, unless the broker has no authorizer.

use std::collections::BTreeSet;

use klamm_protocol::messages::metadata_response::MetadataResponseTopic;
use klamm_protocol::messages::{DescribeAclsRequest, DescribeLogDirsRequest, ListConfigResourcesRequest};
use klamm_types::ErrorCode;

use super::{CurrentBroker, UnknownView};
use crate::{BrokerSender, ClientError, requests, resource_type};

/// Describes the topics that a listing omits, which were created after it. Fails if ACLs hide one of them.
pub(super) async fn describe_omitted<B: BrokerSender>(
    brokers: &B,
    current: &CurrentBroker,
    is_listed: impl Fn(&str) -> bool,
) -> Result<Vec<MetadataResponseTopic>, UnknownView> {
    let mut names = match list_topic_names(brokers, current.id).await {
        Ok(names) => names,
        Err(ClientError::UnsupportedVersion { .. } | ClientError::Encode { .. }) => {
            if !has_authorizer(brokers, current.id).await? {
                return Ok(Vec::new());
            }
            list_stored_topics(brokers, current).await?
        }
        Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
            let operation = "DescribeConfigs";
            return Err(UnknownView::Denied { operation });
        }
        Err(error) => return Err(error.into()),
    };
    names.retain(|name| !is_listed(name));
    let mut omitted = Vec::new();
    for names in names.chunks(NAMES_PER_REQUEST_MAX) {
        let request = requests::metadata(Some(names), false);
        for topic in brokers.send_request(current.id, &request, i16::MAX).await?.topics {
            match ErrorCode(topic.error_code) {
                ErrorCode::NONE => omitted.push(topic),
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {}
                ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                    let topic = topic.name.unwrap_or_default();
                    return Err(UnknownView::HiddenTopic { topic });
                }
                code => return Err(ClientError::Code { code, message: None }.into()),
            }
        }
    }
    Ok(omitted)
}

async fn list_topic_names<B: BrokerSender>(brokers: &B, broker: i32) -> Result<Vec<String>, ClientError> {
    let request = ListConfigResourcesRequest {
        resource_types: vec![resource_type::TOPIC],
        ..Default::default()
    };
    let response = brokers.send_request(broker, &request, i16::MAX).await?;
    ClientError::check(response.error_code, None)?;
    let resources = response.config_resources.into_iter();
    Ok(resources.map(|resource| resource.resource_name).collect())
}

async fn has_authorizer<B: BrokerSender>(brokers: &B, broker: i32) -> Result<bool, ClientError> {
    // The default filter has empty names, so it matches no ACL.
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    let response = brokers.send_request(broker, &request, i16::MAX).await?;
    Ok(ErrorCode(response.error_code) != ErrorCode::SECURITY_DISABLED)
}

/// Lists the topics in the log directories of all brokers. It queries one broker at a time, because a response is large.
async fn list_stored_topics<B: BrokerSender>(brokers: &B, current: &CurrentBroker) -> Result<Vec<String>, UnknownView> {
    let request = DescribeLogDirsRequest {
        topics: None,
        ..Default::default()
    };
    let mut names = BTreeSet::new();
    for registered in &current.cluster.brokers {
        let broker = registered.broker_id;
        let directories = match brokers.send_request(broker, &request, i16::MAX).await {
            Ok(response) if response.error_code == 0 && !registered.is_fenced => response.results,
            _ => Vec::new(),
        };
        if directories.is_empty() || directories.iter().any(|directory| directory.error_code != 0) {
            return Err(UnknownView::UnlistedTopics { broker });
        }
        for directory in directories {
            names.extend(directory.topics.into_iter().map(|topic| topic.name));
        }
    }
    Ok(names.into_iter().collect())
}

const NAMES_PER_REQUEST_MAX: usize = 100;
/// The value of an ACL filter's field that matches everything.
const ANY: i8 = 1;
