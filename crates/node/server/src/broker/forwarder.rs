//! Forwards a client's request to the active controller in an envelope that identifies the client (KIP-590), and relays
//! the response unchanged.
//!
//! Without a controller, the request waits for at most the retry timeout of the channel. If the controller does not support the
//! request's version, the client's connection is closed so that it negotiates versions again.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use klamm_client::ClientError;
use klamm_lifecycle::ControllerChannel;
use klamm_protocol::header::{decode_response_header, encode_request_header};
use klamm_protocol::messages::{EnvelopeRequest, EnvelopeResponse};
use klamm_protocol::{DecodeError, Decoder, EncodeError, Encoder, ErrorResponder, Message};
use klamm_types::ErrorCode;

use crate::authorization::NodeService;
use crate::request::{Call, HandlerOutcome, ReplyTo, RequestError, ResponseBuffer};

/// The channel for forwarding requests to the controller. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Forwarder(ControllerChannel);

/// Why a forwarded request has no response.
#[derive(Debug)]
pub(crate) enum ForwardingError {
    /// The error code to return to the client.
    Failed(ErrorCode),
    /// The controller does not know this version of the request.
    UnsupportedVersion,
    /// This node stops, so the client must retry with another one.
    Stopping,
}

impl Forwarder {
    pub(crate) fn new(channel: ControllerChannel) -> Self {
        Self(channel)
    }

    /// Returns the active controller's API versions, or `None` if no request has reached the controller yet.
    pub(crate) fn controller_versions(&self) -> Option<BTreeMap<i16, (i16, i16)>> {
        self.0.controller_versions()
    }

