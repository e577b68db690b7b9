//! RSASSA-PSS signatures and keys (RFC 4055).
//!
//! AWS-LC verifies a signature whose salt is as long as its hash. OpenSSL 3.0 signs certificates with the longest possible
//! salt instead, which the Rust interface of AWS-LC does not support. This module verifies those signatures itself,
//! following RFC 8017.

use aws_lc_rs::digest;
use aws_lc_rs::signature::{self, RsaParameters, UnparsedPublicKey};
use bcder::Tag;
use der::asn1::ObjectIdentifier;
use der::oid::db::rfc5912;
use der::{Decode, Encode};
use num_bigint::BigUint;
use rustls::SignatureScheme;
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};

use crate::asn1::{Element, Malformed};

pub(crate) const RSASSA_PSS: ObjectIdentifier = rfc5912::ID_RSASSA_PSS;

/// A supported hash function.
pub(crate) struct Hash {
    id: ObjectIdentifier,
    digest: &'static digest::Algorithm,
    verification: &'static RsaParameters,
    /// The TLS scheme for ordinary RSA keys, `rsa_pss_rsae_*`.
    pub(crate) rsa_key_scheme: SignatureScheme,
    /// The code of the TLS signature scheme `rsa_pss_pss_*`, for which rustls has no named constant.
    pss_key_code: u16,
}

pub(crate) static HASHES: [Hash; 3] = [
    Hash {
        id: rfc5912::ID_SHA_256,
        digest: &digest::SHA256,
        verification: &signature::RSA_PSS_2048_8192_SHA256,
        rsa_key_scheme: SignatureScheme::RSA_PSS_SHA256,
        pss_key_code: 0x0809,
    },
    Hash {
        id: rfc5912::ID_SHA_384,
        digest: &digest::SHA384,
        verification: &signature::RSA_PSS_2048_8192_SHA384,
        rsa_key_scheme: SignatureScheme::RSA_PSS_SHA384,
        pss_key_code: 0x080a,
    },
    Hash {
        id: rfc5912::ID_SHA_512,
        digest: &digest::SHA512,
        verification: &signature::RSA_PSS_2048_8192_SHA512,
        rsa_key_scheme: SignatureScheme::RSA_PSS_SHA512,
        pss_key_code: 0x080b,
    },
];

impl Hash {
    /// Returns the TLS scheme for keys that are restricted to RSASSA-PSS.
    pub(crate) fn pss_key_scheme(&self) -> SignatureScheme {
        self.pss_key_code.into()
    }

    fn parse(algorithm: &Element) -> Result<&'static Self, Malformed> {
        let id: ObjectIdentifier = algorithm.child(0)?.decode()?;
        HASHES.iter().find(|hash| hash.id == id).ok_or(Malformed)
    }
}

/// The ASN.1 type `RSASSA-PSS-params`. The `pkcs1` crate's equivalent is not used, because it cannot hold the salt length
/// of a 3072-bit signature.
pub(crate) struct Parameters {
    hash: &'static Hash,
    mask_hash: &'static Hash,
    salt_bytes: usize,
}

impl Parameters {
    /// Returns the parameters that TLS uses.
    pub(crate) fn standard(hash: &'static Hash) -> Self {
        Self {
            hash,
            mask_hash: hash,
            salt_bytes: hash.digest.output_len(),
        }
    }

    /// Parses the RSASSA-PSS parameters. Fails if they omit a hash function, because the default is SHA-1, which is not
    /// supported.
    pub(super) fn parse(algorithm: &AlgorithmIdentifierOwned) -> Result<Self, Malformed> {
        let fields = Element::parse(&algorithm.parameters.to_der()?)?;
        let field = |tag| fields.find(tag).and_then(|field| field.children().first());
        let mask = field(Tag::CTX_1).ok_or(Malformed)?;
        let trailer: u8 = field(Tag::CTX_3).map_or(Ok(1), Element::decode)?;
        if mask.child(0)?.decode::<ObjectIdentifier>()? != rfc5912::ID_MGF_1 || trailer != 1 {
            return Err(Malformed);
        }
        Ok(Self {
            hash: Hash::parse(field(Tag::CTX_0).ok_or(Malformed)?)?,
            mask_hash: Hash::parse(mask.child(1)?)?,
            salt_bytes: field(Tag::CTX_2).map_or(Ok(20), Element::decode::<u16>)?.into(),
        })
    }

    /// Returns whether `key` is an RSA key whose restrictions, if any, allow these parameters.
    pub(crate) fn are_allowed_by(&self, key: &SubjectPublicKeyInfoOwned) -> bool {
        if key.algorithm.oid != RSASSA_PSS {
            return key.algorithm.oid == rfc5912::RSA_ENCRYPTION;
        }
        key.algorithm.parameters.is_none()
            || Self::parse(&key.algorithm).is_ok_and(|required| {
                (required.hash.id, required.mask_hash.id) == (self.hash.id, self.mask_hash.id)
                    && required.salt_bytes <= self.salt_bytes
            })
    }

    pub(super) fn verify(&self, key: &SubjectPublicKeyInfoOwned, message: &[u8], signature: &[u8]) -> bool {
        let Some(key) = key.subject_public_key.as_bytes().filter(|_| self.are_allowed_by(key)) else {
            return false;
        };
        if self.mask_hash.id == self.hash.id && self.salt_bytes == self.hash.digest.output_len() {
            let key = UnparsedPublicKey::new(self.hash.verification, key);
            return key.verify(message, signature).is_ok();
        }
        self.verify_any_salt(key, message, signature) == Some(true)
    }

    /// RSASSA-PSS-VERIFY (RFC 8017, sections 8.1.2 and 9.1.2). All inputs are public, so timing does not matter.
    fn verify_any_salt(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Option<bool> {
        let key = pkcs1::RsaPublicKey::from_der(key).ok()?;
        let [modulus, exponent, value] =
            [key.modulus.as_bytes(), key.public_exponent.as_bytes(), signature].map(BigUint::from_bytes_be);
        let is_in_range = (2048..=8192).contains(&modulus.bits())
            && (2..=33).contains(&exponent.bits())
            && signature.len() == key.modulus.as_bytes().len()
            && value < modulus;
        if !is_in_range {
            return None;
        }
        let encoded_bits = usize::try_from(modulus.bits() - 1).ok()?;
        let encoded_bytes = encoded_bits.div_ceil(8);
        let recovered = value.modpow(&exponent, &modulus);
        if recovered.bits() >= modulus.bits() {
            return None;
        }
        let mut encoded = recovered.to_bytes_le();
        encoded.resize(encoded_bytes, 0);
        encoded.reverse();

        let rest = encoded.strip_suffix(&[0xbc])?;
        let (masked, expected) = rest.split_at_checked(rest.len().checked_sub(self.hash.digest.output_len())?)?;
        let mask = (0u32..).flat_map(|counter| {
            let block = digest::digest(self.mask_hash.digest, &[expected, &counter.to_be_bytes()].concat());
            block.as_ref().to_vec()
        });
        let mut block: Vec<u8> = masked.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
        *block.first_mut()? &= 0xff >> (8 * encoded_bytes - encoded_bits);
        let (padding, salt) = block.split_at_checked(block.len().checked_sub(self.salt_bytes)?)?;
        let zeros = padding.strip_suffix(&[1])?;
        let message_hash = digest::digest(self.hash.digest, message);
        let found = digest::digest(self.hash.digest, &[&[0; 8], message_hash.as_ref(), salt].concat());
        Some(zeros.iter().all(|byte| *byte == 0) && found.as_ref() == expected)
    }
}
