//! The PROXY protocol, versions 1 and 2: a load balancer sends the client's address ahead of the first
//! packet. <https://www.haproxy.org/download/2.8/doc/proxy-protocol.txt>

use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use proxy_header::{Error, ParseConfig, ProxyHeader};

use super::{Layer, Security, Source, Violation, discard, take_held};
use crate::settings::ProxyRequirement;

/// Longest accepted header: the addresses, plus more TLV data than any load balancer sends.
const HEADER_BYTES_MAX: usize = 4 << 10;
/// Longest version 1 header, by the specification.
const LINE_BYTES_MAX: usize = 107;
/// Length of a version 2 header up to and including its length field.
const FIXED_BYTES: usize = 16;
const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Takes the header off the beginning of a connection.
pub(super) struct Proxy {
    /// Whether the Common Name that the balancer has verified is the client's user name.
    trusts_name: bool,
    requirement: Option<ProxyRequirement>,
    is_through: bool,
    /// The incomplete header, and later the bytes that came behind it.
    held: Vec<u8>,
    /// Kept until the CONNECT.
    introduction: Option<Box<Introduction>>,
}

/// The bytes are not a PROXY header, or the header is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NoHeader;

/// A header at the beginning of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Introduction {
    /// The client behind the load balancer; `None` for the balancer's own connections, such as health checks.
    client: Option<SocketAddr>,
    /// Bytes of the header.
    len: usize,
    /// The facts in the TLVs of version 2.
    security: Security,
    /// The client has reached the balancer over TLS.
    has_tls: bool,
    /// The balancer has verified a certificate of the client.
    is_certified: bool,
}

impl Proxy {
    pub(super) fn new(trusts_name: bool) -> Self {
        Self { trusts_name, requirement: None, is_through: false, held: Vec::new(), introduction: None }
    }

    /// Refuses the CONNECT of a client whose header reports less. A health check sends none, and so causes no log line.
    pub(super) fn requiring(self, requirement: Option<ProxyRequirement>) -> Self {
        Self { requirement, ..self }
    }
}

impl Layer for Proxy {
    const IS_TRANSPARENT: bool = true;

    fn read(&mut self, source: Source<'_>, into: &mut [u8], _out: &mut Vec<u8>) -> io::Result<Option<usize>> {
        if !self.is_through {
            let read = source(into)?;
            if read == 0 {
                return Ok(Some(0));
            }
            self.held.extend_from_slice(&into[..read]);
            let parsed = parse(&self.held).map_err(|NoHeader| Violation::new("proxy_header", ""))?;
            let Some(introduction) = parsed else { return Ok(None) };
            discard(&mut self.held, introduction.len);
            (self.is_through, self.introduction) = (true, Some(Box::new(introduction)));
            return Ok(Some(take_held(&mut self.held, into)).filter(|len| 0 < *len));
        }
        if self.held.is_empty() { source(into).map(Some) } else { Ok(Some(take_held(&mut self.held, into))) }
    }

    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        out.extend_from_slice(bytes);
        Ok(())
    }

    fn is_readable(&self) -> bool {
        self.is_through && !self.held.is_empty()
    }

    fn held_bytes(&self) -> usize {
        self.held.len()
    }

    fn client_address(&self) -> Option<SocketAddr> {
        self.introduction.as_ref()?.client
    }

    fn describe(&mut self, security: &mut Security) -> Result<(), Violation> {
        let Some(introduction) = self.introduction.take() else { return Ok(()) };
        let lack = self.requirement.and_then(|requirement| match requirement {
            ProxyRequirement::Tls => (!introduction.has_tls).then_some("no TLS"),
            ProxyRequirement::Certificate => {
                (!introduction.is_certified).then_some("no verified certificate")
            }
        });
        if let Some(lack) = lack {
            return Err(Violation::new("proxy_require", format!("the load balancer reports {lack}")));
        }
        *security = introduction.security;
        if self.trusts_name && introduction.is_certified {
            let name = security.common_name.clone().ok_or_else(|| Violation::new("certificate_name", ""))?;
            security.user_name = Some(name);
        }
        Ok(())
    }
}

