//! Retries the authentication of a new connection.
//!
//! A managed service can limit the authentications per second. It then fails or closes a connection with valid credentials.

use std::time::Duration;

use klamm_io::{Backoff, Io};

use crate::{ClientError, Connection, ConnectionConfig, Endpoint};

/// Opens a connection, and repeats a failed authentication up to `retries` times.
pub async fn open_with_retries(
    io: &Io,
    endpoint: &Endpoint,
    config: &ConnectionConfig,
    retries: u32,
) -> Result<Connection, ClientError> {
    let open = || Connection::open(io, &endpoint.host, endpoint.port, config.clone());
    if retries > 0 && config.security.sasl.is_some() {
        let mut backoff = Backoff::new(io, BACKOFF_MIN, BACKOFF_MAX);
        for _ in 0..retries {
            match open().await {
                Err(ClientError::Authentication { .. } | ClientError::Disconnected { .. }) => backoff.wait().await,
                result => return result,
            }
        }
    }
    open().await
}

const BACKOFF_MIN: Duration = Duration::from_millis(300);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
