//! The errors that close a connection instead of producing a response.

use klamm_protocol::{ApiKey, DecodeError, EncodeError};

/// An error that closes the connection instead of producing a response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("cannot parse the request: {0}")]
    Malformed(#[from] DecodeError),
    #[error("{api} version {version} is not supported on this listener")]
    NotOffered { api: ApiKey, version: i16 },
    /// The client uses an API version that only Kafka 3.x serves (KIP-896).
    #[error("client '{client_id}' sent {api} version {version}, which Kafka 4.0 removed; upgrade the client library")]
    RemovedVersion {
        api: ApiKey,
        version: i16,
        client_id: Box<str>,
    },
    /// A bug in Klamm: the response cannot be encoded in its version.
    #[error("cannot encode the response: {0}")]
    Response(#[from] EncodeError),
    /// A forwarded request reached an inactive controller; the envelope response reports this.
    #[error("this node is not the active controller")]
    NotController,
    /// The handler requested the close, for example after a failed acks=0 produce, as in Kafka.
    #[error("{0}")]
    ByHandler(&'static str),
}

/// Escapes and shortens a client ID for a log line.
pub(crate) fn loggable_client_id(client_id: Option<&[u8]>) -> Box<str> {
    let escaped = client_id.unwrap_or_default().escape_ascii().map(char::from);
    escaped.take(CLIENT_ID_CHARS_MAX).collect::<String>().into()
}

const CLIENT_ID_CHARS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_client_is_named_on_one_short_line() {
        let error = RequestError::RemovedVersion {
            api: ApiKey::Fetch,
            version: 3,
            client_id: loggable_client_id(Some("app\n".repeat(1000).as_bytes())),
        };
        let line = error.to_string();
        assert!(line.starts_with("client 'app\\napp") && line.len() < 250, "{line}");
    }
}
