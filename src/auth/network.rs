//! The text of an address or a network, as rules, bans and listeners take it.

use std::net::IpAddr;

use ipnet::IpNet;

/// Bits of the prefix `::ffff:` of an IPv4-mapped address (RFC 4291, section 2.5.5.2).
const MAPPED_PREFIX_BITS: u8 = 96;

/// Parses a network such as `10.0.0.0/8`, or one address as the network that holds only that address. Host bits stay
/// as they are written.
///
/// Clients are matched by their canonical addresses, so an IPv4-mapped network becomes the IPv4 one. Its length may
/// count either way: `::ffff:10.0.0.0/104` and `::ffff:10.0.0.0/8` are both `10.0.0.0/8`.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    let written: IpNet = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))?;
    let (address, bits) = (written.addr().to_canonical(), written.prefix_len());
    if address == written.addr() {
        return Some(written);
    }
    IpNet::new(address, bits.checked_sub(MAPPED_PREFIX_BITS).unwrap_or(bits)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_network_of_one() {
        let check = |text, expected: Option<&str>| {
            assert_eq!(parse_network(text).map(|it| it.to_string()).as_deref(), expected, "{text}");
        };
        check("10.1.2.3", Some("10.1.2.3/32"));
        check("10.1.2.3/8", Some("10.1.2.3/8"));
        check("2001:db8::1", Some("2001:db8::1/128"));
        check("::ffff:10.1.2.3", Some("10.1.2.3/32"));
        check("::FFFF:a01:203", Some("10.1.2.3/32"));
        check("::ffff:10.0.0.0/104", Some("10.0.0.0/8"));
        check("::ffff:10.0.0.0/8", Some("10.0.0.0/8"));
        check("::ffff:0:0/96", Some("0.0.0.0/0"));
        check("::ffff:10.0.0.0/64", None);
        check("::1", Some("::1/128"));
        for text in ["", "10.1.2.3/33", "10.1.2.3:1883", "localhost"] {
            check(text, None);
        }
    }
}
