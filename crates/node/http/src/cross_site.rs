//! Recognizes requests that a browser sends on behalf of another site.

use hyper::HeaderMap;
use klamm_config::is_loopback;

/// Returns whether a page of another origin caused the request (CSRF).
pub fn is_cross_site(headers: &HeaderMap) -> bool {
    match (header(headers, "sec-fetch-site"), header(headers, "origin")) {
        // Count `same-site` too, because it includes other programs that listen on other ports of this host.
        (Some(site), _) => !["same-origin", "none"].contains(&site),
        (None, Some(origin)) => origin
            .split_once("://")
            .is_none_or(|(_, host)| Some(host) != header(headers, "host")),
        // A request without a `Sec-Fetch-Site` or `Origin` header is treated as coming from a non-browser client.
        (None, None) => false,
    }
}

/// Returns whether the `Host` header has a name other than a loopback name. The owner of such a name can point it at this
/// node, and a browser then treats the node as part of that site (DNS rebinding).
pub fn has_remote_host(headers: &HeaderMap) -> bool {
    let name = header(headers, "host").map(without_port);
    name.is_some_and(|name| !is_loopback(name) && !CONTAINER_HOST_NAMES.contains(&name))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

/// The names by which Docker Desktop and Podman let a container reach its host's loopback interface. No site can register them.
const CONTAINER_HOST_NAMES: [&str; 2] = ["host.docker.internal", "host.containers.internal"];
