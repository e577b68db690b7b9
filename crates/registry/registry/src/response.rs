//! HTTP responses and their media types.

use crate::error::{ApiError, ApiResult, code};
use crate::record::encode_json;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub content_type: &'static str,
    pub body: Vec<u8>,
}

impl Response {
    pub(crate) fn error(error: &ApiError, content_type: &'static str) -> Self {
        Self {
            status: error.status(),
            content_type,
            body: encode_json(error),
        }
    }
}

impl From<ApiError> for Response {
    fn from(error: ApiError) -> Self {
        Self::error(&error, MEDIA_TYPES[0])
    }
}

/// Selects the media type of the response from an `Accept` header.
pub(crate) fn negotiate(accept: Option<&str>) -> ApiResult<&'static str> {
    let accept = accept.filter(|accept| !accept.trim().is_empty()).unwrap_or("*/*");
    let rated = MEDIA_TYPES.into_iter().rev().filter_map(|media_type| {
        // The most specific range determines the quality of a type.
        let (is_exact, quality) = accept.split(',').filter_map(|range| rate(range, media_type)).max()?;
        (quality > 0).then_some(((quality, is_exact), media_type))
    });
    let best = rated
        .max_by_key(|(rating, _)| *rating)
        .map(|(_, media_type)| media_type);
    best.ok_or_else(|| ApiError::new(code::NOT_ACCEPTABLE, "HTTP 406 Not Acceptable"))
}

pub(crate) fn check_content_type(content_type: Option<&str>) -> ApiResult<()> {
    let name = content_type
        .and_then(|header| header.split(';').next())
        .unwrap_or_default()
        .trim();
    let mut supported = MEDIA_TYPES.into_iter().chain(["application/octet-stream", ""]);
    if supported.any(|media_type| media_type.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    Err(ApiError::new(
        code::UNSUPPORTED_MEDIA_TYPE,
        "HTTP 415 Unsupported Media Type",
    ))
}

/// Returns whether a matching range is exact, and its quality in thousandths. Java sends the malformed range `*; q=.2`.
fn rate(range: &str, media_type: &str) -> Option<(bool, u16)> {
    let mut parts = range.split(';').map(str::trim);
    let name = parts.next()?;
    let is_exact = name.eq_ignore_ascii_case(media_type);
    let quality = parts
        .find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok())
        .unwrap_or(1.0);
    (is_exact || matches!(name, "*" | "*/*" | "application/*")).then_some((is_exact, (quality * 1000.0) as u16))
}

/// The media types of responses, in order of preference.
const MEDIA_TYPES: [&str; 3] = [
    "application/vnd.schemaregistry.v1+json",
    "application/vnd.schemaregistry+json",
    "application/json",
];