    /// Forwards the request to the controller and relays the response.
    pub(crate) fn handle<R>(&self, call: Call<'_>, body: &[u8]) -> Result<HandlerOutcome, RequestError>
    where
        R: ErrorResponder + Send + Sync + 'static,
    {
        let request: R = call.decode(body)?;
        let envelope = envelope(call, |e| {
            e.raw(body);
            Ok(())
        })?;
        let forwarder = self.clone();
        let to = call.to;
        Ok(HandlerOutcome::defer_responses(async move {
            let mut out = ResponseBuffer::default();
            match forwarder.send(&envelope).await {
                Ok(payload) => {
                    if let Ok(response) = decode::<R>(&payload, to.version) {
                        out.count_errors(&response, to.version);
                    }
                    out.reply_verbatim::<R::Response>(to, &payload);
                }
                Err(ForwardingError::Failed(code)) => out.reply(to, &request.error_response(to.version, code))?,
                Err(ForwardingError::UnsupportedVersion) => return Err(UNSUPPORTED),
                Err(ForwardingError::Stopping) => return Err(STOPPING),
            }
            Ok(out)
        }))
    }

    /// Like [`Self::handle`], but for a modified request. Returns the decoded response.
    pub(crate) async fn forward<R: ErrorResponder>(
        &self,
        envelope: &EnvelopeRequest,
        to: ReplyTo,
        request: &R,
    ) -> Result<R::Response, RequestError> {
        let payload = match self.send(envelope).await {
            Ok(payload) => payload,
            Err(ForwardingError::Failed(code)) => return Ok(request.error_response(to.version, code)),
            Err(ForwardingError::UnsupportedVersion) => return Err(UNSUPPORTED),
            Err(ForwardingError::Stopping) => return Err(STOPPING),
        };
        let response = decode::<R>(&payload, to.version);
        Ok(response.unwrap_or_else(|error| {
            tracing::error!(api = %R::KEY, %error, "cannot decode the controller's response to a forwarded request");
            request.error_response(to.version, ErrorCode::UNKNOWN_SERVER_ERROR)
        }))
    }

    async fn send(&self, envelope: &EnvelopeRequest) -> Result<Bytes, ForwardingError> {
        let is_not_controller =
            |response: &EnvelopeResponse| ErrorCode(response.error_code) == ErrorCode::NOT_CONTROLLER;
        match self.0.send(envelope, is_not_controller).await {
            Ok(response) => match (ErrorCode(response.error_code), response.response_data) {
                (ErrorCode::NONE, Some(payload)) => Ok(payload),
                (ErrorCode::UNSUPPORTED_VERSION, _) => Err(ForwardingError::UnsupportedVersion),
                // The Envelope request itself failed between the broker and the controller, so its error code would be
                // meaningless to the client.
                (code, _) => {
                    tracing::debug!(%code, "the controller rejected a forwarded request");
                    Err(ForwardingError::Failed(ErrorCode::UNKNOWN_SERVER_ERROR))
                }
            },
            Err(ClientError::Closed) => Err(ForwardingError::Stopping),
            Err(ClientError::Timeout(_)) => Err(ForwardingError::Failed(ErrorCode::REQUEST_TIMED_OUT)),
            Err(error) => {
                tracing::debug!(%error, "cannot forward a request to the controller");
                Err(ForwardingError::Failed(ErrorCode::UNKNOWN_SERVER_ERROR))
            }
        }
    }
}

/// Builds an envelope for a request with `call`'s API, version and client; `write` adds the body.
pub(crate) fn envelope(
    call: Call<'_>,
    write: impl FnOnce(&mut Encoder) -> Result<(), EncodeError>,
) -> Result<EnvelopeRequest, EncodeError> {
    let mut e = Encoder::new();
    let mut client_id = call.client_id.map(String::from_utf8_lossy);
    // The controller cannot see the client's listener, so it must not receive a claim that this broker has rejected.
    if NodeService::claimed_by(call.client_id).is_some() && !call.client.access.is_node_service(call.client_id) {
        client_id = client_id.map(|id| format!("unverified-{id}").into());
    }
    encode_request_header(
        &mut e,
        call.api,
        call.version,
        call.to.correlation_id,
        client_id.as_deref(),
    )?;
    write(&mut e)?;
    let address = match call.client.peer.ip().to_canonical() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    Ok(EnvelopeRequest {
        request_data: e.into_vec().into(),
        request_principal: Some(call.client.principal.to_bytes()?.into()),
        client_host_address: address.into(),
        ..Default::default()
    })
}

fn decode<R: ErrorResponder>(payload: &Bytes, version: i16) -> Result<R::Response, DecodeError> {
    let mut d = Decoder::shared(payload);
    decode_response_header(&mut d, R::KEY, version)?;
    R::Response::decode(&mut d, version)
}

const STOPPING: RequestError = RequestError::ByHandler("the node stopped while it forwarded a request");
const UNSUPPORTED: RequestError =
    RequestError::ByHandler("the controller does not support this version of the request");

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use klamm_io::{sim, watch};
    use klamm_lifecycle::ControllerChannelConfig;
    use klamm_protocol::ApiKey;
    use klamm_protocol::messages::CreateTopicsRequest;
    use klamm_quorum::QuorumStatus;
    use klamm_types::NodeId;

    use super::*;

    #[test]
    fn a_stopping_node_closes_the_connection_instead_of_returning_an_error_code() {
        sim::run(1, |simulation| async move {
            let timeout = Duration::from_secs(30);
            let config = ControllerChannelConfig::new("forwarding", NodeId(1), "CONTROLLER", timeout, timeout);
            let (quorum, status) = watch::channel(QuorumStatus::default());
            let forwarder = Forwarder::new(ControllerChannel::new(&simulation.host("node").io(), config, status));
            drop(quorum);
            let to = ReplyTo::new(ApiKey::CreateTopics, 7, 1);
            let result = forwarder
                .forward(&EnvelopeRequest::default(), to, &CreateTopicsRequest::default())
                .await;
            assert!(matches!(result, Err(RequestError::ByHandler(_))), "{result:?}");
        });
    }
}
