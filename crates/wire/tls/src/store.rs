//! Loads key stores and trust stores of every file format into a common entry type.

mod default_trust;
mod encryption;
mod fields;
mod jks;
mod location;
pub(crate) mod pem;
mod pkcs12;
mod sealed_object;

use std::path::Path;
use std::sync::Arc;

use der::asn1::ObjectIdentifier;
use klamm_io::{Disk, Io};
use klamm_types::Timestamp;
use rustls::pki_types::CertificateDer;

pub(crate) use self::encryption::Decryptor;
use self::location::Location;
use crate::asn1::{Element, Malformed};
use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::identity::remove_unusable_keys;
use crate::settings::SslSettings;
use crate::validation::TrustAnchors;

/// A key with its certificate chain, or a trusted certificate.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) alias: String,
    /// The private key in PKCS #8 format; a key from a PEM file may also be in an older format. `None` for a trusted
    /// certificate, or if the store was read without a key password.
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

impl Entry {
    /// Parses the first certificate of the chain.
    pub(crate) fn certificate(&self) -> Option<Certificate> {
        Certificate::parse(self.chain.first()?)
    }
}

/// An error in a store. The message does not name the store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StoreError {
    #[error("{Malformed}")]
    Malformed,
    #[error("its password is wrong, or the file is corrupt")]
    WrongPassword,
    #[error("the password of its key is wrong: set ssl.key.password")]
    WrongKeyPassword,
    #[error(
        "it is protected with the unsupported algorithm {0}: convert it with openssl pkcs8 -topk8 (PEM) or keytool \
         -importkeystore (other types)"
    )]
    UnsupportedAlgorithm(ObjectIdentifier),
    #[error("its iteration counts exceed the limit of 5 million each and 20 million in total")]
    TooManyIterations,
    #[error("it exceeds the limit of {ENTRIES_MAX} entries, or of 256 keys in PKCS12")]
    TooManyEntries,
}

impl From<Malformed> for StoreError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl From<der::Error> for StoreError {
    fn from(_: der::Error) -> Self {
        Self::Malformed
    }
}

/// The passwords of a JKS, JCEKS or PKCS #12 store.
#[derive(Clone, Copy)]
pub(crate) struct Passwords<'a> {
    pub(crate) store: Option<&'a str>,
    /// The key password. `None` leaves the keys encrypted, which is sufficient for a trust store.
    pub(crate) key: Option<&'a str>,
}

/// The key store and trust store of a listener or client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stores {
    pub(crate) keys: Option<KeyStore>,
    pub(crate) anchors: Option<Arc<TrustAnchors>>,
}

impl Stores {
    /// Loads the configured stores. If `needs_trust` is set and no trust store is configured, loads the default trust
    /// store.
    pub(crate) fn load(io: &Io, settings: &SslSettings, needs_trust: bool) -> Result<Self, TlsError> {
        let keys = match KeyStore::load(io.disk.as_ref(), settings) {
            Err(_) if settings.is_key_optional && is_key_store_without_key(io.disk.as_ref(), settings) => None,
            keys => keys?,
        };
        let mut trusted = load_trusted(io.disk.as_ref(), settings)?;
        if trusted.is_none() && needs_trust {
            trusted = Some(default_trust::load(io)?);
        }
        let anchors = trusted.map(|certificates| {
            let anchors = TrustAnchors::new(&certificates).map(Arc::new);
            anchors.ok_or_else(|| TlsError::new("The SSL trust store contains no certificate that can be parsed"))
        });
        Ok(Self {
            keys,
            anchors: anchors.transpose()?,
        })
    }

    /// Returns the trust anchors of stores that were loaded with `needs_trust`.
    pub(crate) fn required_anchors(&self) -> Result<Arc<TrustAnchors>, TlsError> {
        self.anchors
            .clone()
            .ok_or_else(|| TlsError::new("There is no SSL trust store: set ssl.truststore.location"))
    }
}

/// The private keys and certificate chains of one identity.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeyStore {
    pub(crate) entries: Vec<Entry>,
}

/// Prints only the aliases.
impl std::fmt::Debug for KeyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list()
            .entries(self.entries.iter().map(|entry| &entry.alias))
            .finish()
    }
}

impl KeyStore {
    /// Returns the earliest certificate expiry time, both as a timestamp and as text, or `None` if no certificate can be
    /// parsed.
    pub(crate) fn expiry(&self) -> Option<(Timestamp, String)> {
        let certificates = self.entries.iter().filter_map(Entry::certificate);
        certificates
            .map(|certificate| (certificate.not_after, certificate.not_after_text()))
            .min()
    }

