//! Explains handshake failures to operators: which side is at fault and which config key to check.
//!
//! rustls only names the alert or the failed check. Clients and servers use the same messages, so "this side" in a message
//! means the side that reports the error.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

use crate::validation::Rejection;

/// Formats a handshake or read error, preceded by advice if there is any.
pub fn explain(error: &io::Error) -> String {
    // For a `Rejection`, return only the advice, because the rustls error would repeat the same text in debug format.
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    let is_rejection = matches!(cause, Some(Error::InvalidCertificate(CertificateError::Other(_))));
    match advice(error) {
        Some(advice) if is_rejection => advice.to_owned(),
        Some(advice) => format!("{advice} ({error})"),
        None => error.to_string(),
    }
}

/// Returns advice for an error. All errors of the same kind get the same text, regardless of the times and names that they
/// contain.
pub fn advice(error: &io::Error) -> Option<&'static str> {
    match error.get_ref()?.downcast_ref()? {
        Error::InvalidMessage(InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion) => Some(
            "the peer does not use TLS, but this side does: the client's security.protocol must match the listener",
        ),
        Error::NoCertificatesPresented => Some(
            "the client sent no certificate, which ssl.client.auth requires: it needs a key store with a certificate \
             from a CA in this side's trust store",
        ),
        Error::InvalidCertificate(error) => certificate_advice(error),
        Error::AlertReceived(alert) => alert_advice(*alert),
        Error::PeerIncompatible(_) => Some(NO_COMMON_PARAMETERS),
        _ => None,
    }
}

pub(crate) fn certificate_advice(error: &CertificateError) -> Option<&'static str> {
    Some(match error {
        CertificateError::UnknownIssuer => {
            "the peer's certificate is not signed by a CA in this side's trust store: add the CA, or give the peer \
             another certificate or its complete chain"
        }
        CertificateError::BadSignature => {
            "a signature of the peer cannot be verified: its CA is not the one of that name in this side's trust store, \
             or a key is unsupported, such as RSA below 2048 bits"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "a certificate in the peer's chain has expired: renew it"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "a certificate in the peer's chain is not valid yet: check the system clocks"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the server's certificate does not match its host name: add the name as a subject alternative name, or \
             advertise the server under a name that the certificate has"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the extended key usage of the peer's certificate does not permit its role: a client needs clientAuth, a \
             server serverAuth, and a node both"
        }
        CertificateError::UnhandledCriticalExtension => {
            "a certificate in the peer's chain has an unsupported critical extension"
        }
        CertificateError::Other(other) => other.0.downcast_ref::<Rejection>()?.0,
        _ => return None,
    })
}

fn alert_advice(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA => {
            "the peer does not trust this side's certificate: add the issuing CA to the peer's trust store"
        }
        AlertDescription::CertificateExpired => {
            "the peer considers this side's certificate expired or not valid yet: renew it, or check the system clocks"
        }
        AlertDescription::CertificateRequired => {
            "the server requires a client certificate, and this side sent none: set ssl.keystore.location"
        }
        // Java sends `CertificateUnknown` for any problem with a certificate.
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "the peer rejected this side's certificate, and its log has the reason: usually the host name, the CA or \
             the key usage"
        }
        AlertDescription::ProtocolVersion => NO_COMMON_PARAMETERS,
        _ => return None,
    })
}

const NO_COMMON_PARAMETERS: &str = "the two sides have no protocol version, cipher suite or key type in common: compare \
    ssl.enabled.protocols and ssl.cipher.suites";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_side_at_fault() {
        let check = |error: Error, expected: &str| {
            let error = io::Error::new(io::ErrorKind::InvalidData, error);
            let text = explain(&error);
            assert!(text.starts_with(expected), "{text}");
            assert!(text.contains(&error.to_string()), "{text}");
        };
        check(InvalidMessage::InvalidContentType.into(), "the peer does not use TLS");
        check(Error::NoCertificatesPresented, "the client sent no certificate");
        check(
            CertificateError::UnknownIssuer.into(),
            "the peer's certificate is not signed by",
        );
        check(
            CertificateError::Expired.into(),
            "a certificate in the peer's chain has expired",
        );
        check(
            CertificateError::NotValidForName.into(),
            "the server's certificate does not match",
        );
        check(
            Error::AlertReceived(AlertDescription::UnknownCA),
            "the peer does not trust this side's",
        );
        check(
            Error::AlertReceived(AlertDescription::CertificateUnknown),
            "the peer rejected this side's",
        );
        check(Error::DecryptError, "cannot decrypt");
        assert_eq!(explain(&io::Error::other("broken")), "broken");
    }

    #[test]
    fn a_rejection_has_no_debug_text() {
        let other = rustls::OtherError(std::sync::Arc::new(Rejection("the reason")));
        let error = io::Error::other(Error::InvalidCertificate(CertificateError::Other(other)));
        assert_eq!(explain(&error), "the reason");
    }
}
