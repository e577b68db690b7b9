//! The certificates, login modules, authorizer and identity provider that secured nodes and their clients share.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::Result;
use klamm_testkit::IdentityProvider;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};

pub(crate) const AUTHORIZER: (&str, &str) = (
    "authorizer.class.name",
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
);
/// The properties with which a cluster without authentication stores ACLs.
pub(crate) const ANONYMOUS_AUTHORIZATION: [(&str, &str); 2] = [AUTHORIZER, ("super.users", "User:ANONYMOUS")];
pub(crate) const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub(crate) const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
/// The subject of the certificate `client.pem`. The programs in `clients` also use it as their SASL user name.
pub(crate) const CLIENT: &str = "client";

/// The identity provider for all nodes and tools of a run. Its tokens expire within seconds, so nodes must re-authenticate.
pub(crate) static PROVIDER: LazyLock<IdentityProvider> = LazyLock::new(|| IdentityProvider::start(10));

/// Returns the JVM option that allows the identity provider's URLs.
pub(crate) fn java_option() -> String {
    let urls = [PROVIDER.keys_url(), PROVIDER.token_url()].join(",");
    format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={urls}")
}

/// Writes a key and a certificate for the node and for each client, and the properties files for Java clients.
pub(crate) fn write_identities(directory: &Path) -> Result<()> {
    let mut authority = CertificateParams::new(Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    fs::write(directory.join("authority.pem"), authority.pem())?;
    for owner in ["node", CLIENT, "stranger"] {
        let mut certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
        certificate.distinguished_name = DistinguishedName::new();
        certificate.distinguished_name.push(DnType::CommonName, owner);
        let key = KeyPair::generate()?;
        let signed = certificate.signed_by(&key, &authority)?;
        fs::write(
            directory.join(format!("{owner}.pem")),
            key.serialize_pem() + &signed.pem(),
        )?;
        let properties = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=authority.pem\n\
             ssl.keystore.type=PEM\nssl.keystore.location={owner}.pem\n"
        );
        fs::write(directory.join(format!("{owner}.properties")), properties)?;
    }
    let without_certificate = "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=authority.pem\n";
    Ok(fs::write(directory.join("nobody.properties"), without_certificate)?)
}
