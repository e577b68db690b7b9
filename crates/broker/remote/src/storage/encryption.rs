//! The envelope encryption of Aiven's plugin.
//!
//! Each segment has its own AES-256 key and 32 bytes of associated data. An encrypted piece is a 12-byte nonce, the AES-GCM
//! ciphertext and a 16-byte tag. The manifest has the segment's key, encrypted with RSA-OAEP, which uses SHA3-512 both as its
//! hash and in MGF1.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use klamm_io::{Disk, Random};
use pkcs1::UintRef;
use pkcs1::der::Decode;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rsa::rand_core::{TryCryptoRng, TryRng};
use rsa::{BoxedUint, Oaep, PrivateKey, PublicKey};
use sha3::Sha3_512;

use crate::error::{Result, TieringError};
use crate::settings::AivenSettings;

/// The RSA key pairs by ID.
#[derive(Default)]
pub(super) struct KeyRing(BTreeMap<String, (PublicKey, PrivateKey)>);

/// The key of one segment.
pub(super) struct DataKey {
    cipher: LessSafeKey,
    associated_data: Vec<u8>,
}

/// A data key as a manifest stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WrappedKey {
    pub(super) key_pair: String,
    pub(super) ciphertext: Vec<u8>,
    pub(super) associated_data: Vec<u8>,
}

impl KeyRing {
    /// Reads the key files. Blocks on disk I/O.
    pub(super) fn load(disk: &dyn Disk, settings: &AivenSettings) -> Result<Self> {
        let mut pairs = BTreeMap::new();
        for (id, [public, private]) in &settings.key_files {
            let (public_key, modulus_bytes) = read_key(disk, public, parse_public)?;
            if modulus_bytes < MODULUS_BYTES_MIN {
                return Err(TieringError::Config(format!(
                    "The RSA key in {} has {} bits, which is too short to encrypt a segment's key. Generate a key with 2048 \
                     bits or more.",
                    public.display(),
                    modulus_bytes * 8
                )));
            }
            let pair = (public_key, read_key(disk, private, parse_private)?);
            // Segments that were encrypted with the wrong public key could never be read.
            if pair.0 != pair.1.to_public_key() {
                let public = public.display();
                let private = private.display();
                return Err(TieringError::Config(format!(
                    "{public} and {private} are not a key pair."
                )));
            }
            pairs.insert(id.clone(), pair);
        }
        Ok(Self(pairs))
    }

    /// Creates the key for a new segment.
    pub(super) fn generate(&self, key_pair: &str, random: &dyn Random) -> Result<(DataKey, WrappedKey)> {
        let mut key = [0; KEY_BYTES];
        let mut associated_data = vec![0; ASSOCIATED_DATA_BYTES];
        random.fill(&mut key);
        random.fill(&mut associated_data);
        let failed =
            |reason: String| TieringError::Config(format!("cannot encrypt with the key pair {key_pair}: {reason}"));
        let ciphertext = self
            .pair(key_pair)?
            .0
            .encrypt(&mut RandomSource(random), Oaep::<Sha3_512>::new(), &key);
        let wrapped = WrappedKey {
            key_pair: key_pair.to_owned(),
            ciphertext: ciphertext.map_err(|error| failed(error.to_string()))?,
            associated_data,
        };
        Ok((
            DataKey::new(&key, &wrapped).ok_or_else(|| failed("invalid key".to_owned()))?,
            wrapped,
        ))
    }

    /// Decrypts the key of a segment, which takes milliseconds of CPU time.
    pub(super) fn unwrap_key(&self, wrapped: &WrappedKey, random: &dyn Random) -> Result<DataKey> {
        let (_, private) = self.pair(&wrapped.key_pair)?;
        let key = private.decrypt_blinded(&mut RandomSource(random), Oaep::<Sha3_512>::new(), &wrapped.ciphertext);
        key.ok().and_then(|key| DataKey::new(&key, wrapped)).ok_or_else(|| {
            TieringError::Config(format!(
                "the key pair {:?} cannot decrypt the segment's key",
                wrapped.key_pair
            ))
        })
    }

    fn pair(&self, id: &str) -> Result<&(PublicKey, PrivateKey)> {
        let missing = || {
            TieringError::Config(format!(
                "the segment needs the key pair {id:?}; add it to encryption.key.pairs"
            ))
        };
        self.0.get(id).ok_or_else(missing)
    }
}

