//! The shared settings of a secured cluster: every listener requires TLS and SASL authentication, and ACLs control
//! access. Nodes authenticate with PLAIN on controller listeners and with SCRAM on broker listeners.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Result, ensure};
use klamm_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use klamm_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use klamm_testkit::{Connection, IdentityProvider};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::identities::{AUTHORIZER, CLIENT, PLAIN, SCRAM, write_identities};
use crate::wire::WIRE;

/// The name and security protocol of the broker listener.
pub(super) const LISTENER: &str = "SASL_SSL";
/// The SASL mechanism for inter-broker connections.
const MECHANISM: &str = "SCRAM-SHA-512";
/// The super user as which the nodes and the test authenticate.
const NODE: &str = "node";

/// The TLS material of a secured cluster, shared between clones.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    /// The directory with the keys and certificates.
    directory: PathBuf,
    client: Arc<ClientConfig>,
}

impl Security {
    pub(crate) fn new(directory: &Path) -> Result<Self> {
        write_identities(directory)?;
        let mut trusted = RootCertStore::empty();
        trusted.add(CertificateDer::from_pem_file(directory.join("authority.pem"))?)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(trusted)
            .with_no_client_auth();
        Ok(Self {
            directory: directory.to_owned(),
            client: Arc::new(client),
        })
    }

    /// Returns the security properties of every node, excluding `listeners`.
    pub(crate) fn properties(&self) -> Vec<(&'static str, String)> {
        let path = |file| self.directory.join(file).display().to_string();
        let user_options = format!("username=\"{NODE}\" password=\"{}\"", IdentityProvider::secret(NODE));
        let plain = format!(
            "{PLAIN} {user_options} user_{NODE}=\"{}\";",
            IdentityProvider::secret(NODE)
        );
        let protocols = format!("{LISTENER}:{LISTENER},CONTROLLER:{LISTENER}");
        vec![
            ("listener.security.protocol.map", protocols),
            ("inter.broker.listener.name", LISTENER.to_owned()),
            ("ssl.keystore.type", "PEM".to_owned()),
            ("ssl.keystore.location", path("node.pem")),
            ("ssl.truststore.type", "PEM".to_owned()),
            ("ssl.truststore.location", path("authority.pem")),
            ("sasl.enabled.mechanisms", format!("PLAIN,{MECHANISM}")),
            ("listener.name.controller.sasl.enabled.mechanisms", "PLAIN".to_owned()),
            ("sasl.mechanism.inter.broker.protocol", MECHANISM.to_owned()),
            ("sasl.mechanism.controller.protocol", "PLAIN".to_owned()),
            ("listener.name.sasl_ssl.plain.sasl.jaas.config", plain.clone()),
            ("listener.name.controller.plain.sasl.jaas.config", plain),
            (
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config",
                format!("{SCRAM} {user_options};"),
            ),
            // Force re-authentication while the cluster runs.
            ("connections.max.reauth.ms", "10000".to_owned()),
            (AUTHORIZER.0, AUTHORIZER.1.to_owned()),
            ("super.users", format!("User:{NODE}")),
        ]
    }

    /// Returns the SCRAM credentials for formatting. Nodes must authenticate to each other before credentials can be
    /// created through the API.
    pub(super) fn credentials() -> [String; 2] {
        [NODE, CLIENT].map(|user| format!("{MECHANISM}=[name={user},password={}]", IdentityProvider::secret(user)))
    }

    /// Opens a connection that is authenticated as a super user.
    pub(super) fn connect(&self, host: Ipv4Addr, port: u16) -> Result<Connection> {
        let mut connection = WIRE.connect_to(host, port)?.with_tls(self.client.clone(), host)?;
        let handshake = SaslHandshakeRequest {
            mechanism: "PLAIN".to_owned(),
        };
        let response = connection.call(1, &handshake)?;
        ensure!(response.error_code == 0, "SaslHandshake: {response:?}");
        let authenticate = SaslAuthenticateRequest {
            auth_bytes: format!("\0{NODE}\0{}", IdentityProvider::secret(NODE))
                .into_bytes()
                .into(),
            ..Default::default()
        };
        let response = connection.call(2, &authenticate)?;
        ensure!(response.error_code == 0, "SaslAuthenticate: {response:?}");
        Ok(connection)
    }
}
