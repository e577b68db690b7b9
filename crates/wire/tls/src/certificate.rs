//! Parses X.509 certificates with `x509-cert`, after replacing values that Java reads but that crate cannot represent.

use bcder::Tag;
use der::asn1::{ObjectIdentifier, OctetString};
use der::oid::AssociatedOid;
use der::oid::db::rfc5280;
use der::{Decode, DecodeOwned};
use klamm_types::Timestamp;
use rustls::pki_types::CertificateDer;
use sha1::Sha1;
use sha2::{Digest, Sha256};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{CertificatePolicies, SubjectAltName};
use x509_cert::spki::SubjectPublicKeyInfoOwned;
use x509_cert::{TbsCertificate, Version};

use crate::asn1::{Element, Malformed, Value};
use crate::distinguished_name;

/// A parsed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject in the format of Java's `X500Principal.getName()`.
    pub subject: String,
    pub not_after: Timestamp,
    pub(crate) der: CertificateDer<'static>,
    /// The certificate's fields after normalization. Encoding these fields does not reproduce the original bytes.
    pub(crate) fields: x509_cert::Certificate,
    /// The original `TBSCertificate`, which the signature covers.
    pub(crate) signed_bytes: Vec<u8>,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) common_name: Option<String>,
    pub(crate) alternative_names: Vec<GeneralName>,
    /// The identifiers of this certificate.
    identifiers: Identifiers,
    /// The identifiers of the issuer's certificate, from the `authorityKeyIdentifier` extension.
    issuer_identifiers: Identifiers,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Identifiers {
    key_id: Option<Vec<u8>>,
    serial_number: Option<Vec<u8>>,
}

impl Certificate {
    /// Returns `None` if the certificate cannot be parsed.
    pub fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        parse(der).ok()
    }

    pub(crate) fn tbs(&self) -> &TbsCertificate {
        &self.fields.tbs_certificate
    }

    pub(crate) fn public_key(&self) -> &SubjectPublicKeyInfoOwned {
        &self.tbs().subject_public_key_info
    }

    pub(crate) fn raw_extension(&self, id: ObjectIdentifier) -> Option<&Extension> {
        let mut extensions = self.tbs().extensions.iter().flatten();
        extensions.find(|extension| extension.extn_id == id)
    }

    /// Decodes an extension. Returns `None` if the certificate does not have it.
    pub(crate) fn extension<T: AssociatedOid + DecodeOwned>(&self) -> Result<Option<T>, Malformed> {
        let value = self.raw_extension(T::OID).map(|found| found.extn_value.as_bytes());
        Ok(value.map(T::from_der).transpose()?)
    }

    pub(crate) fn has_issuer_name(&self, issuer: &Self) -> bool {
        pkix_path::names_match(&self.tbs().issuer, &issuer.tbs().subject)
    }

    /// Returns whether this certificate refers to `issuer` as its issuer. The name must match, and so must the key
    /// identifier and the serial number if this certificate specifies them.
    pub(crate) fn refers_to_issuer(&self, issuer: &Self) -> bool {
        let is_compatible = |expected: &Option<Vec<u8>>, found: &Option<Vec<u8>>| {
            expected.is_none() || found.is_none() || expected == found
        };
        is_compatible(&self.issuer_identifiers.key_id, &issuer.identifiers.key_id)
            && is_compatible(
                &self.issuer_identifiers.serial_number,
                &issuer.identifiers.serial_number,
            )
            && self.has_issuer_name(issuer)
    }

    fn read_identifiers(&mut self, serial_number: Vec<u8>) {
        let tree = |id| Element::parse(self.raw_extension(id)?.extn_value.as_bytes()).ok();
        let own = tree(rfc5280::ID_CE_SUBJECT_KEY_IDENTIFIER);
        let issuer = tree(rfc5280::ID_CE_AUTHORITY_KEY_IDENTIFIER);
        let content = |element: &Element| element.bytes().ok().map(<[u8]>::to_vec);
        let issuer_field = |tag| content(issuer.as_ref()?.find(tag)?);
        self.identifiers = Identifiers {
            key_id: own.as_ref().and_then(content),
            // Java does not compare the serial number of version 1 and 2 certificates.
            serial_number: (self.tbs().version == Version::V3).then_some(serial_number),
        };
        self.issuer_identifiers = Identifiers {
            key_id: issuer_field(Tag::CTX_0),
            serial_number: issuer_field(Tag::CTX_2),
        };
    }

    /// Formats the expiry time: `2030-01-31 12:00:00 UTC`.
    pub(crate) fn not_after_text(&self) -> String {
        let text = self.tbs().validity.not_after.to_date_time().to_string();
        text.replace('T', " ").replace('Z', " UTC")
    }

    /// Formats the subject alternative names as Java does: `[[2, localhost]]`.
    pub(crate) fn alternative_names_text(&self) -> String {
        let text = |name: &GeneralName| match name {
            GeneralName::Rfc822Name(address) => format!("[1, {address}]"),
            GeneralName::DnsName(host) => format!("[2, {host}]"),
            GeneralName::DirectoryName(name) => format!("[4, {name}]"),
            GeneralName::UniformResourceIdentifier(uri) => format!("[6, {uri}]"),
            GeneralName::IpAddress(bytes) => match ip_address(bytes.as_bytes()) {
                Some(address) => format!("[7, {address}]"),
                None => format!("[7, {:?}]", bytes.as_bytes()),
            },
            GeneralName::RegisteredId(id) => format!("[8, {id}]"),
            GeneralName::OtherName(other) => format!("[0, {}]", other.type_id),
            GeneralName::EdiPartyName(_) => "[5]".to_owned(),
        };
        let names: Vec<String> = self.alternative_names.iter().map(text).collect();
        format!("[{}]", names.join(", "))
    }
}

