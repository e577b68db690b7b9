//! Reports the Klamm version of a broker, for which Kafka's protocol has no field.
//!
//! A client requests the version with an empty tagged field of ApiVersions (KIP-482). A Klamm broker responds with its
//! version in a field with the same tag, and Apache Kafka ignores the field. Other clients never receive it.

use bytes::Bytes;
use klamm_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use klamm_protocol::private_tags::SOFTWARE_VERSION_TAG;

/// Builds an ApiVersions request that also requests the Klamm version.
pub fn software_version_request() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "klamm".to_owned(),
        client_software_version: VERSION.to_owned(),
        unknown_tagged_fields: vec![(SOFTWARE_VERSION_TAG, Bytes::new())],
        ..Default::default()
    }
}

/// Returns the tagged field to add to the response, or `None` if `request` does not request the version.
pub fn software_version_field(request: &ApiVersionsRequest) -> Option<(u32, Bytes)> {
    let is_requested = request
        .unknown_tagged_fields
        .iter()
        .any(|(tag, _)| *tag == SOFTWARE_VERSION_TAG);
    is_requested.then(|| (SOFTWARE_VERSION_TAG, Bytes::from_static(VERSION.as_bytes())))
}

/// Returns the Klamm version in a response, or `None` if the broker did not report one.
pub fn read_software_version(response: &ApiVersionsResponse) -> Option<&str> {
    let (_, version) = response
        .unknown_tagged_fields
        .iter()
        .find(|(tag, _)| *tag == SOFTWARE_VERSION_TAG)?;
    std::str::from_utf8(version).ok()
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_reported_only_on_request() {
        let respond = |request: &ApiVersionsRequest| ApiVersionsResponse {
            unknown_tagged_fields: software_version_field(request).into_iter().collect(),
            ..Default::default()
        };
        let requested = respond(&software_version_request());
        assert_eq!(read_software_version(&requested), Some(VERSION));
        assert_eq!(read_software_version(&respond(&ApiVersionsRequest::default())), None);
    }
}