/// Reads the header that `bytes` start with; `None` when it is not complete.
fn parse(bytes: &[u8]) -> Result<Option<Introduction>, NoHeader> {
    let is_second_version = bytes.starts_with(SIGNATURE);
    if let (true, Some(fixed)) = (is_second_version, bytes.first_chunk::<FIXED_BYTES>()) {
        let announced = usize::from(u16::from_be_bytes([fixed[FIXED_BYTES - 2], fixed[FIXED_BYTES - 1]]));
        if HEADER_BYTES_MAX < FIXED_BYTES + announced {
            return Err(NoHeader);
        }
    }
    // Reject an invalid prefix now, without waiting for more bytes.
    let may_begin_with = |start: &[u8]| bytes.starts_with(start) || start.starts_with(bytes);
    if !may_begin_with(SIGNATURE) && !may_begin_with(b"PROXY ") {
        return Err(NoHeader);
    }
    // The library accepts a longer line if all of it has arrived.
    let len_max = if is_second_version { HEADER_BYTES_MAX } else { LINE_BYTES_MAX };
    let (header, len) = match ProxyHeader::parse(&bytes[..bytes.len().min(len_max)], ParseConfig::default()) {
        Ok(parsed) => parsed,
        Err(Error::BufferTooShort) if bytes.len() < len_max => return Ok(None),
        Err(_) => return Err(NoHeader),
    };
    let client = header.proxied_address().map(|it| it.source);
    // The TLVs of the balancer's own connections describe no client.
    let ssl = header.ssl().filter(|ssl| client.is_some() && ssl.client_ssl());
    // A balancer may let a client in whose certificate failed verification.
    let certified =
        ssl.as_ref().filter(|it| (it.client_cert_conn() || it.client_cert_sess()) && it.verify() == 0);
    let text = |text: Option<&str>| text.filter(|text| !text.is_empty()).map(str::to_owned);
    let security = Security {
        tls_version: text(ssl.as_ref().and_then(|ssl| ssl.version())),
        authority: text(header.authority()),
        common_name: text(certified.and_then(|ssl| ssl.cn())),
        subject: None,
        user_name: None,
    };
    Ok(Some(Introduction {
        client,
        len,
        security,
        has_tls: ssl.is_some(),
        is_certified: certified.is_some(),
    }))
}

