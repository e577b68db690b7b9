//! Decides which web pages may call the registry, and adds the headers of cross-origin resource sharing (CORS).
//!
//! A listed origin may send every request. `*` lets other sites only read, and without the credentials that a browser has stored.

use hyper::Method;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderMap,
    HeaderValue, ORIGIN, VARY,
};
use hyper::http::request::Parts;
use klamm_http::{has_remote_host, is_cross_site};
use klamm_registry::{ApiError, code};

/// The value of `klamm.schema.registry.access.control.allow.origin`.
pub(crate) struct AllowedOrigins(pub(crate) Vec<String>);

impl AllowedOrigins {
    /// Returns whether this is the preflight request of an allowed page. A browser sends it without credentials.
    pub(crate) fn accepts_preflight(&self, head: &Parts) -> bool {
        head.method == Method::OPTIONS
            && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
            && (self.find_listed(head).is_some() || self.has_wildcard())
    }

    /// Rejects a change that a browser sends for an unlisted site. Browsers mark every request except GET and HEAD with `Origin`. A
    /// page that shares the registry's origin through a proxy is accepted, unless that could be the result of DNS rebinding.
    pub(crate) fn check(&self, head: &Parts, is_authenticated: bool) -> Result<(), ApiError> {
        let headers = &head.headers;
        let may_be_rebound = || !is_authenticated && headers.contains_key(ORIGIN) && has_remote_host(headers);
        if !head.method.is_safe() && self.find_listed(head).is_none() && (is_cross_site(headers) || may_be_rebound()) {
            let message = "The request comes from a web page of another site. To allow it, add its origin to \
                           klamm.schema.registry.access.control.allow.origin";
            return Err(ApiError::new(code::FORBIDDEN, message));
        }
        Ok(())
    }

    /// Rejects a host name that is neither local nor that of a listed origin. After DNS rebinding, a page's GET request has no `Origin`.
    pub(crate) fn check_host(&self, head: &Parts) -> Result<(), ApiError> {
        let host = head.headers.get(HOST).map_or(&[][..], HeaderValue::as_bytes);
        let mut listed = self.0.iter().filter_map(|origin| origin.split_once("://"));
        if has_remote_host(&head.headers) && !listed.any(|(_, listed)| listed.as_bytes().eq_ignore_ascii_case(host)) {
            let message = "Without authentication, a schema registry on the loopback interface accepts only localhost and 127.0.0.1 as \
                           host names. To use another name, add the registry's URL to \
                           klamm.schema.registry.access.control.allow.origin";
            return Err(ApiError::new(code::FORBIDDEN, message));
        }
        Ok(())
    }

    pub(crate) fn add_headers(&self, head: &Parts, response: &mut HeaderMap) {
        if self.0.is_empty() {
            return;
        }
        response.insert(VARY, HeaderValue::from_static("Origin"));
        if let Some(origin) = self.find_listed(head) {
            response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            response.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        } else if self.has_wildcard() {
            response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        }
        if self.accepts_preflight(head) {
            response.insert(
                ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static("GET, HEAD, POST, PUT, DELETE"),
            );
            if let Some(names) = head.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
                response.insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
            }
        }
    }

    fn find_listed<'a>(&self, head: &'a Parts) -> Option<&'a HeaderValue> {
        let origin = head.headers.get(ORIGIN)?;
        let is_listed = self
            .0
            .iter()
            .any(|listed| listed.as_bytes().eq_ignore_ascii_case(origin.as_bytes()));
        is_listed.then_some(origin)
    }

    fn has_wildcard(&self) -> bool {
        self.0.iter().any(|listed| listed == "*")
    }
}
