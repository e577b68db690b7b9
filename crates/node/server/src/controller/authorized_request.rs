//! Authorized requests, which are the only requests that the controller's state machine accepts. If a request names
//! resources, the resources that the client is not authorized for are first removed from the request and get error results.

use std::collections::BTreeSet;

use klamm_controller::ApiError;
use klamm_metadata::ResourceType;
use klamm_protocol::ErrorResponder;
use klamm_protocol::messages::delete_topics_response::DeletableTopicResult;
use klamm_protocol::messages::*;
use klamm_types::ErrorCode;

use crate::authorization::{Operation, Resource};
use crate::quota::truncate_client_id;
use crate::request::{Call, ClusterAccess, TokenAccess};
use crate::session::{Metadata, to_acl_resource};

/// A request that is fully authorized, or the part of a request that remains after the denied resources were removed.
#[derive(Clone, Debug)]
pub(crate) struct AuthorizedRequest<R> {
    request: R,
    /// For CreateTopics, the topics whose configs the response may include. `None` means all topics.
    describable_topics: Option<BTreeSet<String>>,
    /// The hosts in the request that cannot be resolved.
    unknown_hosts: BTreeSet<String>,
    /// The requester's user and client ID, for requests that count against quotas.
    quota_entity: Option<(String, String)>,
    /// The requester's principal in ACL form, for requests that depend on delegation token ownership.
    principal: String,
}

/// A request that is authorized per named topic or resource.
pub(crate) trait PerResourceRequest: ErrorResponder {
    /// Removes the unauthorized resources and returns each as a separate request with its error.
    fn take_denied(&mut self, metadata: &Metadata) -> Vec<(Self, ErrorCode)>;

    /// Returns the value of [`AuthorizedRequest::describable_topics`] for the remaining request.
    fn describable_topics(&self, _: &Metadata) -> Option<BTreeSet<String>> {
        None
    }

    /// Merges an error response into the response for the authorized part.
    fn merge(response: &mut Self::Response, error_response: Self::Response);
}

impl<R> AuthorizedRequest<R> {
    /// Wraps a request that was authorized on the cluster.
    pub(crate) fn with(_: &ClusterAccess, request: R) -> Self {
        Self::whole(request)
    }

    /// Wraps an authorized delegation token request.
    pub(crate) fn with_token_access(_: &TokenAccess, request: R) -> Self {
        Self::whole(request)
    }

    fn whole(request: R) -> Self {
        Self {
            request,
            describable_topics: None,
            unknown_hosts: BTreeSet::new(),
            quota_entity: Default::default(),
            principal: String::new(),
        }
    }

    pub(crate) fn with_requester(self, call: Call<'_>) -> Self {
        let client_id = String::from_utf8_lossy(truncate_client_id(call.client_id));
        let is_limited = !call.client.access.is_node_service(call.client_id);
        Self {
            quota_entity: is_limited.then(|| (call.client.principal.name().to_owned(), client_id.into_owned())),
            principal: call.client.principal.to_string(),
            ..self
        }
    }

    pub(crate) fn with_unknown_hosts(self, unknown_hosts: BTreeSet<String>) -> Self {
        Self { unknown_hosts, ..self }
    }

    pub(crate) fn request(&self) -> &R {
        &self.request
    }

    pub(crate) fn describable_topics(&self) -> Option<&BTreeSet<String>> {
        self.describable_topics.as_ref()
    }

    pub(crate) fn quota_entity(&self) -> Option<&(String, String)> {
        self.quota_entity.as_ref()
    }

    pub(crate) fn principal(&self) -> &str {
        &self.principal
    }

    pub(crate) fn unknown_hosts(&self) -> &BTreeSet<String> {
        &self.unknown_hosts
    }
}

impl<R: PerResourceRequest> AuthorizedRequest<R> {
    /// Returns the authorized part of a request, and the error responses for the rest.
    pub(crate) fn per_resource(mut request: R, version: i16, metadata: &Metadata) -> (Self, Vec<R::Response>) {
        let denied = request.take_denied(metadata).into_iter();
        let error_responses = denied.map(|(part, error)| part.error_response(version, error));
        let error_responses = error_responses.collect();
        let authorized = Self {
            describable_topics: request.describable_topics(metadata),
            unknown_hosts: BTreeSet::new(),
            quota_entity: Default::default(),
            principal: String::new(),
            request,
        };
        (authorized, error_responses)
    }
}

