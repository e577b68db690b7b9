//! Recognizes a peer that responds with TLS, HTTP or another protocol instead of a Kafka frame.

use std::sync::Arc;

use crate::ClientError;

/// Returns an error if the first four bytes from a peer cannot be the length of an ApiVersions or SASL response. Without this
/// check the connection would wait for a frame of up to 2 GiB until the request times out.
pub(crate) fn diagnose(endpoint: &str, first_bytes: [u8; 4]) -> Option<ClientError> {
    if u32::from_be_bytes(first_bytes) <= FIRST_RESPONSE_BYTES_MAX {
        return None;
    }
    let endpoint = endpoint.to_owned();
    let reason = match first_bytes {
        _ if first_bytes.starts_with(&TLS_ALERT) => {
            let error = Arc::new(std::io::Error::other(LISTENER_USES_TLS));
            return Some(ClientError::Handshake { endpoint, error });
        }
        [b'H', b'T', b'T', b'P'] => "the peer responded with HTTP; check that the port is that of a Kafka listener",
        _ => "the peer does not use the Kafka protocol; check that the port is that of a Kafka listener",
    };
    let reason = reason.to_owned();
    Some(ClientError::Disconnected { endpoint, reason })
}

/// The first bytes of the alert that a TLS listener sends in response to plaintext. Interpreted as a frame length, these
/// bytes give more than 300 MiB, so they cannot be confused with the first response of a Kafka listener.
const TLS_ALERT: [u8; 2] = [0x15, 3];
const LISTENER_USES_TLS: &str =
    "the listener uses TLS and this client does not; set the security protocol to SSL or SASL_SSL";
const FIRST_RESPONSE_BYTES_MAX: u32 = 1 << 20;
