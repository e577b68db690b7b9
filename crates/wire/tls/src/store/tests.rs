//! Tests stores of every type, generated from one key by OpenSSL 3 and by keytool of OpenJDK 17.

use std::path::PathBuf;

use klamm_config::Properties;
use klamm_io::RealDisk;

use super::*;
use crate::certificate::Certificate;

/// Returns the path of a golden store. All were generated from the same key and the CA certificate that signed it.
fn golden(name: &str) -> String {
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "tests/golden/stores", name]
        .iter()
        .collect();
    path.to_str().unwrap().to_owned()
}

fn settings(pairs: &[(&str, &str)]) -> SslSettings {
    let mut properties = Properties::new();
    for (key, value) in pairs {
        properties.set(*key, *value);
    }
    SslSettings::new(&properties)
}

fn read_certificates(name: &str) -> Vec<CertificateDer<'static>> {
    pem_certificates(&std::fs::read_to_string(golden(name)).unwrap()).unwrap()
}

#[test]
fn every_store_type_yields_the_same_key() {
    let key = pem::parse(&std::fs::read_to_string(golden("key.pem")).unwrap())
        .unwrap()
        .remove(0)
        .bytes;
    let check = |file: &str, kind: &str, extra: &[(&str, &str)]| {
        let location = golden(file);
        let mut pairs = vec![
            ("ssl.keystore.location", location.as_str()),
            ("ssl.keystore.type", kind),
        ];
        pairs.extend(extra);
        let store = KeyStore::load(&RealDisk, &settings(&pairs)).unwrap().unwrap();
        let [entry] = store.entries.as_slice() else {
            panic!("{file}: {} entries", store.entries.len())
        };
        // Compare only the private scalar if the encodings differ, because some tools omit the public key from the private
        // key or add attributes.
        let found = entry.key.clone().unwrap();
        assert!(found == key || private_scalar(&found) == private_scalar(&key), "{file}");
        assert_eq!(entry.chain, read_certificates("chain.pem"), "{file}");
        assert_eq!(entry.alias, if kind == "PEM" { "kafka" } else { "node" }, "{file}");
    };
    let password = ("ssl.keystore.password", "secret");
    check("openssl.p12", "PKCS12", &[password]);
    check("legacy.p12", "PKCS12", &[password]);
    check("java.p12", "PKCS12", &[password]);
    // As in Java, the format is detected regardless of the configured type.
    check("java.p12", "JKS", &[password]);
    check("java.jks", "JKS", &[password, ("ssl.key.password", "other1")]);
    check("all.pem", "PEM", &[]);
    check("all-aes.pem", "PEM", &[("ssl.key.password", "secret")]);
    check("all-3des.pem", "PEM", &[("ssl.key.password", "secret")]);
    check("all-md5-des.pem", "PEM", &[("ssl.key.password", "secret")]);
}

/// Returns the private scalar of an elliptic curve key.
fn private_scalar(key: &[u8]) -> Vec<u8> {
    let inner = Element::parse(pkcs8::PrivateKeyInfo::try_from(key).unwrap().private_key).unwrap();
    inner.child(1).unwrap().bytes().unwrap().to_vec()
}

#[test]
fn every_store_type_yields_the_same_trusted_certificate() {
    let check = |file: &str, kind: &str, password: Option<&str>| {
        let location = golden(file);
        let mut pairs = vec![
            ("ssl.truststore.location", location.as_str()),
            ("ssl.truststore.type", kind),
        ];
        pairs.extend(password.map(|password| ("ssl.truststore.password", password)));
        let certificates = load_trusted(&RealDisk, &settings(&pairs)).unwrap().unwrap();
        assert_eq!(certificates, read_certificates("ca.pem"), "{file}");
        let certificate = Certificate::parse(&certificates[0]).unwrap();
        assert_eq!(certificate.subject, "CN=ca");
    };
    check("trust.p12", "PKCS12", Some("secret"));
    check("trust.jks", "JKS", Some("secret"));
    // Certificates can be read without a password.
    check("trust.jks", "JKS", None);
    check("ca.pem", "PEM", None);
}

