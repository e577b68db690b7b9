//! Classifies failures of the Kerberos library: determines which side is at fault and whether the failure is transient, and
//! builds a message that is safe to log.
//!
//! The library quotes names from tickets that it could not decrypt, so its messages contain untrusted input.

use klamm_io::gssapi::CallError;
use klamm_sasl::ContextError;

/// A failed library call.
pub(crate) struct Failure(pub(crate) CallError);

impl Failure {
    /// Converts a failure that occurred while processing the peer's token.
    pub(crate) fn to_token_error(&self) -> ContextError {
        if FILE_ERRORS.contains(&self.0.minor) {
            return self.to_local_file_error();
        }
        ContextError {
            reason: self.message(),
            is_transient: self.0.is_duplicate || TRANSIENT_ERRORS.contains(&self.code()),
        }
    }

    /// Converts a failure to use a local file into a context error. The error is marked as transient, because a Java client
    /// never retries after it receives an invalid credentials error.
    pub(crate) fn to_local_file_error(&self) -> ContextError {
        ContextError {
            reason: format!("cannot use the local keytab or replay cache: {}", self.message()),
            is_transient: true,
        }
    }

    /// Converts a client's failure to obtain a ticket into a context error. The error names an unusable keytab, which the
    /// Kerberos library's own message does not mention.
    pub(crate) fn to_ticket_error(&self, principal: Option<&str>, keytab: Option<&str>) -> ContextError {
        let principal = principal.unwrap_or("the default principal");
        let reason = match keytab {
            Some(file) if self.code() == NO_CACHE => {
                format!("the keytab {file} cannot be read, or has no key for {principal}")
            }
            Some(file) => format!(
                "cannot obtain a ticket for {principal} with the keytab {file}: {}",
                self.message()
            ),
            None => format!("{principal} has no ticket; run kinit: {}", self.message()),
        };
        ContextError {
            reason,
            is_transient: false,
        }
    }

    /// Returns the message, truncated and on one line.
    pub(crate) fn message(&self) -> String {
        let detail = self
            .0
            .text
            .strip_prefix(GENERIC_PREFIX)
            .and_then(|rest| rest.strip_suffix(')'));
        let text = detail.unwrap_or(&self.0.text).trim_end_matches(NO_DETAIL);
        let printable = text
            .chars()
            .map(|character| if character.is_control() { '?' } else { character });
        printable.take(MESSAGE_CHARS_MAX).collect()
    }

    fn code(&self) -> i64 {
        i64::from(self.0.minor) - KERBEROS_ERROR_BASE
    }
}

/// Returns whether a client's first token is a Kerberos token (RFC 2743, 3.1). The check is needed because the library
/// would misreport any other token as missing credentials.
pub(crate) fn is_kerberos_token(token: &[u8]) -> bool {
    let [0x60, length, rest @ ..] = token else {
        return false;
    };
    let length_bytes = usize::from(length.saturating_sub(0x80));
    rest.get(length_bytes..)
        .is_some_and(|rest| rest.starts_with(&KERBEROS_OID))
}

/// The DER encoding of the Kerberos mechanism's object identifier, 1.2.840.113554.1.2.2.
const KERBEROS_OID: [u8; 11] = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];
/// The base of the library's codes for the errors of RFC 4120.
const KERBEROS_ERROR_BASE: i64 = -1_765_328_384;
/// The retriable errors, as in Kafka's `KerberosError`: client not yet valid, ticket not yet valid, and suspected replay.
const TRANSIENT_ERRORS: [i64; 3] = [21, 33, 34];
/// The library's error `KRB5_CC_NOTFOUND`.
const NO_CACHE: i64 = 141;
/// The OS errors for an unusable file: `EPERM`, `ENOENT`, `EIO`, `EACCES`, `ENFILE`, `EMFILE`, `ENOSPC` and `EROFS`.
const FILE_ERRORS: [i32; 8] = [1, 2, 5, 13, 23, 24, 28, 30];
const GENERIC_PREFIX: &str = "Unspecified GSS failure.  Minor code may provide more information (";
const NO_DETAIL: &str = " (Unknown error)";
const MESSAGE_CHARS_MAX: usize = 400;

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(minor: i32, detail: &str) -> Failure {
        Failure(CallError {
            minor,
            is_duplicate: false,
            text: format!("{GENERIC_PREFIX}{detail})"),
        })
    }

    #[test]
    fn untrusted_text_is_truncated_to_one_line() {
        let name = format!("\x1b[2J\r\n{}", "a".repeat(400_000));
        let error = failure(-1_765_328_353, &format!("Cannot decrypt ticket for {name}")).to_token_error();
        assert!(error.reason.starts_with("Cannot decrypt ticket for ?[2J??aaa"));
        assert_eq!((error.reason.len(), error.is_transient), (MESSAGE_CHARS_MAX, false));
    }

    #[test]
    fn local_file_errors_are_transient() {
        let error = failure(30, "Read-only file system").to_token_error();
        assert!(
            error.is_transient && error.reason.starts_with("cannot use the local"),
            "{error}"
        );
        assert!(
            failure(-1_765_328_350, "Request is a replay")
                .to_token_error()
                .is_transient
        );
    }

    #[test]
    fn an_unusable_keytab_is_named() {
        let error = failure(-1_765_328_243, "Can't find client principal").to_ticket_error(Some("alice"), Some("/a"));
        assert_eq!(error.reason, "the keytab /a cannot be read, or has no key for alice");
    }

    #[test]
    fn only_kerberos_tokens_are_recognized() {
        assert!(is_kerberos_token(&[&[0x60, 11][..], &KERBEROS_OID].concat()));
        assert!(is_kerberos_token(&[&[0x60, 0x82, 2, 0][..], &KERBEROS_OID].concat()));
        let spnego = b"\x60\x08\x06\x06\x2b\x06\x01\x05\x05\x02";
        for token in [&b""[..], b"\x60", b"\x60\xff", b"NTLMSSP\0", spnego] {
            assert!(!is_kerberos_token(token), "{token:?}");
        }
    }
}