    /// Loads the key store. Returns `None` if none is configured, which is valid for a client.
    fn load(disk: &dyn Disk, settings: &SslSettings) -> Result<Option<Self>, TlsError> {
        let key_password = settings.get_raw("ssl.key.password");
        let mut entries = match Location::for_key_store(settings)? {
            None => return Ok(None),
            Some(Location::Inline { key, certificates }) => {
                let name = settings.name("ssl.keystore.key");
                let failed =
                    |reason| TlsError::new(format!("the values of {name} and its certificate chain: {reason}"));
                vec![pem_entry(key, certificates, key_password).map_err(failed)?]
            }
            Some(Location::PemFile(file)) => {
                let text = file.read_text(disk)?;
                vec![pem_entry(&text, &text, key_password).map_err(|reason| file.error(reason))?]
            }
            Some(Location::File(file)) => file.read_keys(disk, key_password)?,
        };
        entries.retain(|entry| entry.key.is_some() && !entry.chain.is_empty());
        if entries.is_empty() {
            let name = settings.name("ssl.keystore.location");
            return Err(TlsError::new(format!(
                "The key store of {name} contains no key with a certificate"
            )));
        }
        remove_unusable_keys(&mut entries);
        Ok(Some(Self { entries }))
    }
}

/// Returns whether the key store file is readable and holds no private key. As in Java, such a store needs no password.
fn is_key_store_without_key(disk: &dyn Disk, settings: &SslSettings) -> bool {
    let Some(path) = settings.get("ssl.keystore.location") else {
        return false;
    };
    let password = settings.get_raw("ssl.keystore.password");
    let passwords = Passwords {
        store: password,
        // Always pass a key password, because without one an entry with an encrypted key would look like a trusted
        // certificate.
        key: Some(password.unwrap_or_default()),
    };
    let bytes = disk.read_small(Path::new(path), STORE_BYTES_MAX).ok();
    let entries = bytes.and_then(|bytes| parse(&bytes, passwords, &Decryptor::default()).ok());
    entries.is_some_and(|entries| entries.iter().all(|entry| entry.key.is_none()))
}

/// Loads the certificates of the trust store. Returns `None` if none is configured.
fn load_trusted(disk: &dyn Disk, settings: &SslSettings) -> Result<Option<Vec<CertificateDer<'static>>>, TlsError> {
    let certificates = match Location::for_trust_store(settings)? {
        None => return Ok(None),
        Some(Location::Inline { certificates, .. }) => {
            let name = settings.name("ssl.truststore.certificates");
            pem_certificates(certificates).map_err(|reason| TlsError::new(format!("{name}: {reason}")))?
        }
        Some(Location::PemFile(file)) => {
            pem_certificates(&file.read_text(disk)?).map_err(|reason| file.error(reason))?
        }
        Some(Location::File(file)) => file.read_trusted(disk)?,
    };
    Ok(Some(certificates))
}

/// A store in a file.
struct StoreFile<'a> {
    path: &'a Path,
    /// The setting that names the file.
    setting: String,
    kind: &'a str,
    password: Option<&'a str>,
}