impl DataKey {
    fn new(key: &[u8], wrapped: &WrappedKey) -> Option<Self> {
        Some(Self {
            cipher: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?),
            associated_data: wrapped.associated_data.clone(),
        })
    }

    pub(super) fn encrypt(&self, plain: &[u8], random: &dyn Random) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        random.fill(&mut nonce);
        let mut piece = Vec::with_capacity(plain.len() + OVERHEAD_BYTES);
        piece.extend_from_slice(&nonce);
        piece.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let aad = Aad::from(&self.associated_data);
        let tag = self
            .cipher
            .seal_in_place_separate_tag(nonce, aad, &mut piece[NONCE_LEN..]);
        piece.extend_from_slice(tag.expect("AES-GCM accepts far more than a chunk").as_ref());
        piece
    }

    /// Returns `None` if the piece was changed or has another key.
    pub(super) fn decrypt(&self, piece: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = piece.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let aad = Aad::from(&self.associated_data);
        let mut plain = ciphertext.to_vec();
        let len = self.cipher.open_in_place(nonce, aad, &mut plain).ok()?.len();
        plain.truncate(len);
        Some(plain)
    }
}

fn read_key<K>(disk: &dyn Disk, path: &Path, parse: fn(&[u8]) -> Option<K>) -> Result<K> {
    let failed =
        |reason: String| TieringError::Config(format!("Cannot read the key file {}: {reason}.", path.display()));
    let text = disk
        .read_small(path, KEY_FILE_BYTES_MAX)
        .map_err(|error| failed(error.to_string()))?;
    let text = klamm_config::decode_text(&text);
    // The text between the markers `-----BEGIN ...-----` and `-----END ...-----`.
    let body: String = text
        .split("-----")
        .nth(2)
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    let key = STANDARD.decode(body).ok().and_then(|der| parse(&der));
    key.ok_or_else(|| {
        failed("it must be a PEM file with an X.509 public or an unencrypted PKCS#8 private RSA key".to_owned())
    })
}

/// Returns the key and the size of its modulus in bytes.
fn parse_public(der: &[u8]) -> Option<(PublicKey, usize)> {
    let info = pkcs8::SubjectPublicKeyInfoRef::from_der(der).ok()?;
    let key = pkcs1::RsaPublicKey::from_der(info.subject_public_key.as_bytes()?).ok()?;
    let public = PublicKey::new(
        number(key.modulus, key.modulus)?,
        number(key.public_exponent, key.modulus)?,
    );
    Some((public.ok()?, key.modulus.as_bytes().len()))
}

fn parse_private(der: &[u8]) -> Option<PrivateKey> {
    let info = pkcs8::PrivateKeyInfo::from_der(der).ok()?;
    let key = pkcs1::RsaPrivateKey::from_der(info.private_key).ok()?;
    let part = |value| number(value, key.modulus);
    let primes = vec![part(key.prime1)?, part(key.prime2)?];
    PrivateKey::from_components(
        part(key.modulus)?,
        part(key.public_exponent)?,
        part(key.private_exponent)?,
        primes,
    )
    .ok()
}

/// Converts a part of a key to a number with the precision of the key's modulus.
fn number(value: UintRef<'_>, modulus: UintRef<'_>) -> Option<BoxedUint> {
    BoxedUint::from_be_slice(value.as_bytes(), modulus.as_bytes().len() as u32 * 8).ok()
}

/// Adapts the node's source of randomness, which is the operating system's, for the `rsa` crate.
struct RandomSource<'a>(&'a dyn Random);

impl TryRng for RandomSource<'_> {
    type Error = !;

    fn try_next_u32(&mut self) -> std::result::Result<u32, !> {
        Ok(self.0.next_u64() as u32)
    }

    fn try_next_u64(&mut self) -> std::result::Result<u64, !> {
        Ok(self.0.next_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> std::result::Result<(), !> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for RandomSource<'_> {}

impl std::fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl std::fmt::Debug for DataKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DataKey")
    }
}

/// The size of the nonce and the tag.
pub(super) const OVERHEAD_BYTES: usize = 28;
const KEY_BYTES: usize = 32;
/// OAEP adds two SHA3-512 hashes and two bytes to a segment's key.
const MODULUS_BYTES_MIN: usize = KEY_BYTES + 2 * 64 + 2;
const ASSOCIATED_DATA_BYTES: usize = 32;
const KEY_FILE_BYTES_MAX: usize = 64 << 10;
