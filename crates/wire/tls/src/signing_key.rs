//! Private keys for signing data outside of handshakes, such as OAuth assertions.

use der::Decode;
use der::oid::db::rfc5912::RSA_ENCRYPTION;

use crate::store::{StoreError, decrypt_pem_key, pem};

/// A private key in the encoding that signers expect.
#[derive(Clone, PartialEq, Eq)]
pub enum SigningKey {
    /// An RSA key in the PKCS #1 encoding.
    Rsa(Vec<u8>),
    /// Any other key, in the PKCS #8 encoding.
    Other(Vec<u8>),
}

impl SigningKey {
    /// Parses the single private key in a PEM text. The error does not name the file.
    pub fn from_pem(text: &str, passphrase: Option<&str>) -> Result<Self, String> {
        pem::reject_traditional_encryption(text)?;
        let mut entries = pem::parse(text).map_err(|error| error.to_string())?;
        entries.retain(|entry| entry.label.ends_with("PRIVATE KEY"));
        let (Some(entry), true) = (entries.pop(), entries.is_empty()) else {
            return Err("it does not contain exactly one PEM private key".to_owned());
        };
        let key = match (entry.label.as_str(), passphrase) {
            ("RSA PRIVATE KEY", _) => return Ok(Self::Rsa(entry.bytes)),
            ("ENCRYPTED PRIVATE KEY", None) => {
                return Err("its key is encrypted, and there is no passphrase".to_owned());
            }
            ("ENCRYPTED PRIVATE KEY", Some(passphrase)) => {
                decrypt_pem_key(&entry.bytes, passphrase).map_err(|error| error.to_string())?
            }
            _ => entry.bytes,
        };
        let rsa = extract_rsa_key(&key).map_err(|error| error.to_string())?;
        Ok(rsa.map_or_else(|| Self::Other(key.clone()), Self::Rsa))
    }
}

/// Prints only the key type.
impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Rsa(_) => "Rsa",
            Self::Other(_) => "Other",
        })
    }
}

/// Extracts the PKCS #1 key from a PKCS #8 key. Returns `None` if it is not an RSA key.
fn extract_rsa_key(key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let info = pkcs8::PrivateKeyInfo::from_der(key)?;
    Ok((info.algorithm.oid == RSA_ENCRYPTION).then(|| info.private_key.to_vec()))
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

    use super::*;

    #[test]
    fn the_key_type_is_detected() {
        let ec = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        assert_eq!(
            SigningKey::from_pem(&ec.serialize_pem(), None),
            Ok(SigningKey::Other(ec.serialize_der()))
        );
        // A fake RSA key: version, algorithm with its null parameter, and five bytes.
        let text = "-----BEGIN PRIVATE KEY-----\nMBkCAQAwDQYJKoZIhvcNAQEBBQAEBQECAwQF\n-----END PRIVATE KEY-----";
        assert_eq!(
            SigningKey::from_pem(text, None),
            Ok(SigningKey::Rsa(vec![1, 2, 3, 4, 5]))
        );
        for text in ["", "-----BEGIN PRIVATE KEY-----\nAQID\n-----END PRIVATE KEY-----"] {
            assert!(SigningKey::from_pem(text, None).is_err(), "{text}");
        }
        let traditional = text.replacen('\n', "\nProc-Type: 4,ENCRYPTED\n\n", 1);
        let error = SigningKey::from_pem(&traditional, Some("secret")).unwrap_err();
        assert!(error.contains("openssl pkcs8 -topk8"), "{error}");
        let encrypted = text.replace("PRIVATE", "ENCRYPTED PRIVATE");
        let error = SigningKey::from_pem(&encrypted, None).unwrap_err();
        assert!(error.contains("passphrase"), "{error}");
    }
}
