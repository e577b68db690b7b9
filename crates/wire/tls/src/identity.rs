//! The keys and certificate chains that this side presents in a handshake.

use std::sync::Arc;

use der::Decode;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs1KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use x509_cert::spki::SubjectPublicKeyInfoRef;

use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::store::{Entry, KeyStore};
use crate::validation::{Purpose, pss, usage};

/// The keys of a key store. As Java's PKIX key manager does, a handshake prefers a certificate that permits this side's role.
#[derive(Debug)]
pub(crate) struct Keys(Vec<Key>);

#[derive(Debug)]
struct Key {
    certified: Arc<CertifiedKey>,
    /// The issuer names of all certificates in the chain, as DER.
    issuers: Vec<Vec<u8>>,
    /// The roles that the certificate permits.
    purposes: Vec<Purpose>,
}

impl Keys {
    pub(crate) fn new(store: &KeyStore) -> Result<Self, TlsError> {
        let keys = store.entries.iter().map(|entry| {
            Key::new(entry).map_err(|reason| {
                let alias = &entry.alias;
                TlsError::new(format!(
                    "The key {alias:?} of the SSL key store cannot be used: {reason}"
                ))
            })
        });
        keys.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn algorithms(&self) -> impl Iterator<Item = SignatureAlgorithm> {
        self.0.iter().map(|key| key.certified.key.algorithm())
    }

    /// Selects among the keys that support one of `schemes`: first by a `trusted` issuer, then by role, then by position.
    fn select(&self, purpose: Purpose, trusted: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let keys = self.0.iter();
        let supported = keys.filter(|key| key.certified.key.choose_scheme(schemes).is_some());
        let best = supported.min_by_key(|key| {
            let is_trusted = key.issuers.iter().any(|issuer| trusted.contains(&&issuer[..]));
            (!is_trusted, !key.purposes.contains(&purpose))
        });
        best.map(|key| key.certified.clone())
    }
}

impl Key {
    fn new(entry: &Entry) -> Result<Self, &'static str> {
        let certificate = entry.certificate().ok_or("its certificate cannot be parsed")?;
        let key = load_private_key(entry.key.as_deref().unwrap_or_default()).ok_or(
            "it is corrupt or unsupported. Use RSA with at least 2048 bits, ECDSA (P-256, P-384, P-521) or Ed25519",
        )?;
        let public_key = certificate.public_key();
        let is_mismatched = key.public_key().is_some_and(|derived| {
            let derived = SubjectPublicKeyInfoRef::from_der(&derived);
            !derived.is_ok_and(|derived| {
                derived.subject_public_key.raw_bytes() == public_key.subject_public_key.raw_bytes()
            })
        });
        if is_mismatched {
            return Err("it does not match the first certificate of its chain");
        }
        let key: Arc<dyn SigningKey> = if public_key.algorithm.oid == pss::RSASSA_PSS {
            let hashes = pss::HASHES.iter();
            let allowed = hashes.filter(|&hash| pss::Parameters::standard(hash).are_allowed_by(public_key));
            let schemes = allowed.map(|hash| (hash.pss_key_scheme(), hash.rsa_key_scheme));
            Arc::new(PssKey {
                key,
                schemes: schemes.collect(),
            })
        } else {
            key
        };
        let chain = entry.chain.iter().filter_map(Certificate::parse);
        let issuers = chain.filter_map(|certificate| der::Encode::to_der(&certificate.tbs().issuer).ok());
        Ok(Self {
            certified: Arc::new(CertifiedKey::new(entry.chain.clone(), key)),
            issuers: issuers.collect(),
            purposes: [Purpose::Client, Purpose::Server]
                .into_iter()
                .filter(|purpose| permits(entry, *purpose))
                .collect(),
        })
    }
}

/// Returns whether the key usage of an entry's certificate permits a role.
pub(crate) fn permits(entry: &Entry, purpose: Purpose) -> bool {
    entry
        .certificate()
        .is_some_and(|certificate| usage::check(&certificate, purpose).is_ok())
}

