//! Tests a TLS listener with PLAIN, SCRAM and OAUTHBEARER against Java, librdkafka and Go clients.

use std::fs;

use anyhow::Result;
use klamm_testkit::{IdentityProvider, properties_text};

use crate::case::CaseContext;
use crate::identities::{AUTHORIZER, CLIENT, PLAIN, SCRAM, write_identities};
use crate::node::{Node, Properties};
use crate::scenario;
use crate::security::oauth;

const SCENARIO: &str = "logins";
const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];

/// Runs the scenario. Only the client's principal is authorized, so each mechanism must yield the correct user name.
pub(crate) fn check(context: &CaseContext<'_>) -> Result<()> {
    let directory = context.directory.join("node");
    fs::create_dir_all(&directory)?;
    write_identities(&directory)?;
    let password = IdentityProvider::secret(CLIENT);
    let credentials = oauth::credentials(CLIENT, &password);
    let path = |file: &str| directory.join(file).display().to_string();
    let mut properties = Properties::default()
        .with_listener("SASL_SSL")
        .with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &path("node.pem"))
        .with("sasl.enabled.mechanisms", &MECHANISMS.join(","))
        .with(
            "listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class",
            oauth::VALIDATOR_HANDLER,
        )
        .with(AUTHORIZER.0, AUTHORIZER.1)
        .with("super.users", &format!("User:ANONYMOUS;User:{CLIENT}"))
        .with_all(&oauth::validation_properties());
    for mechanism in MECHANISMS {
        let user_options = format!("username=\"{CLIENT}\" password=\"{password}\"");
        let (node_module, client_module) = match mechanism {
            "PLAIN" => (
                format!("{PLAIN} user_{CLIENT}=\"{password}\""),
                format!("{PLAIN} {user_options}"),
            ),
            "OAUTHBEARER" => (oauth::MODULE.to_owned(), oauth::MODULE.to_owned()),
            _ => (SCRAM.to_owned(), format!("{SCRAM} {user_options}")),
        };
        let key = format!(
            "listener.name.sasl_ssl.{}.sasl.jaas.config",
            mechanism.to_ascii_lowercase()
        );
        properties = properties.with(&key, &format!("{node_module};"));
        let mut text = format!(
            "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location=authority.pem\n\
             sasl.mechanism={mechanism}\nsasl.jaas.config={client_module};\n"
        );
        if mechanism == "OAUTHBEARER" {
            text += &format!("sasl.login.callback.handler.class={}\n", oauth::LOGIN_HANDLER);
            text += &properties_text(credentials.clone());
        }
        fs::write(directory.join(mechanism), text)?;
    }
    // The token endpoint for the non-Java clients.
    fs::write(directory.join("provider"), &credentials[0].1)?;
    let mut node = Node::create_with(context.implementation, &directory, &properties)?;
    scenario::run(SCENARIO, &node, context.options.record)?;
    node.stop()
}