/// Returns the distinguished name of a certificate's subject.
pub fn subject_of(der: &[u8]) -> Option<String> {
    parse(der).ok().map(|certificate| certificate.subject)
}

/// Returns the SHA-1 and the SHA-256 digest of an encoded certificate.
pub fn thumbprints(der: &[u8]) -> [Vec<u8>; 2] {
    let sha1 = <Sha1 as sha1::Digest>::digest(der);
    [sha1.to_vec(), Sha256::digest(der).to_vec()]
}

/// Decodes the value of an `iPAddress` name.
pub(crate) fn ip_address(bytes: &[u8]) -> Option<core::net::IpAddr> {
    let version_4 = <[u8; 4]>::try_from(bytes).map(Into::into);
    version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into)).ok()
}

fn parse(der: &[u8]) -> Result<Certificate, Malformed> {
    let mut tree = Element::parse(der)?;
    if tree.to_der() != der {
        return Err(Malformed);
    }
    let signed = tree.child(0)?;
    let signed_bytes = signed.to_der();
    // Version 1 certificates have no version field.
    let serial_index = usize::from(signed.child(0)?.tag == Tag::CTX_0);
    let serial_number = signed.child(serial_index)?.bytes()?.to_vec();
    let subject = signed.child(serial_index + 4)?.clone();
    // Replace the serial number with a value derived from the whole certificate, because some CAs issue serial numbers that
    // are not unique or are longer than RFC 5280 allows.
    *tree.child_mut(0)?.child_mut(serial_index)? = Element::primitive(Tag::INTEGER, substitute(1, der));
    tree.edit_all(&normalize);
    let mut fields: x509_cert::Certificate = tree.decode()?;
    normalize_extensions(&mut fields.tbs_certificate)?;
    let not_after = fields.tbs_certificate.validity.not_after.to_unix_duration();
    let mut certificate = Certificate {
        subject: distinguished_name::to_text(&subject)?,
        not_after: Timestamp(i64::try_from(not_after.as_millis()).map_err(|_| Malformed)?),
        der: der.to_vec().into(),
        fields,
        signed_bytes,
        subject_der: subject.to_der(),
        common_name: distinguished_name::common_name(&subject),
        alternative_names: Vec::new(),
        identifiers: Identifiers::default(),
        issuer_identifiers: Identifiers::default(),
    };
    certificate.read_identifiers(serial_number);
    certificate.alternative_names = certificate.extension::<SubjectAltName>()?.unwrap_or_default().0;
    Ok(certificate)
}

