//! Establishes the stream of a connection: the TCP handshake and the TLS handshake.

use std::io::ErrorKind;
use std::sync::Arc;

use klamm_io::{ConnectOptions, Io, SocketAddr, Stream, time};

use crate::{ClientError, ConnectionConfig};

/// Connects to one of the `addresses` of `host`. `endpoint` names the server in errors.
pub(crate) async fn connect(
    io: &Io,
    host: &str,
    endpoint: &str,
    addresses: &[SocketAddr],
    config: &ConnectionConfig,
) -> Result<Stream, ClientError> {
    let options = ConnectOptions {
        timeout: config.connect_timeout,
        dead_peer_timeout: config.dead_peer_timeout,
        ..ConnectOptions::default()
    };
    let stream = io.net.connect_any(addresses, &options).await;
    let stream = stream.map_err(|error| ClientError::Connect {
        endpoint: endpoint.to_owned(),
        error: Arc::new(error),
    })?;
    let stream = start_tls(stream, host, config).await;
    stream.map_err(|error| handshake_error(endpoint, error))
}

/// Performs the TLS handshake within the connect timeout, if TLS is configured.
async fn start_tls(stream: Stream, host: &str, config: &ConnectionConfig) -> std::io::Result<Stream> {
    match &config.security.tls {
        None => Ok(stream),
        Some(tls) => time::timeout(config.connect_timeout, Box::pin(stream.connect_tls(tls.config(), host))).await?,
    }
}

/// Converts an I/O error from the TLS handshake into a client error. Only a TLS protocol error is fatal. A closed
/// connection is retriable, because it can mean either a plaintext listener or a server that is shutting down.
fn handshake_error(endpoint: &str, error: std::io::Error) -> ClientError {
    let endpoint = endpoint.to_owned();
    let error = match error.kind() {
        ErrorKind::InvalidData => {
            let error = Arc::new(error);
            return ClientError::Handshake { endpoint, error };
        }
        kind @ (ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => std::io::Error::new(
            kind,
            format!("{error}; if this persists, check that the listener uses TLS"),
        ),
        _ => error,
    };
    let error = Arc::new(error);
    ClientError::Connect { endpoint, error }
}
