//! Types for a request whose header has been parsed but whose body has not. They provide the request's API, version and
//! client.

use klamm_protocol::{ApiKey, Decoder, Request};
use smallvec::SmallVec;

use super::client::Client;
use super::error::RequestError;
use super::handler_outcome::HandlerOutcome;
use super::response_buffer::ReplyTo;
use crate::audit::{Audit, AuditedRequest, Decider, RequestCopy};
use crate::authorization::Access;

/// A request whose body has not been decoded yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) to: ReplyTo,
    pub(crate) client: &'a Client,
    /// The client ID, which need not be valid UTF-8.
    pub(crate) client_id: Option<&'a [u8]>,
}

/// A [`Call`] that outlives its frame.
#[derive(Clone, Debug)]
pub(crate) struct OwnedCall {
    api: ApiKey,
    version: i16,
    to: ReplyTo,
    client: Client,
    client_id: Option<SmallVec<u8, 64>>,
}

/// A request for an API that this listener offers, together with its undecoded body.
pub(crate) struct IncomingRequest<'a> {
    pub(crate) call: Call<'a>,
    pub(crate) body: &'a mut [u8],
}

/// How a request came to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Directly from the client.
    Direct,
    /// Forwarded by a broker in an envelope.
    Forwarded,
}

impl Call<'_> {
    pub(crate) fn to_owned(self) -> OwnedCall {
        OwnedCall {
            api: self.api,
            version: self.version,
            to: self.to,
            client: self.client.clone(),
            client_id: self.client_id.map(SmallVec::from),
        }
    }

    pub(crate) fn access(&self) -> Access {
        self.client.access.for_request(self.api, self.client_id)
    }

    /// Decodes the request body. Trailing bytes in the frame are ignored, as in Kafka.
    pub(crate) fn decode<R: Request>(&self, body: &[u8]) -> Result<R, RequestError> {
        debug_assert_eq!(R::KEY, self.api);
        Ok(R::decode(&mut Decoder::new(body), self.version)?)
    }

    /// Copies the request for the audit log. Returns `None` if the request makes no change that is audited.
    pub(crate) fn start_audit(&self, audit: &Audit, body: &[u8], decider: Decider) -> Option<AuditedRequest> {
        audit.track(self.api, decider, || RequestCopy {
            api: self.api,
            version: self.version,
            response_header_bytes: self.to.header_bytes(),
            principal: self.client.principal.to_string(),
            peer: self.client.peer,
            listener: self.client.listener.clone(),
            client_id: self.client_id.map(<[u8]>::to_vec),
            body: body.to_vec(),
        })
    }

    /// Rejects a request that this listener does not offer.
    pub(crate) fn not_offered(&self) -> Result<HandlerOutcome, RequestError> {
        Err(RequestError::NotOffered {
            api: self.api,
            version: self.version,
        })
    }
}

#[cfg(test)]
impl<'a> Call<'a> {
    pub(crate) fn for_test(api: ApiKey, version: i16, client: &'a Client) -> Self {
        Self {
            api,
            version,
            to: ReplyTo::new(api, version, 1),
            client,
            client_id: None,
        }
    }
}

impl OwnedCall {
    pub(crate) fn as_call(&self) -> Call<'_> {
        Call {
            api: self.api,
            version: self.version,
            to: self.to,
            client: &self.client,
            client_id: self.client_id.as_deref(),
        }
    }
}