impl PerResourceRequest for CreateTopicsRequest {
    fn take_denied(&mut self, metadata: &Metadata) -> Vec<(Self, ErrorCode)> {
        let to_request = |topic| Self {
            topics: vec![topic],
            ..Self::default()
        };
        remove_denied(&mut self.topics, to_request, |topic| {
            metadata.check_topic(Operation::Create, &topic.name)
        })
    }

    fn describable_topics(&self, metadata: &Metadata) -> Option<BTreeSet<String>> {
        if metadata.is_unrestricted() {
            return None;
        }
        let names = self.topics.iter().map(|topic| &topic.name);
        let may_describe = |name: &&String| metadata.allows(Operation::DescribeConfigs, Resource::Topic(name));
        Some(names.filter(may_describe).cloned().collect())
    }

    fn merge(response: &mut CreateTopicsResponse, error_response: CreateTopicsResponse) {
        let mut denied_results = error_response.topics;
        // Kafka adds an error message to this authorization error only, because Kafka's topic tool prints only the message
        // and not the error code.
        denied_results
            .iter_mut()
            .for_each(|topic| topic.error_message = Some("Authorization failed.".to_owned()));
        response.topics.extend(denied_results);
    }
}

impl PerResourceRequest for DeleteTopicsRequest {
    fn take_denied(&mut self, metadata: &Metadata) -> Vec<(Self, ErrorCode)> {
        let by_name = |name| Self {
            topic_names: vec![name],
            ..Self::default()
        };
        let by_name_or_id = |topic| Self {
            topics: vec![topic],
            ..Self::default()
        };
        let mut denied = remove_denied(&mut self.topic_names, by_name, |name| {
            metadata.check_topic_deletion(name)
        });
        denied.extend(remove_denied(&mut self.topics, by_name_or_id, |topic| {
            match topic.name.as_deref() {
                Some(name) => metadata.check_topic_deletion(name),
                // A topic with neither name nor ID is passed on, and the state machine rejects it.
                None if topic.topic_id.is_zero() => Ok(()),
                None => match metadata.topic_with_id(topic.topic_id, Operation::Delete) {
                    Ok(_) => Ok(()),
                    Err(_) if metadata.allows(Operation::Delete, Resource::Cluster) => Ok(()),
                    Err(error) => Err(error),
                },
            }
        }));
        denied
    }

    fn merge(response: &mut DeleteTopicsResponse, error_response: DeleteTopicsResponse) {
        let denied_results = error_response.responses.into_iter().map(|result| DeletableTopicResult {
            // Use the same message as the state machine does for unknown topics.
            error_message: ApiError::from_code(ErrorCode(result.error_code)).message,
            ..result
        });
        response.responses.extend(denied_results);
    }
}

impl PerResourceRequest for CreatePartitionsRequest {
    fn take_denied(&mut self, metadata: &Metadata) -> Vec<(Self, ErrorCode)> {
        let to_request = |topic| Self {
            topics: vec![topic],
            ..Self::default()
        };
        remove_denied(&mut self.topics, to_request, |topic| {
            metadata.check(Operation::Alter, Resource::Topic(&topic.name))
        })
    }

    fn merge(response: &mut CreatePartitionsResponse, error_response: CreatePartitionsResponse) {
        response.results.extend(error_response.results);
    }
}

/// Implements `PerResourceRequest` for AlterConfigs and IncrementalAlterConfigs.
macro_rules! alters_configs {
    ($($request:ident -> $response:ident;)*) => {
        $(impl PerResourceRequest for $request {
            fn take_denied(&mut self, metadata: &Metadata) -> Vec<(Self, ErrorCode)> {
                let to_request = |resource| Self { resources: vec![resource], ..Self::default() };
                remove_denied(&mut self.resources, to_request, |resource| {
                    // Keep a resource of an unknown type in the request, because the state machine reports that error.
                    let Some(kind) = ResourceType::from_id(resource.resource_type) else {
                        return Ok(());
                    };
                    metadata.check(Operation::AlterConfigs, to_acl_resource(kind, &resource.resource_name))
                })
            }

            fn merge(response: &mut $response, error_response: $response) {
                response.responses.extend(error_response.responses);
            }
        })*
    };
}

