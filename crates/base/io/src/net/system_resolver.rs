//! Resolves host names with `getaddrinfo`.
//!
//! Unlike the standard library, this module distinguishes a name that does not exist (`ErrorKind::NotFound`) from a name
//! server that fails.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use dns_lookup::{AddrInfoHints, LookupErrorKind, getaddrinfo};

pub(super) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    tokio::task::spawn_blocking(move || resolve_blocking(&host, port)).await?
}

fn resolve_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints {
        socktype: libc::SOCK_STREAM,
        ..AddrInfoHints::default()
    };
    let entries = getaddrinfo(Some(host), None, Some(hints)).map_err(|error| match error.kind() {
        LookupErrorKind::NoName | LookupErrorKind::NoData => io::Error::new(ErrorKind::NotFound, error),
        _ => io::Error::from(error),
    })?;
    let mut addresses = Vec::new();
    for entry in entries {
        let mut address = entry?.sockaddr;
        address.set_port(port);
        addresses.push(address);
    }
    Ok(addresses)
}
