//! The text of an address or a network, as rules, bans and listeners take it.

use std::net::IpAddr;

use ipnet::IpNet;

/// Parses a network such as `10.0.0.0/8`, or one address as the network that holds only that address. Host bits and
/// the prefix `::ffff:` stay as they are written.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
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
        check("::ffff:10.1.2.3", Some("::ffff:10.1.2.3/128"));
        for text in ["", "10.1.2.3/33", "10.1.2.3:1883", "localhost"] {
            check(text, None);
        }
    }
}
