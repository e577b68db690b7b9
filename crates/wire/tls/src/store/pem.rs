//! Parses PEM certificates and keys. As in Kafka, any text around the entries is ignored.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// A PEM entry: its label and its decoded bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PemEntry {
    pub(crate) label: String,
    pub(crate) bytes: Vec<u8>,
}

/// Parses all entries. Line breaks are optional, because a value in a properties file may have lost them.
pub(crate) fn parse(text: &str) -> Result<Vec<PemEntry>, base64::DecodeError> {
    let mut entries = Vec::new();
    let mut rest = text;
    while let Some((_, entry)) = rest.split_once("-----BEGIN ") {
        let Some((label, body)) = entry.split_once("-----") else {
            break;
        };
        let Some((body, after)) = body.split_once("-----END ") else {
            break;
        };
        // Skip the encryption headers that precede a key's data.
        let lines = body.lines().filter(|line| !line.contains(':'));
        let data: String = lines.flat_map(str::chars).filter(|c| !c.is_whitespace()).collect();
        entries.push(PemEntry {
            label: label.trim().to_owned(),
            bytes: STANDARD.decode(data)?,
        });
        rest = after;
    }
    Ok(entries)
}

/// Fails if the text has a key in OpenSSL's traditional encryption, which Kafka cannot read either.
pub(crate) fn reject_traditional_encryption(text: &str) -> Result<(), String> {
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        let reason = "its private key uses OpenSSL's traditional encryption: convert it with openssl pkcs8 -topk8";
        return Err(reason.to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_around_entries_is_ignored() {
        let entry = |label: &str, bytes: &[u8]| PemEntry {
            label: label.to_owned(),
            bytes: bytes.to_vec(),
        };
        let check = |text: &str, expected: Option<&[PemEntry]>| {
            assert_eq!(parse(text).ok().as_deref(), expected, "{text}");
        };
        let one = entry("CERTIFICATE", &[1, 2, 3]);
        check(
            "Bag\n-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n",
            Some(std::slice::from_ref(&one)),
        );
        check(
            "-----BEGIN CERTIFICATE----- AQ ID -----END CERTIFICATE-----",
            Some(std::slice::from_ref(&one)),
        );
        check(
            "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAQID\n-----END RSA PRIVATE KEY-----",
            Some(&[entry("RSA PRIVATE KEY", &[1, 2, 3])]),
        );
        check("", Some(&[]));
        check("-----BEGIN CERTIFICATE-----\nAQID", Some(&[]));
        check("-----BEGIN CERTIFICATE-----\n?\n-----END CERTIFICATE-----", None);
    }
}