/// Replaces a value that the `der` crate cannot represent with a substitute that gives the same results in comparisons.
pub(crate) fn normalize(element: &mut Element) {
    // Replace a large set with a value that fails to decode, because sorting and comparing a set takes quadratic time.
    if element.tag == Tag::SET && element.children().len() > SET_SIZE_MAX {
        element.value = Value::Primitive(Vec::new());
    }
    let Value::Primitive(bytes) = &mut element.value else {
        return;
    };
    match element.tag {
        // `der` cannot represent long object identifiers or large arcs, as in 2.25.<UUID>.
        Tag::OID if ObjectIdentifier::from_bytes(bytes).is_err() => *bytes = substitute(UUID_ARC, bytes),
        Tag::BOOLEAN if matches!(bytes[..], [value] if value != 0) => *bytes = vec![0xff],
        Tag::UNIVERSAL_STRING | Tag::GENERAL_STRING | Tag::GRAPHIC_STRING => element.tag = Tag::OCTET_STRING,
        // `der` cannot represent times before 1970, so they become the start of 1970.
        Tag::UTC_TIME if matches!(bytes.first(), Some(b'5' | b'6')) => *bytes = b"700101000000Z".to_vec(),
        Tag::GENERALIZED_TIME if bytes[..] < b"1970"[..] => *bytes = b"19700101000000Z".to_vec(),
        _ => {}
    }
}

/// Derives 20 bytes from `original` that are valid both as an integer and as an object identifier.
fn substitute(first: u8, original: &[u8]) -> Vec<u8> {
    let digest = Sha256::digest(original);
    let rest = digest.iter().take(19).map(|byte| byte & 0x7f);
    std::iter::once(first).chain(rest).collect()
}

fn normalize_extensions(signed: &mut TbsCertificate) -> Result<(), Malformed> {
    let Some(extensions) = &mut signed.extensions else {
        return Ok(());
    };
    extensions.sort_by_key(|extension| extension.extn_id);
    if signed.version != Version::V3 || extensions.windows(2).any(|pair| pair[0].extn_id == pair[1].extn_id) {
        return Err(Malformed);
    }
    for extension in extensions.iter_mut() {
        let Ok(mut value) = Element::parse(extension.extn_value.as_bytes()) else {
            continue;
        };
        value.edit_all(&normalize);
        if extension.extn_id == SubjectAltName::OID {
            value.children_mut()?.iter_mut().for_each(replace_non_ascii);
        }
        extension.extn_value = OctetString::new(value.to_der())?;
    }
    // Drop a malformed non-critical `certificatePolicies` extension. Java ignores every malformed non-critical extension,
    // but ignoring an extension is safe only if it does not restrict the certificate.
    extensions.retain(|extension| {
        extension.critical
            || extension.extn_id != CertificatePolicies::OID
            || CertificatePolicies::from_der(extension.extn_value.as_bytes()).is_ok()
    });
    Ok(())
}

/// Replaces the bytes that are invalid in an email address, DNS name or URI, so that one invalid name does not make the
/// certificate's other names unusable.
fn replace_non_ascii(name: &mut Element) {
    if let (Tag::CTX_1 | Tag::CTX_2 | Tag::CTX_6, Value::Primitive(text)) = (name.tag, &mut name.value) {
        text.iter_mut()
            .filter(|byte| !byte.is_ascii())
            .for_each(|byte| *byte = b'?');
    }
}

/// The DER encoding of the object identifier prefix 2.25, which is used for identifiers based on a UUID.
const UUID_ARC: u8 = 0x69;
const SET_SIZE_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attributes_of_one_name_component_are_limited() {
        let entries = crate::store::pem::parse(include_str!("../tests/golden/stores/ca.pem")).unwrap();
        let with_attributes = |count: usize| {
            let mut tree = Element::parse(&entries[0].bytes).unwrap();
            let subject = tree.child_mut(0).unwrap().child_mut(5).unwrap();
            let attributes = subject.child_mut(0).unwrap().children_mut().unwrap();
            for index in 1..count {
                let mut attribute = attributes[0].clone();
                *attribute.child_mut(1).unwrap() = Element::primitive(Tag::UTF8_STRING, index.to_string());
                attributes.push(attribute);
            }
            subject_of(&tree.to_der())
        };
        assert!(with_attributes(SET_SIZE_MAX).unwrap().starts_with("CN=ca+CN=1+CN=2"));
        assert_eq!(with_attributes(SET_SIZE_MAX + 1), None);
    }
}