#[test]
fn a_trusted_certificate_entry_is_rejected() {
    let text = std::fs::read_to_string(golden("ca.pem")).unwrap();
    let text = text.replace(" CERTIFICATE-", " TRUSTED CERTIFICATE-");
    let pairs = [
        ("ssl.truststore.certificates", text.as_str()),
        ("ssl.truststore.type", "PEM"),
    ];
    check_error(&pairs, "TRUSTED CERTIFICATE");
}

/// Checks the error message for some settings. Relative paths refer to golden files.
fn check_error(pairs: &[(&str, &str)], expected: &str) {
    let mut properties = Properties::new();
    for (key, value) in pairs {
        let is_golden = key.ends_with("location") && !value.starts_with('/');
        properties.set(*key, if is_golden { golden(value) } else { (*value).to_owned() });
    }
    let settings = SslSettings::new(&properties);
    let error = KeyStore::load(&RealDisk, &settings).err();
    let error = error.or(load_trusted(&RealDisk, &settings).err()).unwrap().to_string();
    assert!(error.contains(expected), "{error}");
    assert!(!error.contains("hunter2"), "the error reveals a secret: {error}");
}

const LOCATION: &str = "ssl.keystore.location";
const KIND: &str = "ssl.keystore.type";
const PASSWORD: &str = "ssl.keystore.password";
const KEY_PASSWORD: &str = "ssl.key.password";

#[test]
fn an_unreadable_store_is_rejected_with_advice() {
    for (pairs, expected) in [
        (
            &[(LOCATION, "java.p12"), (PASSWORD, "hunter2")][..],
            "its password is wrong",
        ),
        (
            &[(LOCATION, "java.jks"), (PASSWORD, "hunter2")],
            "its password is wrong",
        ),
        (&[(LOCATION, "java.jks"), (PASSWORD, "secret")], "set ssl.key.password"),
        (
            &[(LOCATION, "/none"), (PASSWORD, "hunter2")],
            "Cannot read /none (ssl.keystore.location)",
        ),
        (
            &[(LOCATION, "all.pem"), (PASSWORD, "hunter2")],
            "set the type of the store to PEM",
        ),
        (
            &[(LOCATION, "java.p12"), (KIND, "PEM")],
            "set that type, and its password",
        ),
        (&[(LOCATION, "all-aes.pem"), (KIND, "PEM")], "set ssl.key.password"),
        (
            &[(LOCATION, "all-aes.pem"), (KIND, "PEM"), (KEY_PASSWORD, "hunter2")],
            "password of its key is wrong",
        ),
        (
            &[(LOCATION, "all-scrypt.pem"), (KIND, "PEM"), (KEY_PASSWORD, "secret")],
            "1.3.6.1.4.1.11591.4.11",
        ),
        (
            &[(LOCATION, "ca.pem"), (KIND, "PEM")],
            "No matching PRIVATE KEY entries in PEM file",
        ),
        (
            &[(LOCATION, "key.pem"), (KIND, "PEM")],
            "No matching CERTIFICATE entries in PEM file",
        ),
        (
            &[(LOCATION, "trust.p12"), (PASSWORD, "secret")],
            "contains no key with a certificate",
        ),
    ] {
        check_error(pairs, expected);
    }
}

#[test]
fn conflicting_settings_are_rejected_with_advice() {
    for (pairs, expected) in [
        (&[(LOCATION, "java.p12")][..], "Set ssl.keystore.password"),
        (
            &[(LOCATION, "all.pem"), (PASSWORD, "hunter2"), (KIND, "PEM")],
            "only key password may be specified",
        ),
        (&[("ssl.keystore.key", "hunter2")], "can be specified only for PEM"),
        (
            &[("ssl.keystore.key", "hunter2"), (KIND, "PEM")],
            "Set ssl.keystore.certificate.chain",
        ),
        (&[("ssl.keystore.certificate.chain", "x")], "Set ssl.keystore.key"),
        (&[(PASSWORD, "hunter2")], "Set ssl.keystore.location"),
        (&[("ssl.truststore.password", "hunter2")], "Set ssl.truststore.location"),
        (&[("ssl.truststore.certificates", "x")], "Set ssl.truststore.type=PEM"),
    ] {
        check_error(pairs, expected);
    }
}

