//! Opens connections to an HTTP server.

use std::{fmt, io};

use hyper::Uri;
use klamm_io::{ConnectOptions, Io, Stream};
use klamm_tls::ClientTls;

use crate::proxy::{Proxy, open_tunnel};

/// A server and the proxy that leads to it. It is displayed as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    has_tls: bool,
    /// The host as written in a URL, with brackets around an IPv6 address.
    host: String,
    port: u16,
    proxy: Option<Proxy>,
}

impl Origin {
    /// Returns the origin of a URL. `select_proxy` receives whether the URL requires TLS, and its host.
    pub fn new(uri: &Uri, select_proxy: impl FnOnce(bool, &str) -> Option<Proxy>) -> Self {
        let has_tls = uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default();
        Self {
            has_tls,
            host: host.to_owned(),
            port: uri.port_u16().unwrap_or(if has_tls { 443 } else { 80 }),
            proxy: select_proxy(has_tls, host),
        }
    }

    pub fn has_tls(&self) -> bool {
        self.has_tls
    }

    /// Returns whether requests must contain the absolute URL, because they go to a proxy without a tunnel.
    pub fn needs_absolute_url(&self) -> bool {
        self.proxy.is_some() && !self.has_tls
    }

    /// Connects to the server or its proxy. If the origin has TLS, the caller must continue with [`Self::start_tls`].
    pub async fn connect(&self, io: &Io, options: &ConnectOptions) -> Result<Stream, String> {
        let (host, port) = match &self.proxy {
            Some(proxy) => (&proxy.host, proxy.port),
            None => (&self.host, self.port),
        };
        let failed = |reason: String| match &self.proxy {
            Some(proxy) => format!("proxy {proxy}: {reason}"),
            None => reason,
        };
        let addresses = io.net.resolve(host, port).await;
        let addresses = addresses.map_err(|error| failed(error.to_string()))?;
        let connected = io.net.connect_any(&addresses, options).await;
        let mut stream = connected.map_err(|error| failed(error.to_string()))?;
        if self.has_tls && self.proxy.is_some() {
            open_tunnel(&mut stream, &self.to_string()).await.map_err(failed)?;
        }
        Ok(stream)
    }

    /// Performs the TLS handshake with the server.
    pub fn start_tls(&self, stream: Stream, tls: ClientTls) -> impl Future<Output = io::Result<Stream>> {
        let server_name = self.host.trim_matches(['[', ']']);
        Box::pin(stream.connect_tls(tls.config(), server_name))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}
