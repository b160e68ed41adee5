//! A host and a port, parsed so that two spellings of one address are equal.
//!
//! Equality ignores the scheme, a trailing slash, the case and the trailing dot of a name, leading zeros of the port,
//! and the notation of an IP address. `localhost` equals `127.0.0.1`. No other name is resolved.

use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};

/// The address in a URL. It keeps its spelling, which is what resolvers and certificates get.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    text: String,
    host: HostName,
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostName {
    Ip(IpAddr),
    Name(String),
}

impl Address {
    /// Parses a URL, with or without a scheme. Stored URLs were never validated, so any text is accepted: what is
    /// malformed counts as a name without a port.
    pub(crate) fn of(url: &str) -> Address {
        let text = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
        let split = text.rsplit_once(':').and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
        let (host, port) = split.unwrap_or((text, None));
        Address { text: text.into(), host: HostName::of(host), port }
    }

    /// The host and port as they were written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether it has both a host and a port.
    pub(crate) fn is_complete(&self) -> bool {
        self.port.is_some() && self.host != HostName::Name(String::new())
    }
}

#[cfg(feature = "server")]
impl Address {
    /// Whether it is a wildcard such as `0.0.0.0`, which only a listener can use.
    pub(crate) fn is_wildcard(&self) -> bool {
        matches!(self.host, HostName::Ip(ip) if ip.is_unspecified())
    }

    pub(crate) fn has_same_host(&self, other: &Address) -> bool {
        self.host == other.host
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Address) -> bool {
        self.host == other.host && self.port == other.port
    }
}

impl Eq for Address {}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl HostName {
    fn of(host: &str) -> HostName {
        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&name);
        let ip = if bare == "localhost" { Some(Ipv4Addr::LOCALHOST) } else { ipv4(bare) };
        match ip.map(IpAddr::V4).or_else(|| bare.parse().ok()) {
            // An IPv4-mapped IPv6 address equals the IPv4 address in it.
            Some(ip) => HostName::Ip(ip.to_canonical()),
            None => HostName::Name(name),
        }
    }
}

/// Reads an IPv4 address as the system's resolver does (`inet_aton`): up to four decimal, octal or hexadecimal
/// numbers, of which the last fills the remaining bytes.
fn ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut parts = text.split('.').peekable();
    let mut bits = 0_u64;
    let mut free_bits = 32_u32;
    while let Some(part) = parts.next() {
        let number = match part.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16),
            None => u64::from_str_radix(part, if part.starts_with('0') { 8 } else { 10 }),
        };
        let width = if parts.peek().is_some() { 8 } else { free_bits };
        // A fifth number has no bits left, and each number must fit into its own.
        let number = number.ok().filter(|number| width > 0 && number >> width == 0)?;
        bits = bits << width | number;
        free_bits = free_bits.checked_sub(width)?;
    }
    u32::try_from(bits).ok().map(Ipv4Addr::from_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_address_are_equal_and_no_others() {
        let groups: [&[&str]; 9] = [
            &["node-a:2380", "http://Node-A:2380/", "https://NODE-A.:02380"],
            &["node-a:2381"],
            &["node-a", "http://node-a/"],
            &[
                "127.0.0.1:1",
                "LocalHost:1",
                "127.1:1",
                "127.000.000.001:1",
                "0x7f000001:1",
                "[::ffff:7f00:1]:1",
            ],
            &["[::1]:1", "http://[0:0:0:0:0:0:0:0001]:1"],
            &["[2001:db8::a]:1", "[2001:0DB8:0::A]:1"],
            &["10.0.0.8:1", "10.0.0.010:1"],
            &["10.0.0.8.0:1"],
            &["10.0.0.264:1"],
        ];
        let all = || groups.iter().enumerate().flat_map(|(at, urls)| urls.iter().map(move |url| (at, *url)));
        for ((group, url), (other_group, other)) in all().flat_map(|one| all().map(move |other| (one, other)))
        {
            assert_eq!(Address::of(url) == Address::of(other), group == other_group, "{url} and {other}");
        }
        assert_eq!(Address::of("https://Node-A.:2380/").as_str(), "Node-A.:2380");
    }
}
