//! The address of a broker as people write it: a host, a host with a port, or a URL.

/// A broker's address, whose port may be left to the transport.
#[derive(Clone, Debug)]
pub(super) struct BrokerAddress {
    /// A name or an IP address, without brackets.
    host: String,
    pub(super) port: Option<u16>,
    /// Whether the URL's scheme asks for TLS.
    pub(super) has_tls: bool,
}

impl BrokerAddress {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("mqtt", text));
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "mqtt" | "tcp" => false,
            "mqtts" | "ssl" | "tls" => true,
            _ => return Err("the address must begin with mqtt://, mqtts:// or the host".to_owned()),
        };
        let rest = rest.trim_end_matches('/');
        if rest.contains(['@', '/']) {
            return Err(
                "expected only a host and a port: the user, password and topic have their own options"
                    .to_owned(),
            );
        }
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| format!("{port:?} is not a valid port"))?))
            }
            Some(_) | None => (rest, None),
        };
        match host.trim_matches(['[', ']']) {
            "" => Err("the host is missing".to_owned()),
            host => Ok(Self { host: host.to_owned(), port, has_tls }),
        }
    }

    /// `host:port` with this port.
    pub(super) fn at(&self, port: u16) -> String {
        let host = &self.host;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// The registered port of MQTT, with or without TLS.
pub(super) fn default_port(has_tls: bool) -> u16 {
    if has_tls { 8883 } else { 1883 }
}

/// Parses an address into `host:port`, for a command without TLS.
pub(super) fn parse_plain(text: &str) -> Result<String, String> {
    let address = BrokerAddress::parse(text)?;
    if address.has_tls {
        return Err("give the broker as HOST:PORT; a benchmark uses TLS if it has --cafile".to_owned());
    }
    Ok(address.at(address.port.unwrap_or(default_port(false))))
}
