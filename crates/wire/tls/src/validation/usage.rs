//! Checks that the peer's own certificate permits its role in the handshake. Java ignores the extended key usage of CAs.

use der::Decode;
use der::asn1::{BitStringRef, ObjectIdentifier};
use der::oid::db::rfc5280::{ANY_EXTENDED_KEY_USAGE, ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use rustls::CertificateError;
use x509_cert::ext::pkix::{ExtendedKeyUsage, KeyUsage};

use super::rejection;
use crate::certificate::Certificate;

/// The role of the certificate's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

pub(crate) fn check(certificate: &Certificate, purpose: Purpose) -> Result<(), CertificateError> {
    // The key must be allowed to sign, because every supported cipher suite authenticates both sides with a signature.
    if certificate
        .extension::<KeyUsage>()?
        .is_some_and(|usage| !usage.digital_signature())
    {
        return Err(rejection(
            "the keyUsage of the peer's certificate lacks digitalSignature",
        ));
    }
    let (accepted, netscape_bit) = match purpose {
        Purpose::Client => (CLIENT_USAGES, 0),
        Purpose::Server => (SERVER_USAGES, 1),
    };
    let usages = certificate.extension::<ExtendedKeyUsage>()?;
    if usages.is_some_and(|usages| !usages.0.iter().any(|usage| accepted.contains(usage))) {
        return Err(CertificateError::InvalidPurpose);
    }
    if let Some(extension) = certificate.raw_extension(NETSCAPE_CERTIFICATE_TYPE) {
        let types = BitStringRef::from_der(extension.extn_value.as_bytes());
        if !types.is_ok_and(|types| types.bits().nth(netscape_bit) == Some(true)) {
            return Err(rejection(
                "the nsCertType of the peer's certificate does not permit its role",
            ));
        }
    }
    Ok(())
}

const CLIENT_USAGES: &[ObjectIdentifier] = &[ID_KP_CLIENT_AUTH, ANY_EXTENDED_KEY_USAGE];
const SERVER_USAGES: &[ObjectIdentifier] = &[
    ID_KP_SERVER_AUTH,
    ANY_EXTENDED_KEY_USAGE,
    // These are Microsoft's and Netscape's object identifiers for Server Gated Cryptography.
    ObjectIdentifier::new_unwrap("1.3.6.1.4.1.311.10.3.3"),
    ObjectIdentifier::new_unwrap("2.16.840.1.113730.4.1"),
];
const NETSCAPE_CERTIFICATE_TYPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
