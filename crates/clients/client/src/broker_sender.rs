//! The interface of code that runs both in the tools and inside a broker.

use klamm_protocol::Request;

use crate::{Client, ClientError, Target};

/// A client that can send requests to any broker of a cluster.
pub trait BrokerSender: Sync {
    /// Sends a request once, in the highest common version up to `version_max`.
    fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> impl Future<Output = Result<R::Response, ClientError>> + Send;
}

/// Sends every request to the connection's own peer.
impl BrokerSender for crate::Connection {
    async fn send_request<R: Request + Sync>(
        &self,
        _broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        self.send_with_max_version(request, version_max).await
    }
}

impl BrokerSender for Client {
    async fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let connection = self.connection(Target::Node(broker)).await?;
        connection.send_with_max_version(request, version_max).await
    }
}
