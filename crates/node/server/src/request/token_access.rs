//! Decides which clients may make delegation token requests, and over which connections (KIP-48, KIP-373).
//!
//! A token's HMAC is a credential, so only authenticated clients receive it. A client that authenticated with a token never
//! receives an HMAC, because that client could otherwise extend its access forever.

use klamm_config::{NodeConfig, SecurityProtocol};
use klamm_protocol::messages::CreateDelegationTokenRequest;
use klamm_types::ErrorCode;

use super::call::{Call, Origin};
use crate::authorization::{Operation, Resource};

/// Proof that a client may make token requests. Only [`TokenAccess::check`] and [`TokenAccess::for_creation`] create it.
#[derive(Debug)]
pub(crate) struct TokenAccess(());

impl TokenAccess {
    /// Checks that the client may make token requests. For a forwarded request, the broker has already checked the connection.
    pub(crate) fn check(call: Call<'_>, node: &NodeConfig, origin: Origin) -> Result<Self, ErrorCode> {
        let principal = &call.client.principal;
        let is_authenticated = match node.listeners().protocol_of(&call.client.listener) {
            Some(SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl) => true,
            Some(SecurityProtocol::Ssl) => !principal.is_anonymous(),
            Some(SecurityProtocol::Plaintext) | None => false,
        };
        if !principal.is_token_authenticated() && (is_authenticated || origin == Origin::Forwarded) {
            Ok(Self(()))
        } else {
            Err(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED)
        }
    }

    /// Authorizes a token creation. A client needs no ACL to create a token for itself.
    pub(crate) fn for_creation(
        call: Call<'_>,
        node: &NodeConfig,
        origin: Origin,
        request: &CreateDelegationTokenRequest,
    ) -> Result<Self, ErrorCode> {
        let requester = call.client.principal.to_string();
        let owner = owner(request, &requester)?;
        let access = Self::check(call, node, origin)?;
        if owner != requester {
            // The token's bearer authenticates as a user with the owner's name, so an owner such as `Group:alice` would
            // bypass the ACL check for `User:alice`.
            if !owner.starts_with("User:") {
                return Err(ErrorCode::INVALID_PRINCIPAL_TYPE);
            }
            call.access().check(Operation::CreateTokens, Resource::User(&owner))?;
        }
        Ok(access)
    }
}

/// Returns the token's owner, such as `User:alice`.
fn owner(request: &CreateDelegationTokenRequest, requester: &str) -> Result<String, ErrorCode> {
    let name = request.owner_principal_name.as_deref().unwrap_or_default();
    match &request.owner_principal_type {
        _ if name.is_empty() => Ok(requester.to_owned()),
        Some(kind) => Ok(format!("{kind}:{name}")),
        // Kafka throws an unexpected exception in this case, so its clients also get UNKNOWN_SERVER_ERROR.
        None => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;

    use klamm_config::Properties;
    use klamm_io::sim;
    use klamm_metadata::DelegationToken;
    use klamm_protocol::ApiKey;
    use klamm_sasl::ScramMechanism;
    use klamm_types::Timestamp;

    use super::*;
    use crate::authentication::TokenCredentials;
    use crate::authorization::Principal;
    use crate::request::client::Client;

    #[test]
    fn only_clients_authenticated_without_a_token_may_request_tokens() {
        let properties = "process.roles=broker\nnode.id=1\nlisteners=PLAIN://:1,TLS://:2,SASL://:3\n\
            listener.security.protocol.map=PLAIN:PLAINTEXT,TLS:SSL,SASL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT\n\
            inter.broker.listener.name=PLAIN\ncontroller.listener.names=CONTROLLER\n\
            controller.quorum.bootstrap.servers=localhost:9093";
        let node = NodeConfig::from_properties(&Properties::parse_text(properties).unwrap(), &[]).unwrap();
        let check = |listener: &str, principal: Principal, origin: Origin, expected: bool| {
            let mut client = Client::new(listener.into(), SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), None);
            client.principal = Arc::new(principal.clone());
            let call = Call::for_test(ApiKey::RenewDelegationToken, 2, &client);
            let allowed = TokenAccess::check(call, &node, origin).is_ok();
            assert_eq!(allowed, expected, "{principal} by {listener}, {origin:?}");
        };
        let alice = || Principal::user("alice".to_owned());
        let bearer = || Principal::with_token("alice".to_owned());
        check("PLAIN", Principal::anonymous(), Origin::Direct, false);
        check("PLAIN", alice(), Origin::Forwarded, true);
        check("PLAIN", bearer(), Origin::Forwarded, false);
        check("TLS", Principal::anonymous(), Origin::Direct, false);
        check("TLS", alice(), Origin::Direct, true);
        check("SASL", alice(), Origin::Direct, true);
        check("SASL", bearer(), Origin::Direct, false);
    }

    /// Apache Kafka's controllers can create tokens whose owner is not a `User`. The bearer of such a token must not be
    /// authenticated as the user with the owner's name.
    #[test]
    fn only_a_token_owned_by_a_user_can_authenticate() {
        sim::run(1, |simulation| async move {
            let properties = "process.roles=broker\nnode.id=1\nlisteners=PLAINTEXT://:1\ncontroller.listener.names=CONTROLLER\n\
                listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                controller.quorum.bootstrap.servers=localhost:9093\ndelegation.token.secret.key=secret";
            let node = NodeConfig::from_properties(&Properties::parse_text(properties).unwrap(), &[]).unwrap();
            let credentials = TokenCredentials::new(&simulation.host("node").io(), &node);
            let user_of = |owner: &str| {
                let token = DelegationToken {
                    owner: owner.to_owned(),
                    requester: "User:bob".to_owned(),
                    renewers: Vec::new(),
                    issue_timestamp: Timestamp(0),
                    max_timestamp: Timestamp(1),
                    expiration_timestamp: Timestamp(1),
                };
                let delegated = credentials.delegated(ScramMechanism::Sha256, "id", &token);
                delegated.map(|delegated| delegated.owner)
            };
            assert_eq!(user_of("User:alice").as_deref(), Some("alice"));
            assert_eq!(user_of("Group:alice"), None);
        });
    }
}
