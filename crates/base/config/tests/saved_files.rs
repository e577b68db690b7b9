//! Files as editors and PowerShell save them read like clean ones.

use klamm_config::config_providers::{MemorySource, resolve};
use klamm_config::{JaasFile, Properties, decode_text, decode_valid_text};

/// Returns the text with CRLF and a byte-order mark, in UTF-8 and in both byte orders of UTF-16.
fn saved_forms(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf_16 = |to_bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to_bytes).collect();
    [
        text.as_bytes().to_vec(),
        utf_16(u16::to_le_bytes),
        utf_16(u16::to_be_bytes),
    ]
}

#[test]
fn client_properties_are_iso_8859_1_unless_they_have_a_byte_order_mark() {
    let clean = Properties::parse_client_file(b"a=\xe9\x80\\\n  b\nc=d\n").unwrap();
    assert_eq!(clean.get("a"), Some("é\u{80}b"));
    for bytes in saved_forms("a=é\u{80}\\\n  b\nc=d\n") {
        assert_eq!(Properties::parse_client_file(&bytes).unwrap(), clean);
    }
}

#[test]
fn a_jaas_file_may_have_a_byte_order_mark() {
    for bytes in saved_forms("KafkaClient {\né") {
        let source = MemorySource::default().with_file("/jaas", bytes);
        let file = JaasFile::read(&source.with_system_property(JaasFile::PROPERTY, "/jaas")).unwrap();
        assert_eq!(file.text.as_deref(), Ok("KafkaClient {\r\né"));
    }
}

#[test]
fn the_first_key_of_a_config_providers_file_is_found() {
    let text = "config.providers=file\na=${file:/secrets:password}\n\
                config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider";
    for bytes in saved_forms("password=é\n") {
        let source = MemorySource::default().with_file("/secrets", bytes);
        let resolved = resolve(&Properties::parse_text(text).unwrap(), &source).unwrap();
        assert_eq!(resolved.properties.get("a"), Some("é"));
    }
}

#[test]
fn malformed_bytes_are_replaced_or_rejected() {
    for bytes in [b"a\xe9".as_slice(), b"\xef\xbb\xbfa\xe9", b"\xff\xfea\0b"] {
        assert_eq!(decode_text(bytes), "a\u{fffd}");
        assert_eq!(decode_valid_text(bytes), None);
    }
}
