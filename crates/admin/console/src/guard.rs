//! Middleware that applies security checks to every request, and adds the layout and security headers to responses.
//!
//! A browser sends requests on behalf of any site that its user visits. The console therefore accepts changes only from its
//! own pages (CSRF) and forbids embedding and framing. A console without a login accepts only loopback host names, because
//! an attacker could point any other name at 127.0.0.1 (DNS rebinding).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use klamm_http::{has_remote_host, is_cross_site};
use klamm_io::{Io, SocketAddr, time};
use klamm_oauth::CALLBACK_PATH;

use crate::console::{Console, FORM_BYTES_MAX};
use crate::failure::Failure;
use crate::pages::Page;
use crate::render::url;
use crate::single_sign_on::START_PATH;
use crate::submissions::Submission;
use crate::time_zone;
use crate::visitor::Visitor;

/// The HTTP client at the other end of the connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    pub(crate) has_tls: bool,
}

pub(crate) async fn guard(State(console): State<Arc<Console>>, request: Request, next: Next) -> Response {
    let zone = time_zone::of_request(request.headers());
    time_zone::apply_to(zone, respond(&console, request, next)).await
}

async fn respond(console: &Console, request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let target = request.uri().path_and_query().filter(|_| method == Method::GET);
    let target = target.map(ToString::to_string).unwrap_or_default();
    let is_login = ["/login", START_PATH, CALLBACK_PATH].contains(&path.as_str());
    let has_login = console.sessions.requires_login();
    let peer = request.extensions().get::<Peer>();
    let visitor = peer.and_then(|peer| console.sessions.visitor_of(request.headers(), *peer));
    let visitor = visitor.unwrap_or_else(|| Visitor {
        address: peer.map(|peer| peer.address),
        ..Visitor::default()
    });
    let is_change =
        !matches!(method, Method::GET | Method::HEAD) && !["/login", "/logout", "/time-zone"].contains(&path.as_str());
    let is_allowed = !has_login || visitor.user.is_some() || is_login || path.starts_with("/assets/");
    // Health probes are exempt from the checks, because they do not log in and may use a host name that this node does not
    // know.
    let is_probe = path.starts_with("/health/");
    let write_access = visitor.require_write_access();
    let has_public_origin = console.site.is_origin_of(request.headers());
    let response = match rejection_reason(&method, request.headers(), has_login, has_public_origin)
        .filter(|_| !is_probe)
    {
        Some(reason) => Failure::new(StatusCode::FORBIDDEN, reason).into_response(),
        None if path == "/metrics" && visitor.is_limited_by_acls() => {
            let reason = "the metrics name all topics and groups, so users who are limited by ACLs cannot read them\n";
            (StatusCode::FORBIDDEN, reason).into_response()
        }
        None if is_probe || is_allowed && path == "/metrics" => {
            console.monitoring.respond(&method, &path).await.into_response()
        }
        None if path == "/metrics" => {
            let advice = "this console requires a login; point Prometheus at klamm.metrics.listeners\n";
            (StatusCode::UNAUTHORIZED, advice).into_response()
        }
        // Each page also checks the role. This check covers every form, including any that is added later.
        None if is_change && write_access.is_err() => write_access.into_response(),
        None if is_change => Box::pin(submit(console, &visitor, is_allowed, request, next)).await,
        None if is_allowed => run_page(console.cluster.io.clone(), visitor.clone(), request, next).await,
        None => Redirect::to(&url("/login", &[("next", &target)])).into_response(),
    };
    finish(response, console, &visitor, if is_login { "" } else { &target })
}

async fn run_page(io: Io, visitor: Visitor, mut request: Request, next: Next) -> Response {
    request.extensions_mut().insert(visitor.clone());
    with_error_page(with_request_quota(&io, &visitor, next.run(request)).await)
}

/// Applies a form once. Without a session, it offers to send the form again after the login.
async fn submit(console: &Console, visitor: &Visitor, is_allowed: bool, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let bytes_max = if is_allowed {
        FORM_BYTES_MAX
    } else {
        ANONYMOUS_FORM_BYTES_MAX
    };
    let fields = axum::body::to_bytes(body, bytes_max).await;
    let submission = Submission(fields.as_deref().unwrap_or_default());
    match &fields {
        Ok(_) if !is_allowed && submission.token().is_none() => Redirect::to("/login").into_response(),
        Ok(_) if !is_allowed => submission
            .offer_again(StatusCode::FORBIDDEN, SESSION_ENDED)
            .into_response(),
        Err(_) if !is_allowed => Failure::new(StatusCode::FORBIDDEN, SESSION_ENDED).into_response(),
        Err(_) => with_error_page(StatusCode::PAYLOAD_TOO_LARGE.into_response()),
        Ok(fields) => {
            let target = parts.uri.to_string();
            let request = Request::from_parts(parts, Body::from(fields.clone()));
            let change = run_page(console.cluster.io.clone(), visitor.clone(), request, next);
            let change = time_zone::apply_to(time_zone::current(), change);
            console
                .submissions
                .run((visitor.user.as_deref(), &target), submission, change)
                .await
        }
    }
}

