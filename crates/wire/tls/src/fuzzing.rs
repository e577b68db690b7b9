//! An entry point for fuzzing the parsers of key stores and certificates.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::asn1::Element;
use crate::identity::Keys;
use crate::store::{self, Decryptor, KeyStore, Passwords, pem};
use crate::validation::{Purpose, TrustAnchors};

/// Reads `bytes` as a JKS, JCEKS, PKCS12 or PEM store and as a DER certificate, then loads the keys and validates the
/// certificates that it finds. Returns the number of certificates that could be extracted.
///
/// The store is also read without its integrity check, which a fuzzer cannot pass.
pub fn load_store(bytes: &[u8], password: &str) -> usize {
    let decryptor = || Decryptor::new(ITERATIONS_MAX);
    let mut certificates: Vec<CertificateDer<'static>> = Vec::new();
    for (store, key) in [(Some(password), Some(password)), (None, Some(password)), (None, None)] {
        if let Ok(mut entries) = store::parse(bytes, Passwords { store, key }, &decryptor()) {
            certificates = entries.iter().flat_map(|entry| entry.chain.clone()).collect();
            entries.retain(|entry| entry.key.is_some());
            let _ = Keys::new(&KeyStore { entries });
            break;
        }
    }
    let decryptor = decryptor();
    for entry in pem::parse(&String::from_utf8_lossy(bytes)).unwrap_or_default() {
        if entry.label == "CERTIFICATE" {
            certificates.push(entry.bytes.into());
        } else if let Ok(key) = Element::parse(&entry.bytes) {
            let _ = decryptor.decrypt_key(&key, password);
        }
    }
    let _ = crate::subject_of(bytes);
    if let [leaf, others @ .., last] = &certificates[..]
        && let Some(anchors) = TrustAnchors::new(std::slice::from_ref(last))
    {
        let _ = anchors.verify(leaf, others, Purpose::Server, UnixTime::since_unix_epoch(NOW));
    }
    certificates.len()
}

/// The limit on key derivation iterations. It is lower than in production to keep each run short, but still admits the
/// stores that OpenSSL writes.
const ITERATIONS_MAX: u32 = 35_000;
/// The time at which certificates are validated, which is in 2030.
const NOW: Duration = Duration::from_secs(1_900_000_000);