impl StoreFile<'_> {
    fn read_keys(&self, disk: &dyn Disk, key_password: Option<&str>) -> Result<Vec<Entry>, TlsError> {
        let bytes = self.read_binary(disk)?;
        let store = self.password;
        let parse_with = |key| parse(&bytes, Passwords { store, key }, &Decryptor::default());
        let entries = match parse_with(key_password.or(store)) {
            // An empty key password can be the actual password or can mean "unset", so retry with the store password.
            Err(StoreError::WrongKeyPassword) if key_password == Some("") => parse_with(store),
            entries => entries,
        };
        entries.map_err(|error| self.error(error))
    }

    fn read_trusted(&self, disk: &dyn Disk) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let bytes = self.read_binary(disk)?;
        let parse_with = |store| parse(&bytes, Passwords { store, key: None }, &Decryptor::default());
        let entries = match parse_with(self.password) {
            // An empty store password can be the actual password or can mean "unset", so retry without a password.
            Err(StoreError::WrongPassword) if self.password == Some("") => parse_with(None),
            entries => entries,
        };
        // For a private key entry, trust only the key's own certificate and not the rest of its chain.
        let entries = entries.map_err(|error| self.error(error))?.into_iter();
        let certificates: Vec<_> = entries.filter_map(|entry| entry.chain.into_iter().next()).collect();
        if certificates.is_empty() {
            let hint = if self.password.is_none() {
                " that is readable without its password"
            } else {
                ""
            };
            return Err(TlsError::new(format!(
                "The trust store of {} contains no certificate{hint}",
                self.setting
            )));
        }
        Ok(certificates)
    }

    /// As in Java, JKS and PKCS #12 are detected regardless of the configured type, but JCEKS is not.
    fn read_binary(&self, disk: &dyn Disk) -> Result<Vec<u8>, TlsError> {
        let bytes = self.read(disk)?;
        if bytes.starts_with(b"-----BEGIN") {
            return Err(self.error("it is a PEM file: set the type of the store to PEM and remove its password"));
        }
        if bytes.starts_with(&jks::JCEKS_MAGIC) && !self.kind.eq_ignore_ascii_case("JCEKS") {
            return Err(self.error("it is a JCEKS file: set the type of the store to JCEKS"));
        }
        Ok(bytes)
    }

    fn read_text(&self, disk: &dyn Disk) -> Result<String, TlsError> {
        let bytes = self.read(disk)?;
        if jks::has_magic(&bytes) || bytes.first() == Some(&ASN1_SEQUENCE) {
            return Err(self.error("it is a JKS, JCEKS or PKCS12 file: set that type, and its password"));
        }
        Ok(klamm_config::decode_text(&bytes).into_owned())
    }

    fn read(&self, disk: &dyn Disk) -> Result<Vec<u8>, TlsError> {
        disk.read_small(self.path, STORE_BYTES_MAX).map_err(|error| {
            TlsError::new(format!(
                "Cannot read {} ({}): {error}",
                self.path.display(),
                self.setting
            ))
        })
    }

    fn error(&self, reason: impl std::fmt::Display) -> TlsError {
        let path = self.path.display();
        let kind = self.kind;
        TlsError::new(format!("Failed to load SSL keystore {path} of type {kind}: {reason}"))
    }
}

/// Parses a JKS, JCEKS or PKCS #12 store.
pub(crate) fn parse(bytes: &[u8], passwords: Passwords<'_>, decryptor: &Decryptor) -> Result<Vec<Entry>, StoreError> {
    if jks::has_magic(bytes) {
        jks::parse(bytes, passwords, decryptor)
    } else {
        pkcs12::parse(bytes, passwords, decryptor)
    }
}

/// Decrypts the content of an `ENCRYPTED PRIVATE KEY` entry.
pub(crate) fn decrypt_pem_key(bytes: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    Decryptor::default().decrypt_key(&Element::parse(bytes)?, password)
}

fn pem_entry(key: &str, certificates: &str, password: Option<&str>) -> Result<Entry, String> {
    pem::reject_traditional_encryption(key)?;
    let mut keys = pem::parse(key).map_err(|e| e.to_string())?;
    keys.retain(|entry| entry.label.ends_with("PRIVATE KEY"));
    let key = match (keys.pop(), keys.len()) {
        (Some(key), 0) => key,
        (None, _) => return Err("No matching PRIVATE KEY entries in PEM file".to_owned()),
        (Some(_), others) => return Err(format!("Expected one private key, but found {}", others + 1)),
    };
    let bytes = match (key.label.as_str(), password) {
        ("ENCRYPTED PRIVATE KEY", Some(password)) => {
            decrypt_pem_key(&key.bytes, password).map_err(|e| e.to_string())?
        }
        ("ENCRYPTED PRIVATE KEY", None) => return Err("its private key is encrypted: set ssl.key.password".to_owned()),
        _ => key.bytes,
    };
    Ok(Entry {
        alias: "kafka".to_owned(),
        key: Some(bytes),
        chain: pem_certificates(certificates)?,
    })
}

fn pem_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut entries = pem::parse(text).map_err(|e| e.to_string())?;
    entries.retain(|entry| entry.label.ends_with("CERTIFICATE"));
    // `TRUSTED CERTIFICATE` entries have OpenSSL's trust settings appended, and neither Klamm nor Java can read them.
    if entries.iter().any(|entry| entry.label == "TRUSTED CERTIFICATE") {
        return Err(
            "it contains a TRUSTED CERTIFICATE, which only OpenSSL can read: convert each one with openssl x509 -in FILE -out NEW"
                .to_owned(),
        );
    }
    if entries.is_empty() {
        return Err("No matching CERTIFICATE entries in PEM file".to_owned());
    }
    Ok(entries.into_iter().map(|entry| entry.bytes.into()).collect())
}

/// The maximum size of a store, about ten times a browser's CA bundle. The limit is needed because anyone who may alter
/// configurations can name any file.
pub(crate) const STORE_BYTES_MAX: usize = 4 << 20;
const ENTRIES_MAX: usize = 4096;
const ASN1_SEQUENCE: u8 = 0x30;

#[cfg(test)]
mod tests;