alters_configs! {
    AlterConfigsRequest -> AlterConfigsResponse;
    IncrementalAlterConfigsRequest -> IncrementalAlterConfigsResponse;
}

/// Removes the items that fail `check`. Returns each removed item as a separate request, built by `to_request`, together
/// with its error.
fn remove_denied<T, R>(
    items: &mut Vec<T>,
    to_request: impl Fn(T) -> R,
    check: impl Fn(&T) -> Result<(), ErrorCode>,
) -> Vec<(R, ErrorCode)> {
    let mut denied = Vec::new();
    for item in std::mem::take(items) {
        match check(&item) {
            Ok(()) => items.push(item),
            Err(error) => denied.push((to_request(item), error)),
        }
    }
    denied
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::create_topics_request::CreatableTopic;
    use klamm_protocol::messages::delete_topics_request::DeleteTopicState;
    use klamm_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
    use klamm_types::Uuid;

    use super::*;

    use crate::authorization::Access;

    fn metadata(access: Access) -> Metadata {
        Metadata::of(Default::default(), access)
    }

    #[test]
    fn unauthorized_topics_are_removed_and_get_their_own_errors() {
        let request = CreateTopicsRequest {
            topics: ["a", "b"]
                .map(|name| CreatableTopic {
                    name: name.to_owned(),
                    ..Default::default()
                })
                .into(),
            ..Default::default()
        };
        let (authorized, error_responses) =
            AuthorizedRequest::per_resource(request.clone(), 7, &metadata(Access::Everything));
        assert_eq!((authorized.request(), error_responses.len()), (&request, 0));

        let (authorized, error_responses) = AuthorizedRequest::per_resource(request, 7, &metadata(Access::Nothing));
        assert!(authorized.request().topics.is_empty());
        let mut response = CreateTopicsResponse::default();
        error_responses
            .into_iter()
            .for_each(|error_response| CreateTopicsRequest::merge(&mut response, error_response));
        let errors = response
            .topics
            .iter()
            .map(|topic| (topic.name.as_str(), topic.error_code));
        let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED.0;
        assert_eq!(errors.collect::<Vec<_>>(), [("a", denied), ("b", denied)]);
    }

    #[test]
    fn each_config_resource_type_has_its_own_authorization_error() {
        let resource = |resource_type: i8| AlterConfigsResource {
            resource_type,
            ..Default::default()
        };
        // The request names a topic, a broker, a group, and a resource of an unknown type.
        let mut request = IncrementalAlterConfigsRequest {
            resources: [2, 4, 32, 99].map(resource).into(),
            ..Default::default()
        };
        let denied = request.take_denied(&metadata(Access::Nothing));
        let errors: Vec<ErrorCode> = denied.into_iter().map(|(_, error)| error).collect();
        let expected = [
            ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ErrorCode::GROUP_AUTHORIZATION_FAILED,
        ];
        assert_eq!(errors, expected);
        assert_eq!(request.resources.len(), 1);
    }

    /// A topic that is being created may already be known to the state machine while it is still missing from this node's
    /// metadata.
    #[test]
    fn an_unknown_topic_reaches_the_state_machine_only_with_delete_permission() {
        let remaining = |operation: Operation| {
            let by_id = DeleteTopicState {
                name: None,
                topic_id: Uuid::from_u64_pair(1, 2),
                ..Default::default()
            };
            let mut request = DeleteTopicsRequest {
                topic_names: vec!["new".to_owned()],
                topics: vec![by_id],
                ..Default::default()
            };
            let denied = request.take_denied(&metadata(Access::Only(operation)));
            let errors: Vec<ErrorCode> = denied.into_iter().map(|(_, error)| error).collect();
            (request.topic_names.len() + request.topics.len(), errors)
        };
        let unknown = vec![ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID];
        assert_eq!(remaining(Operation::Describe), (0, unknown));
        assert_eq!(remaining(Operation::Delete), (2, Vec::new()));
    }
}
