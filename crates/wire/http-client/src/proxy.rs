//! Selects the HTTP proxy from Java's system properties, and opens tunnels through it.

use std::fmt;

use bytes::BytesMut;
use klamm_io::{Part, ProcessEnvironment, Stream};

use crate::USER_AGENT_VALUE;

/// The address of an HTTP proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Proxy {
    pub host: String,
    pub port: u16,
}

impl Proxy {
    /// Returns the proxy that a JVM would use for `host`, as written in a URL, or `None` for a direct connection.
    pub fn select(environment: &ProcessEnvironment, has_tls: bool, host: &str) -> Option<Self> {
        let property = |name: String| environment.system_property(&name).filter(|value| !value.is_empty());
        let (scheme_prefix, default_port) = if has_tls {
            ("https.proxy", 443)
        } else {
            ("http.proxy", 80)
        };
        let prefixes = [scheme_prefix, "proxy"];
        let (prefix, proxy_host) =
            (prefixes.into_iter()).find_map(|prefix| Some((prefix, property(format!("{prefix}Host"))?)))?;
        if is_excluded(environment.system_property("http.nonProxyHosts"), host) {
            return None;
        }
        let port = |prefix: &str| {
            property(format!("{prefix}Port"))?
                .parse()
                .ok()
                .filter(|port| *port != 0)
        };
        Some(Self {
            host: proxy_host.to_owned(),
            port: [prefix]
                .into_iter()
                .chain(prefixes)
                .find_map(port)
                .unwrap_or(default_port),
        })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Unlike a URL, a system property may have an IPv6 address without brackets.
        let Self { host, port } = self;
        if host.contains(':') && !host.starts_with('[') {
            write!(f, "[{host}]:{port}")
        } else {
            write!(f, "{host}:{port}")
        }
    }
}

/// Returns whether connections to `host` bypass the proxy. Loopback addresses bypass the proxy unless `http.nonProxyHosts`
/// is set to an empty string.
fn is_excluded(non_proxy_hosts: Option<&str>, host: &str) -> bool {
    if non_proxy_hosts == Some("") {
        return false;
    }
    let host = host.to_lowercase();
    let patterns = format!(
        "{}|{LOOPBACK_HOSTS}",
        non_proxy_hosts.unwrap_or_default().to_lowercase()
    );
    patterns
        .split('|')
        .any(|pattern| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(rest), Some(_)) => host.contains(rest.strip_suffix('*').unwrap_or(rest)),
            (Some(suffix), None) => host.ends_with(suffix),
            (None, Some(prefix)) => host.starts_with(prefix),
            (None, None) => host == pattern,
        })
}

/// Requests a tunnel to `authority` (`host:port`) on a connection to a proxy (RFC 9110, section 9.3.6).
pub(crate) async fn open_tunnel(stream: &mut Stream, authority: &str) -> Result<(), String> {
    let request =
        format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: {USER_AGENT_VALUE}\r\n\r\n");
    let sent = stream.send(&[Part::Bytes(request.as_bytes())]).await;
    sent.map_err(|error| error.to_string())?;
    // A TLS server sends nothing before it receives the ClientHello, so these reads cannot consume any bytes beyond the
    // proxy's response.
    let mut response = BytesMut::with_capacity(1024);
    while !response
        .windows(3)
        .any(|end| end == b"\n\r\n" || end.ends_with(b"\n\n"))
    {
        let count = stream
            .read_buf(&mut response)
            .await
            .map_err(|error| error.to_string())?;
        if count == 0 || response.len() > RESPONSE_BYTES_MAX {
            return Err("the response to CONNECT is incomplete or too large".to_owned());
        }
    }
    let response = String::from_utf8_lossy(&response);
    let status = response
        .strip_prefix("HTTP/1.")
        .and_then(|rest| rest.split_ascii_whitespace().nth(1));
    match status.and_then(|status| status.parse::<u16>().ok()) {
        Some(200..=299) => Ok(()),
        Some(status) => Err(format!("CONNECT failed with status {status}")),
        None => Err("the response to CONNECT is not HTTP".to_owned()),
    }
}

const LOOPBACK_HOSTS: &str = "localhost|127.*|[::1]|0.0.0.0|[::0]";
const RESPONSE_BYTES_MAX: usize = 16 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_is_printed_in_brackets() {
        for (host, expected) in [("::1", "[::1]:80"), ("[::1]", "[::1]:80"), ("p", "p:80")] {
            let host = host.to_owned();
            assert_eq!(Proxy { host, port: 80 }.to_string(), expected);
        }
    }

    #[test]
    fn the_proxy_is_selected_as_in_a_jvm() {
        let check = |options: &str, has_tls: bool, host: &str, expected: Option<&str>| {
            let proxy = Proxy::select(&ProcessEnvironment::new([("KAFKA_OPTS", options)]), has_tls, host);
            let address = proxy.map(|proxy| format!("{}:{}", proxy.host, proxy.port));
            assert_eq!(address.as_deref(), expected, "{options} {host}");
        };
        check("-Dhttps.proxyHost=p -Dhttps.proxyPort=3128", true, "id", Some("p:3128"));
        check("-Dhttps.proxyHost=p", true, "id", Some("p:443"));
        check("-Dhttps.proxyHost=p", false, "id", None);
        check("-Dhttp.proxyHost=p", true, "id", None);
        check("-Dhttp.proxyHost=p", false, "id", Some("p:80"));
        check("-DproxyHost=p -Dhttp.proxyPort=1", false, "id", Some("p:1"));
        check("-Dhttp.proxyHost=p", false, "127.0.0.1", None);
        check(
            "-Dhttp.proxyHost=p -Dhttp.nonProxyHosts=",
            false,
            "localhost",
            Some("p:80"),
        );
        let excluding = "-Dhttps.proxyHost=p -Dhttp.nonProxyHosts=*.Corp|10.*|*mid*|exact";
        for host in ["ID.corp", "10.1.1.1", "amidst", "exact", "[::1]"] {
            check(excluding, true, host, None);
        }
        for host in ["corp", "110.1.1.1", "exactly"] {
            check(excluding, true, host, Some("p:443"));
        }
    }
}
