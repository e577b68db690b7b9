//! Lets a tool find out whether a broker can connect to a voter's controller listener, which clients usually cannot reach.

use std::time::Duration;

use klamm_io::{Io, time};

use crate::{Connection, ConnectionConfig, Endpoint};

/// A connection attempt to the voter at `endpoint`.
pub struct VoterProbe {
    pub endpoint: Endpoint,
    pub config: ConnectionConfig,
}

impl VoterProbe {
    pub const TIMEOUT: Duration = Duration::from_secs(3);

    /// Returns whether the voter is reachable.
    pub async fn run(self, io: &Io) -> bool {
        let open = Connection::open(io, &self.endpoint.host, self.endpoint.port, self.config);
        match time::timeout(Self::TIMEOUT, Box::pin(open)).await {
            Ok(Ok(_)) => true,
            // The listener has responded, and the other voters may have different credentials.
            Ok(Err(error)) => error.is_authentication_failure(),
            Err(_) => false,
        }
    }
}