/// Whether `address` is in one of the networks. An IPv4-mapped IPv6 address counts as IPv4.
pub(crate) fn is_in(networks: &[IpNet], address: IpAddr) -> bool {
    let address = address.to_canonical();
    networks.iter().any(|network| network.contains(&address))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proxy_header::{ProxiedAddress, SslInfo, Tlv};

    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn header_of(client: &str, node: &str, is_second_version: bool) -> Vec<u8> {
        let header = ProxyHeader::with_address(ProxiedAddress::stream(address(client), address(node)));
        let mut bytes = Vec::new();
        let encoded =
            if is_second_version { header.encode_v2(&mut bytes) } else { header.encode_v1(&mut bytes) };
        encoded.expect("it fits");
        bytes
    }

    #[test]
    fn proxy_header_v1_and_v2_carry_the_client_address() {
        for is_second_version in [false, true] {
            for (client, node) in
                [("203.0.113.7:51000", "10.0.0.1:1883"), ("[2001:db8::7]:51000", "[2001:db8::1]:1883")]
            {
                let mut bytes = header_of(client, node, is_second_version);
                let len = bytes.len();
                bytes.extend_from_slice(&[0x10, 12]);
                let wanted = Introduction { client: Some(address(client)), len, ..Introduction::default() };
                assert_eq!(parse(&bytes), Ok(Some(wanted)), "{client}, {is_second_version}");
            }
        }
    }

    #[test]
    fn partial_proxy_header_waits_for_more_bytes() {
        for is_second_version in [false, true] {
            let bytes = header_of("203.0.113.7:51000", "10.0.0.1:1883", is_second_version);
            for len in 0..bytes.len() {
                assert_eq!(parse(&bytes[..len]), Ok(None), "{len}, {is_second_version}");
            }
        }
    }

    #[test]
    fn proxy_header_local_or_unknown_has_no_client_address() {
        let local = *b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";
        assert_eq!(parse(&local), Ok(Some(Introduction { len: 16, ..Introduction::default() })));
        let unknown = b"PROXY UNKNOWN\r\n";
        assert_eq!(parse(unknown), Ok(Some(Introduction { len: unknown.len(), ..Introduction::default() })));
    }

    #[test]
    fn invalid_proxy_header_is_refused_at_once() {
        let long = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let announces_much = *b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff";
        let wrong_version = *b"\r\n\r\n\0\r\nQUIT\n\x31\x11\x00\x0c";
        let cases: [&[u8]; 9] = [
            &[0x10],
            &[0x10, 12, 0, 4],
            b"GET / HTTP/1.1",
            b"PROXX",
            b"\r\n\r\nA",
            b"PROXY TCP4 1.2.3.4 5.6.7.8 1 99999\r\n",
            &long,
            &announces_much,
            &wrong_version,
        ];
        for case in cases {
            let padded = [case, &[0; 12]].concat();
            let found = if wrong_version == *case { parse(&padded) } else { parse(case) };
            assert_eq!(found, Err(NoHeader), "{}", case.escape_ascii());
        }
    }

    #[test]
    fn proxy_header_v1_has_at_most_107_bytes_however_it_arrives() {
        for (len, is_accepted) in [(107, true), (108, false)] {
            let line = format!("{:<1$}\r\n", "PROXY UNKNOWN", len - 2);
            assert_eq!(parse(line.as_bytes()).is_ok_and(|header| header.is_some()), is_accepted);
            assert_eq!((0..len).all(|arrived| parse(&line.as_bytes()[..arrived]) == Ok(None)), is_accepted);
        }
    }

    #[test]
    fn network_match_accepts_ipv4_mapped_addresses() {
        let networks = ["10.0.0.0/8", "2001:db8::/32"].map(|text| text.parse().expect("a network"));
        let check = |text: &str, wanted| {
            let address = text.parse().expect("an address");
            assert_eq!(is_in(&networks, address), wanted, "{text}");
        };
        check("10.1.2.3", true);
        check("::ffff:10.1.2.3", true);
        check("11.0.0.1", false);
        check("2001:db8::5", true);
        check("::1", false);
    }

    proptest! {
        /// The Common Name proves a user name only if the balancer has verified the certificate and the listener
        /// trusts it, however the header is split and whatever other TLVs it has.
        #[test]
        fn proxy_tlvs_give_a_user_name_only_for_a_verified_certificate(
            [is_tls, in_connection, in_session, trusts_name] in any::<[bool; 4]>(),
            verify in 0..2_u32,
            other in proptest::collection::vec(any::<u8>(), 0..40),
            piece in 1..200_usize,
        ) {
            let mut ssl = SslInfo::new(is_tls, in_connection, in_session, verify);
            ssl.append_tlv(Tlv::SslVersion("TLSv1.3".into()));
            ssl.append_tlv(Tlv::SslCn("pump".into()));
            let tlvs = [Tlv::Custom(0xe0, other.into()), Tlv::Authority("mqtt.example.org".into()), Tlv::Ssl(ssl)];
            let client = address("203.0.113.7:51000");
            let mut bytes = Vec::new();
            let addresses = ProxiedAddress::stream(client, address("10.0.0.1:1883"));
            ProxyHeader::with_tlvs(Some(addresses), tlvs).encode_v2(&mut bytes).unwrap();
            bytes.extend_from_slice(b"behind");

            let mut proxy = Proxy::new(trusts_name);
            let (passed, end, _) = super::super::tests::read_all(&mut proxy, &bytes, piece, 100);
            prop_assert_eq!((&passed[..], end), (&b"behind"[..], None));
            prop_assert_eq!(proxy.client_address(), Some(client));
            let mut security = Security::default();
            proxy.describe(&mut security).unwrap();
            let name = (is_tls && (in_connection || in_session) && verify == 0).then(|| "pump".to_owned());
            let wanted = Security {
                tls_version: is_tls.then(|| "TLSv1.3".to_owned()),
                authority: Some("mqtt.example.org".to_owned()),
                user_name: name.clone().filter(|_| trusts_name),
                common_name: name,
                subject: None,
            };
            prop_assert_eq!(security, wanted);
        }

        #[test]
        fn proxy_header_parser_survives_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300), start in 0..4_usize) {
            let starts: [&[u8]; 4] = [b"", b"PROXY TCP4 ", SIGNATURE, b"\r\n\r\n\0\r\nQUIT\n\x21"];
            let bytes = [starts[start], &bytes].concat();
            if let Ok(Some(introduction)) = parse(&bytes) {
                prop_assert!(introduction.len <= bytes.len());
            }
        }
    }
}