/// Removes the keys that cannot be used, with a warning. If none is usable, all are kept, so that [`Keys::new`] fails.
pub(crate) fn remove_unusable_keys(entries: &mut Vec<Entry>) {
    if entries.len() < 2 || entries.iter().all(|entry| Key::new(entry).is_err()) {
        return;
    }
    entries.retain(|entry| {
        let Err(reason) = Key::new(entry) else {
            return true;
        };
        let alias = &entry.alias;
        tracing::warn!(target: "kafka.network.SocketServer", "The key {alias:?} of the SSL key store is skipped: {reason}");
        false
    });
}

/// Loads a key in the format PKCS #8, PKCS #1 or SEC 1.
fn load_private_key(bytes: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let key = match pkcs8::PrivateKeyInfo::from_der(bytes) {
        Ok(info) if info.algorithm.oid == pss::RSASSA_PSS => PrivatePkcs1KeyDer::from(info.private_key).into(),
        _ => PrivateKeyDer::try_from(bytes).ok()?,
    };
    any_supported_type(&key).ok()
}

impl ResolvesServerCert for Keys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.select(Purpose::Server, &[], hello.signature_schemes())
    }
}

impl ResolvesClientCert for Keys {
    /// Prefers a key whose chain has an issuer that the server trusts.
    fn resolve(&self, trusted: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.select(Purpose::Client, trusted, schemes)
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

/// An RSA key whose certificate restricts it to RSASSA-PSS. It creates the same signatures as an ordinary RSA key, but
/// TLS has separate schemes for it.
#[derive(Debug)]
struct PssKey {
    key: Arc<dyn SigningKey>,
    /// Each scheme that the certificate allows, with its equivalent for ordinary keys.
    schemes: Vec<(SignatureScheme, SignatureScheme)>,
}

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let &(scheme, equivalent) = self.schemes.iter().find(|(scheme, _)| offered.contains(scheme))?;
        let signer = self.key.choose_scheme(&[equivalent])?;
        Some(Box::new(PssSigner { signer, scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct PssSigner {
    signer: Box<dyn Signer>,
    scheme: SignatureScheme,
}

impl Signer for PssSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.signer.sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

    use super::*;

    #[test]
    fn unusable_keys_are_skipped_if_a_usable_one_remains() {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
        let entry = |alias: &str, key: Vec<u8>| Entry {
            alias: alias.to_owned(),
            key: Some(key),
            chain: vec![certificate.der().clone()],
        };
        let mut entries = vec![entry("a", vec![1]), entry("b", vec![2])];
        remove_unusable_keys(&mut entries);
        assert_eq!(entries.len(), 2);
        entries.push(entry("usable", key.serialize_der()));
        remove_unusable_keys(&mut entries);
        assert_eq!((entries.len(), entries[0].alias.as_str()), (1, "usable"));
    }

    #[test]
    fn each_side_presents_the_certificate_for_its_role() {
        let [server, client] = [ServerAuth, ClientAuth].map(|role| {
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let mut params = rcgen::CertificateParams::default();
            params.extended_key_usages.push(role);
            let certificate = params.self_signed(&key).unwrap();
            Entry {
                alias: String::new(),
                key: Some(key.serialize_der()),
                chain: vec![certificate.der().clone()],
            }
        });
        for order in [[&server, &client], [&client, &server]] {
            let entries = order.into_iter().cloned().collect();
            let keys = Keys::new(&KeyStore { entries }).unwrap();
            for (purpose, expected) in [(Purpose::Server, &server), (Purpose::Client, &client)] {
                let selected = keys.select(purpose, &[], &[SignatureScheme::ECDSA_NISTP256_SHA256]);
                assert_eq!(selected.unwrap().cert, expected.chain);
            }
        }
    }
}
