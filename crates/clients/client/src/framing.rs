//! Encodes requests and decodes responses, with their headers.

use bytes::Bytes;
use klamm_protocol::header::{decode_response_header, encode_request_header};
use klamm_protocol::{ApiKey, Decoder, Encoder, Message, Request};
use klamm_types::ErrorCode;

use crate::ClientError;

/// Encodes a request as a complete frame.
pub(crate) fn encode<R: Request>(
    client_id: &str,
    request: &R,
    version: i16,
    correlation: i32,
) -> Result<Vec<u8>, ClientError> {
    let error = |error| ClientError::Encode { api: R::KEY, error };
    let mut e = Encoder::with_capacity(512);
    e.i32(0);
    encode_request_header(&mut e, R::KEY, version, correlation, Some(client_id)).map_err(error)?;
    request.encode(&mut e, version).map_err(error)?;
    e.set_i32(0, i32::try_from(e.size() - 4).unwrap_or(i32::MAX));
    Ok(e.into_vec())
}

pub(crate) fn decode<R: Request>(frame: &Bytes, version: i16) -> Result<R::Response, klamm_protocol::DecodeError> {
    let mut d = Decoder::shared(frame);
    decode_response_header(&mut d, R::KEY, version)?;
    // If a server does not support the requested ApiVersions version, it encodes its error response in version 0 (KIP-511).
    if R::KEY == ApiKey::ApiVersions && d.rest().starts_with(&ErrorCode::UNSUPPORTED_VERSION.0.to_be_bytes()) {
        return R::Response::decode(&mut d, 0);
    }
    R::Response::decode(&mut d, version)
}
