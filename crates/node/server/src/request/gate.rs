//! The authorization checks that run before a handler, and the proofs of authorization that the checks pass to the handler.

use klamm_protocol::{ApiKey, ErrorResponder, Request};

use super::call::Call;
use super::error::RequestError;
use crate::authorization::{Operation, Resource};

/// An authorization check that runs before a handler: admits a request or produces its error response.
pub(crate) trait Gate<R: Request> {
    /// The proof of authorization passed to the handler.
    type Proof;

    fn check(self, call: Call<'_>, body: &[u8]) -> Result<Result<Self::Proof, R::Response>, RequestError>;
}

/// A gate that admits every request. Used for APIs that need no permission or whose handler performs the authorization.
pub(crate) struct OpenGate;

/// A gate that requires the client to be authorized for the given operation on the cluster resource. The check runs before
/// the request is decoded. The body of a denied request is decoded only to build the error response.
pub(crate) struct ClusterGate(pub(crate) Operation);

/// Proof that a client has the cluster permission that its request needs. Only [`ClusterGate`] creates it.
#[derive(Debug)]
pub(crate) struct ClusterAccess(());

impl<R: Request> Gate<R> for OpenGate {
    type Proof = ();

    fn check(self, _: Call<'_>, _: &[u8]) -> Result<Result<(), R::Response>, RequestError> {
        Ok(Ok(()))
    }
}

impl<R: ErrorResponder> Gate<R> for ClusterGate {
    type Proof = ClusterAccess;

    fn check(self, call: Call<'_>, body: &[u8]) -> Result<Result<ClusterAccess, R::Response>, RequestError> {
        let access = call.access();
        // For WriteTxnMarkers, Alter on the cluster is also sufficient, because admin tools use this API to abort hanging
        // transactions (KIP-664).
        let is_tool = call.api == ApiKey::WriteTxnMarkers && access.allows(Operation::Alter, Resource::Cluster);
        let allowed = if is_tool {
            Ok(())
        } else {
            access.check(self.0, Resource::Cluster)
        };
        match allowed {
            Ok(()) => Ok(Ok(ClusterAccess(()))),
            Err(error) => {
                let request: R = call.decode(body)?;
                Ok(Err(request.error_response(call.version, error)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use klamm_protocol::Message;
    use klamm_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
    use klamm_types::ErrorCode;

    use super::*;
    use crate::authorization::Access;
    use crate::request::client::Client;

    #[test]
    fn a_denied_request_gets_an_error_response_of_its_version() {
        let request = ElectLeadersRequest {
            topic_partitions: Some(vec![TopicPartitions {
                topic: "a".to_owned(),
                partitions: vec![0, 1],
                ..Default::default()
            }]),
            ..Default::default()
        };
        let check = |access: Access, version: i16, expected: Option<(i16, usize)>| {
            let mut client = Client::new("PLAINTEXT".into(), SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), None);
            client.access = access;
            let call = Call::for_test(ApiKey::ElectLeaders, version, &client);
            let body = request.to_bytes(version).unwrap();
            let gate = ClusterGate(Operation::Alter);
            let result = Gate::<ElectLeadersRequest>::check(gate, call, &body).unwrap();
            let errors = result.err().map(|response| {
                assert!(response.to_bytes(version).is_ok());
                let partitions = response
                    .replica_election_results
                    .iter()
                    .flat_map(|topic| &topic.partition_result);
                let denied =
                    partitions.filter(|partition| partition.error_code == ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0);
                (response.error_code, denied.count())
            });
            assert_eq!(errors, expected, "version {version}");
        };
        check(Access::Everything, 2, None);
        check(Access::Nothing, 2, Some((ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0, 2)));
        // Version 0 has no top-level error code.
        check(Access::Nothing, 0, Some((0, 2)));
    }
}
