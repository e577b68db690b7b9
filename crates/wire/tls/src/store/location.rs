//! Determines where a store is from the `ssl.keystore.*` and `ssl.truststore.*` keys.

use std::path::Path;

use super::StoreFile;
use crate::error::TlsError;
use crate::settings::SslSettings;

/// The location of a store.
pub(super) enum Location<'a> {
    Inline { key: &'a str, certificates: &'a str },
    PemFile(StoreFile<'a>),
    File(StoreFile<'a>),
}

impl<'a> Location<'a> {
    /// Locates the key store, using Kafka's rules for valid key combinations (DefaultSslEngineFactory.createKeystore).
    pub(super) fn for_key_store(settings: &'a SslSettings) -> Result<Option<Self>, TlsError> {
        let kind = settings.get("ssl.keystore.type").unwrap_or("JKS");
        let path = settings.get("ssl.keystore.location").map(Path::new);
        let password = settings.get("ssl.keystore.password");
        let certificates = settings.get("ssl.keystore.certificate.chain");
        let file = |path| StoreFile {
            path,
            setting: settings.name("ssl.keystore.location"),
            kind,
            password: settings.get_raw("ssl.keystore.password"),
        };
        let invalid = |message: &str| Err(settings.error(message));
        match (settings.get("ssl.keystore.key"), certificates) {
            (Some(_), _) if kind != "PEM" => invalid(&format!(
                "SSL private key can be specified only for PEM, but key store type is {kind}. Set ssl.keystore.type=PEM"
            )),
            (Some(_), None) => invalid(
                "SSL private key is specified, but certificate chain is not specified. Set ssl.keystore.certificate.chain",
            ),
            (Some(_), _) if path.is_some() => invalid(
                "Both SSL key store location and separate private key are specified. Remove ssl.keystore.location or \
                 ssl.keystore.key",
            ),
            (Some(_), _) if password.is_some() => invalid(PEM_KEY_PASSWORD),
            (Some(key), Some(certificates)) => Ok(Some(Self::Inline { key, certificates })),
            (None, Some(_)) => {
                invalid("SSL certificate chain is specified, but private key is not specified. Set ssl.keystore.key")
            }
            (None, None) => match (path, password) {
                (Some(_), Some(_)) if kind == "PEM" => invalid(PEM_KEY_PASSWORD),
                (Some(path), _) if kind == "PEM" => Ok(Some(Self::PemFile(file(path)))),
                (None, Some(_)) => invalid(
                    "SSL key store is not specified, but key store password is specified. Set ssl.keystore.location",
                ),
                // An empty value is a valid password for a file.
                (Some(_), None) if settings.get_raw("ssl.keystore.password").is_none() => invalid(
                    "SSL key store is specified, but key store password is not specified. Set ssl.keystore.password, or \
                     ssl.keystore.type=PEM for a PEM file",
                ),
                (Some(path), _) => Ok(Some(Self::File(file(path)))),
                (None, None) => Ok(None),
            },
        }
    }

    pub(super) fn for_trust_store(settings: &'a SslSettings) -> Result<Option<Self>, TlsError> {
        let kind = settings.get("ssl.truststore.type").unwrap_or("JKS");
        let path = settings.get("ssl.truststore.location").map(Path::new);
        let password = settings.get("ssl.truststore.password");
        let file = |path| StoreFile {
            path,
            setting: settings.name("ssl.truststore.location"),
            kind,
            password: settings.get_raw("ssl.truststore.password"),
        };
        let invalid = |message: &str| Err(settings.error(message));
        if let Some(certificates) = settings.get("ssl.truststore.certificates") {
            return match (path, password) {
                _ if kind != "PEM" => invalid(&format!(
                    "SSL trust store certs can be specified only for PEM, but trust store type is {kind}. Set \
                     ssl.truststore.type=PEM"
                )),
                (Some(_), _) => invalid(
                    "Both SSL trust store location and separate trust certificates are specified. Remove \
                     ssl.truststore.location or ssl.truststore.certificates",
                ),
                (None, Some(_)) => invalid(PEM_TRUST_PASSWORD),
                (None, None) => Ok(Some(Self::Inline { key: "", certificates })),
            };
        }
        match (path, password) {
            (Some(_), Some(_)) if kind == "PEM" => invalid(PEM_TRUST_PASSWORD),
            (Some(path), None) if kind == "PEM" => Ok(Some(Self::PemFile(file(path)))),
            (None, Some(_)) => invalid(
                "SSL trust store is not specified, but trust store password is specified. Set ssl.truststore.location",
            ),
            (Some(path), _) => Ok(Some(Self::File(file(path)))),
            (None, None) => Ok(None),
        }
    }
}

const PEM_KEY_PASSWORD: &str = "SSL key store password cannot be specified with PEM format, only key password may be \
                                specified. Use ssl.key.password";
const PEM_TRUST_PASSWORD: &str =
    "SSL trust store password cannot be specified for PEM format. Remove ssl.truststore.password";
