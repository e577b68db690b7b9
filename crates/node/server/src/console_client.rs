//! A console user as a client of this broker, so that the user's quotas apply.
//!
//! Only the controller tracks `controller_mutation_rate`, so requests for the controller are dispatched with the user's
//! principal and forwarded like a client's. Records travel over the console's own connections, and are charged to the user's
//! quotas on this broker.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::{BrokerSender, ClientError};
use klamm_config::CONSOLE_LISTENER;
use klamm_io::time;
use klamm_protocol::header::{decode_response_header, encode_request_header};
use klamm_protocol::{Decoder, EncodeError, Encoder, Message, Request};

use crate::authorization::Principal;
use crate::broker::{Broker, CONSOLE_CLIENT};
use crate::dispatch::Apis;
use crate::quota::QuotaKind;
use crate::request::{Client, HandlerOutcome, RequestError, ResponseBuffer};

/// The principal `User:NAME` with the client ID `klamm-console/NAME`, at the address of the user's browser.
#[derive(Clone)]
pub struct ConsoleClient {
    broker: Arc<Broker>,
    client: Client,
    client_id: String,
    request_timeout: Duration,
}

impl ConsoleClient {
    pub fn new(broker: Arc<Broker>, user: &str, peer: SocketAddr, request_timeout: Duration) -> Self {
        let principal = Principal::user(user.to_owned());
        Self {
            client: Client::with_principal(CONSOLE_LISTENER.into(), peer, principal, broker.authorization.as_ref()),
            client_id: format!("{CONSOLE_CLIENT}/{user}"),
            broker,
            request_timeout,
        }
    }

    /// Charges bytes to `producer_byte_rate`. If the quota is already exceeded, returns the throttle time and charges nothing.
    pub fn charge_produce(&self, bytes: usize) -> Result<(), Duration> {
        self.charge_bytes(QuotaKind::Produce, bytes)
    }

    /// Like [`Self::charge_produce`], for `consumer_byte_rate`.
    pub fn charge_fetch(&self, bytes: usize) -> Result<(), Duration> {
        self.charge_bytes(QuotaKind::Fetch, bytes)
    }

    /// Charges processing time to `request_percentage`, and returns the throttle time.
    pub fn charge_time(&self, spent: Duration) -> Duration {
        let client_id = Some(self.client_id.as_bytes());
        to_duration(self.broker.quotas.charge_duration(&self.client, client_id, spent))
    }

    fn charge_bytes(&self, kind: QuotaKind, bytes: usize) -> Result<(), Duration> {
        let quotas = &self.broker.quotas;
        let client_id = Some(self.client_id.as_bytes());
        match quotas.charge_unless_throttled(kind, &self.client, client_id, bytes as f64) {
            0 => Ok(()),
            throttle_ms => Err(to_duration(throttle_ms)),
        }
    }

    fn encode<R: Request>(&self, request: &R, version: i16) -> Result<Vec<u8>, EncodeError> {
        let mut encoder = Encoder::new();
        encode_request_header(&mut encoder, R::KEY, version, 0, Some(self.client_id.as_str()))?;
        request.encode(&mut encoder, version)?;
        Ok(encoder.into_vec())
    }

    async fn dispatch(&self, mut frame: Vec<u8>) -> Result<Vec<u8>, RequestError> {
        let mut out = ResponseBuffer::default();
        let mut outcome = Apis::Broker(self.broker.clone()).handle(&self.client, &mut frame, &mut out)?;
        while let HandlerOutcome::Deferred(mut reply) = outcome {
            outcome = reply.write_to(&mut out).await?;
        }
        if let HandlerOutcome::Produce(request) = outcome {
            let stored = request.store(Bytes::from(frame).into(), None).await;
            stored.commit().await.respond(&mut out)?;
        }
        Ok(out.into_payload())
    }
}

/// Handles each request on this broker, whichever broker the caller names. It suits only APIs that brokers forward.
impl BrokerSender for ConsoleClient {
    async fn send_request<R: Request + Sync>(
        &self,
        _: i32,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, ClientError> {
        let api = R::KEY;
        let controller_max = self
            .broker
            .forwarder
            .controller_versions()
            .and_then(|versions| Some(versions.get(&(api as i16))?.1));
        let version = version_max
            .min(*R::VALID_VERSIONS.end())
            .min(controller_max.unwrap_or(i16::MAX));
        let frame = self
            .encode(request, version)
            .map_err(|error| ClientError::Encode { api, error })?;
        let payload = time::timeout(self.request_timeout, self.dispatch(frame))
            .await
            .map_err(|_| ClientError::RequestTimeout { api })?
            .map_err(|error| ClientError::Disconnected {
                endpoint: format!("broker {}", self.broker.node_id),
                reason: error.to_string(),
            })?;
        let mut decoder = Decoder::new(&payload);
        decode_response_header(&mut decoder, api, version)
            .and_then(|_| R::Response::decode(&mut decoder, version))
            .map_err(|error| ClientError::Decode { api, error })
    }
}

impl fmt::Debug for ConsoleClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ConsoleClient").field(&self.client_id).finish()
    }
}

fn to_duration(throttle_ms: i32) -> Duration {
    Duration::from_millis(throttle_ms.unsigned_abs().into())
}