#[test]
fn a_corrupt_store_is_rejected_or_yields_the_same_entries() {
    for file in [
        "openssl.p12",
        "legacy.p12",
        "java.p12",
        "trust.p12",
        "java.jks",
        "trust.jks",
        "keys-and-trust.jceks",
    ] {
        let bytes = std::fs::read(golden(file)).unwrap();
        let read = |bytes: &[u8], password: Option<&str>| {
            let key = password.map(|password| if file.ends_with("ks") { "other1" } else { password });
            let passwords = Passwords { store: password, key };
            let entries = parse(bytes, passwords, &Decryptor::new(200_000)).ok()?;
            Some(
                entries
                    .into_iter()
                    .map(|entry| (entry.key, entry.chain))
                    .collect::<Vec<_>>(),
            )
        };
        let original = read(&bytes, Some("secret"));
        assert!(original.is_some(), "{file}");
        for position in (0..bytes.len()).step_by(bytes.len() / POSITIONS) {
            let mut changed = bytes.clone();
            changed[position] ^= 0x05;
            let found = read(&changed, Some("secret"));
            assert!(found.is_none() || found == original, "{file} {position}");
            // Also read the store without a password, which skips the integrity check and lets the parser reach more of the
            // corrupt data.
            read(&changed, None);
            assert_eq!(read(&bytes[..position], None), None, "{file} {position}");
        }
    }
}

/// The number of positions at which each file is corrupted. The number is small because each attempt runs a deliberately
/// slow key derivation.
const POSITIONS: usize = 17;

#[test]
fn iteration_counts_are_limited_in_sum() {
    let bytes = std::fs::read(golden("openssl.p12")).unwrap();
    let passwords = Passwords {
        store: Some("secret"),
        key: Some("secret"),
    };
    // The store's MAC, its certificates and its key each use 2048 key derivation iterations.
    let error = |limit| parse(&bytes, passwords, &Decryptor::new(limit)).err();
    assert_eq!(error(3 * 2048), None);
    assert_eq!(error(3 * 2048 - 1), Some(StoreError::TooManyIterations));

    let mut tree = Element::parse(&bytes).unwrap();
    *tree.child_mut(2).unwrap().child_mut(2).unwrap() = Element::primitive(bcder::Tag::INTEGER, i32::MAX.to_be_bytes());
    let error = parse(&tree.to_der(), passwords, &Decryptor::new(u32::MAX)).err();
    assert_eq!(error, Some(StoreError::TooManyIterations));
}

#[test]
fn a_key_whose_hmac_has_no_parameters_is_decrypted() {
    let text = std::fs::read_to_string(golden("all-aes.pem")).unwrap();
    let entries = pem::parse(&text).unwrap();
    let key = entries.iter().find(|entry| entry.label.ends_with("KEY")).unwrap();
    let mut tree = Element::parse(&key.bytes).unwrap();
    tree.edit_all(&|element| {
        if let Ok(children) = element.children_mut() {
            children.retain(|child| child.tag != bcder::Tag::NULL);
        }
    });
    assert_ne!(tree.to_der(), key.bytes);
    assert_eq!(
        decrypt_pem_key(&tree.to_der(), "secret").unwrap(),
        decrypt_pem_key(&key.bytes, "secret").unwrap()
    );
}

#[test]
fn the_fuzzing_entry_point_survives_a_change_of_any_byte() {
    for (file, count) in [("keys-and-trust.jks", 3), ("keys-and-trust.jceks", 3), ("chain.pem", 2)] {
        let mut bytes = std::fs::read(golden(file)).unwrap();
        assert_eq!(crate::fuzzing::load_store(&bytes, "other1"), count, "{file}");
        // Test fewer positions in a JCEKS store, because its keys are slow to decrypt.
        let step = if file.ends_with("jceks") { 101 } else { 1 };
        for position in (0..bytes.len()).step_by(step) {
            bytes[position] ^= 0x81;
            assert!(
                crate::fuzzing::load_store(&bytes, "other1") <= count,
                "{file} {position}"
            );
            bytes[position] ^= 0x81;
        }
    }
}