/// Charges the processing time of a page to a limited user's `request_percentage`, and delays the response by the throttle time.
async fn with_request_quota(io: &Io, visitor: &Visitor, page: impl Future<Output = Response>) -> Response {
    let Some(client) = &visitor.client else {
        return page.await;
    };
    let mut page = pin!(page);
    let mut spent = Duration::ZERO;
    let response = poll_fn(|context| {
        let started_at = io.clock.monotonic();
        let poll = page.as_mut().poll(context);
        spent += io.clock.monotonic().since(started_at);
        poll
    })
    .await;
    time::sleep(client.charge_time(spent)).await;
    response
}

/// Returns the reason to reject a request, if any.
fn rejection_reason(
    method: &Method,
    headers: &HeaderMap,
    has_login: bool,
    has_public_origin: bool,
) -> Option<&'static str> {
    if !has_login && has_remote_host(headers) {
        return Some(
            "Without a login, the console accepts only localhost and 127.0.0.1 as host names. To use another host name, \
             list its users in klamm.console.users.",
        );
    }
    let is_link = matches!(*method, Method::GET | Method::HEAD)
        && headers
            .get("sec-fetch-dest")
            .is_none_or(|destination| destination == "document");
    (is_cross_site(headers) && !is_link && !has_public_origin)
        .then_some("This request comes from another site. Nothing was changed.")
}

/// Replaces the router's own client error responses with an error page.
fn with_error_page(response: Response) -> Response {
    let status = response.status();
    if !status.is_client_error() || response.extensions().get::<Page>().is_some() {
        return response;
    }
    let reason = match status {
        StatusCode::NOT_FOUND => "There is no such page.",
        StatusCode::PAYLOAD_TOO_LARGE => "The form data is too large. Use klamm console-producer for larger records.",
        _ => "The URL or the form data is invalid. Go back and reload the page.",
    };
    Failure::new(status, reason).into_response()
}

/// Wraps a page in the layout, adds the base path, and sets headers that allow only the console's own script.
fn finish(mut response: Response, console: &Console, visitor: &Visitor, target: &str) -> Response {
    if let Some(page) = response.extensions_mut().remove::<Page>() {
        let html = page.in_layout(console, visitor, target).into_string();
        *response.body_mut() = Body::from(console.site.add_base_path(console.submissions.add_tokens(&html)));
        let headers = response.headers_mut();
        headers.remove(CONTENT_LENGTH);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    }
    if let Some(location) = response.headers_mut().get_mut(LOCATION)
        && location.as_bytes().starts_with(b"/")
        && let Ok(prefixed) =
            HeaderValue::from_bytes(&[console.site.base_path().as_bytes(), location.as_bytes()].concat())
    {
        *location = prefixed;
    }
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

const SESSION_ENDED: &str =
    "Your session has ended, so nothing was changed. Log in in a new tab, and then send the form again.";
const ANONYMOUS_FORM_BYTES_MAX: usize = 128 << 10;
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: Method, lines: &[&'static str], has_login: bool, is_rejected: bool) {
        let mut headers = HeaderMap::new();
        for (name, value) in lines.iter().filter_map(|line| line.split_once(": ")) {
            headers.insert(name, HeaderValue::from_static(value));
        }
        let reason = rejection_reason(&method, &headers, has_login, false);
        assert_eq!(reason.is_some(), is_rejected, "{method} {lines:?}");
    }

    #[test]
    fn cross_site_requests_are_rejected_except_for_links() {
        const HOST: &str = "host: localhost:9080";
        const CROSS: &str = "sec-fetch-site: cross-site";
        check(Method::POST, &[HOST], false, false);
        check(Method::POST, &[HOST, "sec-fetch-site: same-origin"], false, false);
        check(Method::POST, &[HOST, "origin: http://localhost:9080"], false, false);
        check(Method::POST, &[HOST, CROSS, "sec-fetch-dest: document"], true, true);
        check(Method::POST, &[HOST, "sec-fetch-site: same-site"], false, true);
        check(Method::POST, &[HOST, "origin: http://localhost:3000"], false, true);
        check(Method::POST, &[HOST, "origin: null"], true, true);
        check(Method::POST, &["origin: null"], true, true);
        check(Method::GET, &[HOST, CROSS, "sec-fetch-dest: document"], false, false);
        check(Method::GET, &[HOST, CROSS, "sec-fetch-dest: image"], false, true);
        check(Method::GET, &[HOST, CROSS, "sec-fetch-dest: iframe"], false, true);
    }

    #[test]
    fn without_a_login_only_loopback_host_names_are_accepted() {
        for host in ["host: localhost", "host: 127.0.0.1:1", "host: [::1]:9080"] {
            check(Method::GET, &[host], false, false);
        }
        for host in [
            "host: example.com:9080",
            "host: localhost.example.com",
            "host: 127.0.0.1.example.com:1",
        ] {
            check(Method::GET, &[host], false, true);
            check(Method::GET, &[host], true, false);
        }
    }
}
