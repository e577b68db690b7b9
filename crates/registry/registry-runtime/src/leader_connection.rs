//! One connection to the leader of `_schemas`, which never reconnects.
//!
//! Apache Kafka can replace Klamm at the same address at any time. The check of the leader's software therefore holds only for
//! the batches that use the same connection.

use klamm_client::{BrokerSender, ClientError, Connection, read_software_version, software_version_request};
use klamm_protocol::Request;

pub(crate) struct LeaderConnection(pub(crate) Connection);

impl LeaderConnection {
    /// Returns whether the leader rejects a change that another producer's record has overtaken, which only Klamm does.
    pub(crate) async fn rejects_overtaken_changes(&self) -> Result<bool, ClientError> {
        let response = self.0.send(&software_version_request()).await?;
        ClientError::check(response.error_code, None)?;
        Ok(read_software_version(&response).is_some())
    }
}

impl BrokerSender for LeaderConnection {
    async fn send_request<R: Request + Sync>(
        &self,
        _broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        self.0.send_with_max_version(request, version_max).await
    }
}
