//! Tests OAUTHBEARER authentication with a private identity provider. Apache Kafka's tools and Klamm's authenticate to
//! both implementations, and the nodes of a mixed cluster authenticate to each other.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Result;
use klamm_testkit::{AUDIENCE, ISSUER, IdentityProvider, properties_text};

use crate::case::CaseContext;
use crate::identities::{AUTHORIZER, PROVIDER};
use crate::node::{Member, Node, Properties};
use crate::scenario;
use crate::security::sasl;

const SCENARIO: &str = "oauth";
pub(crate) const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
/// The OAUTHBEARER callback handler classes. Without these handlers, Apache Kafka would accept and create unsigned tokens.
pub(crate) const VALIDATOR_HANDLER: &str =
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler";
pub(crate) const LOGIN_HANDLER: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler";

pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    scenario::run_with_both_toolsets(SCENARIO, context, |name| start(context, name))
}

/// Tests a controller of each implementation with a broker of the other.
pub(crate) fn mixed(context: &CaseContext<'_>) -> Result<()> {
    sasl::check_mixed_pairs(context, &inter_node_properties)
}

/// Returns the properties with which listeners validate tokens.
pub(crate) fn validation_properties() -> [(&'static str, String); 3] {
    [
        ("sasl.oauthbearer.jwks.endpoint.url", PROVIDER.keys_url()),
        ("sasl.oauthbearer.expected.audience", AUDIENCE.to_owned()),
        ("sasl.oauthbearer.expected.issuer", ISSUER.to_owned()),
    ]
}

pub(crate) fn credentials(id: &str, secret: &str) -> [(&'static str, String); 3] {
    [
        ("sasl.oauthbearer.token.endpoint.url", PROVIDER.token_url()),
        ("sasl.oauthbearer.client.credentials.client.id", id.to_owned()),
        ("sasl.oauthbearer.client.credentials.client.secret", secret.to_owned()),
    ]
}

/// Starts a node with an additional SASL listener.
fn start(context: &CaseContext<'_>, name: &str) -> Result<Node> {
    let properties = Properties::default()
        .with_listener("SASL_PLAINTEXT")
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", "User:ANONYMOUS;User:admin")
        .with("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with(
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config",
            &format!("{MODULE};"),
        )
        .with(
            "listener.name.sasl_plaintext.oauthbearer.sasl.server.callback.handler.class",
            VALIDATOR_HANDLER,
        )
        .with_all(&validation_properties());
    let directory = context.directory.join(name);
    let mut node = Node::format(context.implementation, &directory, &properties)?;
    for (file, id) in [("admin", "admin"), ("alice", "alice"), ("wrong", "eve")] {
        let secret = IdentityProvider::secret(if file == "wrong" { "alice" } else { id });
        let credentials = properties_text(credentials(id, &secret));
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.jaas.config={MODULE};\n\
             sasl.login.callback.handler.class={LOGIN_HANDLER}\n{credentials}"
        );
        fs::write(directory.join(file), text)?;
    }
    let unsigned = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.jaas.config={MODULE} unsecuredLoginStringClaim_sub=\"admin\";\n"
    );
    fs::write(directory.join("unsigned"), unsigned)?;
    node.start()?;
    Ok(node)
}

fn inter_node_properties(
    node: &Member,
    inter_broker_port: u16,
    controller_port: u16,
) -> BTreeMap<&'static str, String> {
    let mut properties = sasl::inter_node_properties(node, inter_broker_port, controller_port);
    for (key, value) in [
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER"),
        ("sasl.mechanism.controller.protocol", "OAUTHBEARER"),
        (
            "listener.name.brokers.oauthbearer.sasl.server.callback.handler.class",
            VALIDATOR_HANDLER,
        ),
        (
            "listener.name.brokers.oauthbearer.sasl.login.callback.handler.class",
            LOGIN_HANDLER,
        ),
        (
            "listener.name.controller.oauthbearer.sasl.server.callback.handler.class",
            VALIDATOR_HANDLER,
        ),
        (
            "listener.name.controller.oauthbearer.sasl.login.callback.handler.class",
            LOGIN_HANDLER,
        ),
    ] {
        properties.insert(key, value.to_owned());
    }
    for key in [
        "listener.name.brokers.oauthbearer.sasl.jaas.config",
        "listener.name.controller.oauthbearer.sasl.jaas.config",
    ] {
        properties.insert(key, format!("{MODULE};"));
    }
    properties.extend(validation_properties());
    properties.extend(credentials("node", &IdentityProvider::secret("node")));
    properties
}
