//! Checks a keytab that the Kerberos library cannot open, because the process's environment names another one.
//!
//! A keytab starts with the bytes 5 and 2. In each entry, the realm and the components of the principal follow each other, each
//! with a 16-bit big-endian length.

use std::path::Path;

use klamm_io::Disk;

use crate::error::GssapiError;

/// Checks that the keytab at `location` is readable and has an entry for `principal`.
pub(crate) fn check(disk: &dyn Disk, location: &str, principal: &str) -> Result<(), GssapiError> {
    let path = location.strip_prefix("FILE:").unwrap_or(location);
    let problem = match disk.read_small(Path::new(path), KEYTAB_BYTES_MAX) {
        Ok(keytab) if has_principal(&keytab, principal) => return Ok(()),
        Ok(_) => format!("{path} is not a keytab with a key for that principal"),
        Err(error) => format!("cannot read the keytab {path}: {error}"),
    };
    Err(GssapiError(format!(
        "GSSAPI cannot accept clients as {principal}: {problem}"
    )))
}

fn has_principal(keytab: &[u8], principal: &str) -> bool {
    let (name, realm) = principal
        .split_once('@')
        .map_or((principal, None), |(name, realm)| (name, Some(realm)));
    let mut encoded = Vec::new();
    for part in realm.into_iter().chain(name.split('/')) {
        encoded.extend(u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        encoded.extend(part.bytes());
    }
    keytab.starts_with(&[5, 2]) && keytab.windows(encoded.len()).any(|window| window == encoded)
}

const KEYTAB_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keytab_must_exist_and_name_the_principal() {
        let keytab = b"\x05\x02\0\0\0\x40\0\x02\0\x04TEST\0\x05kafka\0\x04host\0\0\0\x01";
        for (principal, expected) in [
            ("kafka/host@TEST", true),
            ("kafka/host", true),
            ("kafka/other@TEST", false),
            ("kafka/host@OTHER", false),
        ] {
            assert_eq!(has_principal(keytab, principal), expected, "{principal}");
        }
        assert!(!has_principal(&keytab[2..], "kafka/host"));
        let error = check(&klamm_io::RealDisk, "FILE:missing.keytab", "kafka/host").unwrap_err();
        assert!(error.to_string().contains("cannot read the keytab missing.keytab"));
    }
}
