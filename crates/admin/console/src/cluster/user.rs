//! Applies the quotas of a user who is limited by ACLs. The other roles act as the broker's principal.

use std::time::Duration;

use axum::http::StatusCode;
use klamm_client::{BrokerSender, ClientError};
use klamm_protocol::Request;

use super::Cluster;
use crate::failure::Failure;
use crate::render::duration;

/// Sends the changes that brokers forward to the controller, with the limited user's principal if there is one.
impl BrokerSender for Cluster {
    async fn send_request<R: Request + Sync>(
        &self,
        broker: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        match &self.visitor.client {
            Some(client) => client.send_request(broker, request, version_max).await,
            None => self.brokers.send_request(broker, request, version_max).await,
        }
    }
}

/// Creates the failure for a request that the quota `key` throttles.
pub(super) fn quota_exceeded(key: &str, throttle: Duration) -> Failure {
    let wait = duration(throttle.as_secs_f64().ceil());
    Failure::new(
        StatusCode::TOO_MANY_REQUESTS,
        format!("You have exceeded your {key} quota. Try again in {wait}."),
    )
}
