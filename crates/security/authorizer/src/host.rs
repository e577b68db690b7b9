//! The hosts of ACLs: single addresses, and address ranges in CIDR notation (KIP-1276).
//!
//! Ranges are parsed as Kafka parses them, including unusual forms such as leading zeros, because a DENY ACL that Kafka
//! has stored must match the same clients here.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A range of addresses of one IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    address: IpAddr,
    prefix_length: u32,
}

/// The reason why an address range is malformed. The error messages match Kafka's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRange {
    #[error("Could not parse [{0}]")]
    Syntax(String),
    #[error("Value [{value}] not in range [0,{max}]")]
    Ipv4Number { value: u32, max: u32 },
    #[error("Could not parse [{0}] - invalid prefix length")]
    Ipv6PrefixSyntax(String),
    #[error("Could not parse [{0}] - prefix length must be between 0 and 128")]
    Ipv6PrefixLength(String),
    #[error("Could not parse [{0}] - not an IPv6 address")]
    Ipv4Mapped(String),
}

impl AddressRange {
    /// Parses `address/prefix-length`. The bits of the address after the prefix are ignored.
    pub fn parse(text: &str) -> Result<Self, InvalidRange> {
        let parts = text.split_once('/');
        let (address, prefix) = parts.ok_or_else(|| InvalidRange::Syntax(text.to_owned()))?;
        if text.contains(':') {
            Self::parse_ipv6(text, address, prefix)
        } else {
            Self::parse_ipv4(text, address, prefix)
        }
    }

    /// Returns the addresses that an ACL's host stands for. Returns `None` if comparing the host with the text of a client's
    /// address suffices, as for the wildcard, a host name or the result of [`java_host_address`].
    pub(crate) fn of_host(host: &str) -> Option<Self> {
        if host.contains('/') {
            return Self::parse(host).ok();
        }
        let address = parse_literal(host).filter(|address| java_host_address(*address) != host)?;
        let prefix_length = if address.is_ipv4() {
            Ipv4Addr::BITS
        } else {
            Ipv6Addr::BITS
        };
        Some(Self { address, prefix_length })
    }

    fn parse_ipv4(text: &str, address: &str, prefix: &str) -> Result<Self, InvalidRange> {
        let (Some(octets), Some(prefix_length)) = (dotted_quad(address), decimal(prefix, 2)) else {
            return Err(InvalidRange::Syntax(text.to_owned()));
        };
        let limits = octets.into_iter().map(|octet| (octet, 255));
        if let Some((value, max)) = limits.chain([(prefix_length, 32)]).find(|(value, max)| value > max) {
            return Err(InvalidRange::Ipv4Number { value, max });
        }
        Ok(Self {
            address: Ipv4Addr::from(octets.map(|octet| octet as u8)).into(),
            prefix_length,
        })
    }

    fn parse_ipv6(text: &str, address: &str, prefix: &str) -> Result<Self, InvalidRange> {
        let length: i32 = prefix
            .parse()
            .map_err(|_| InvalidRange::Ipv6PrefixSyntax(text.to_owned()))?;
        if !(0..=128).contains(&length) {
            return Err(InvalidRange::Ipv6PrefixLength(text.to_owned()));
        }
        let ip = java_ipv6(address).ok_or_else(|| InvalidRange::Syntax(address.to_owned()))?;
        if ip.to_ipv4_mapped().is_some() {
            return Err(InvalidRange::Ipv4Mapped(address.to_owned()));
        }
        Ok(Self {
            address: ip.into(),
            prefix_length: length.unsigned_abs(),
        })
    }

    /// Returns whether the range contains `ip`. An IPv4-mapped IPv6 address is treated as an IPv4 address, so it never
    /// matches an IPv6 range.
    pub fn contains(&self, ip: IpAddr) -> bool {
        let common_bits = match (self.address, ip.to_canonical()) {
            // In Kafka, no range contains `0.0.0.0`.
            (IpAddr::V4(base), IpAddr::V4(ip)) if !ip.is_unspecified() => {
                (base.to_bits() ^ ip.to_bits()).leading_zeros()
            }
            (IpAddr::V6(base), IpAddr::V6(ip)) => (base.to_bits() ^ ip.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= self.prefix_length
    }
}

/// Formats an address as Java's `InetAddress.getHostAddress` does. Before version 4.4.1, Kafka matches an ACL for a
/// single address only in this form: `0:0:0:0:0:0:0:1` matches the IPv6 loopback address, and `::1` does not.
pub fn java_host_address(ip: IpAddr) -> String {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.segments().map(|group| format!("{group:x}")).join(":"),
    }
}

/// Parses a single address as Kafka 4.4.1 does: leading zeros are decimal, an IPv6 zone is ignored, and an IPv4-mapped address
/// is an IPv4 address.
fn parse_literal(host: &str) -> Option<IpAddr> {
    if !host.contains(':') {
        let octets = host
            .split('.')
            .map(|part| u8::try_from(decimal(part, usize::MAX)?).ok());
        return <[u8; 4]>::try_from(octets.collect::<Option<Vec<u8>>>()?)
            .ok()
            .map(IpAddr::from);
    }
    let zone = host.split_once('%').map_or("", |(_, zone)| zone);
    let is_valid_zone = zone
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
    let address = java_ipv6(host).filter(|_| is_valid_zone && !host.starts_with('['))?;
    Some(address.to_canonical())
}

/// Parses an IPv6 address as Java does, which allows brackets, a zone and surplus leading zeros.
fn java_ipv6(text: &str) -> Option<Ipv6Addr> {
    let in_brackets = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let text = in_brackets.unwrap_or(text);
    let address = match text.split_once('%') {
        Some((_, "")) => return None,
        Some((address, _zone)) => address,
        None => text,
    };
    let groups = address.split(':').map(|group| match dotted_quad(group) {
        Some(octets) => octets.map(|octet| octet.to_string()).join("."),
        None if group.starts_with('0') => match group.trim_start_matches('0') {
            "" => "0".to_owned(),
            digits => digits.to_owned(),
        },
        None => group.to_owned(),
    });
    groups.collect::<Vec<_>>().join(":").parse().ok()
}

fn dotted_quad(text: &str) -> Option<[u32; 4]> {
    let numbers: Option<Vec<u32>> = text.split('.').map(|part| decimal(part, 3)).collect();
    numbers?.try_into().ok()
}

fn decimal(text: &str, digits_max: usize) -> Option<u32> {
    let is_number = text.len() <= digits_max && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_number)
}
