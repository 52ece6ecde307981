//! The target of a ban: Client Identifier, user name or address.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use flockmq_auth::parse_network;
use flockmq_cluster::BANNED_BYTES_MAX;
use ipnet::IpNet;

/// The target of a ban: `client:ID`, `user:NAME` or `address:ADDRESS`, which may be a network.
/// `client-of:NAME:ID` and `client-at:ADDRESS:ID` target one client of a user or address, sparing others with
/// the same Client Identifier.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Banned {
    /// The client of this Client Identifier.
    Client(String),
    /// Every client that connects as this user.
    User(String),
    /// Every client that connects from this address or network.
    Address(IpNet),
    /// The client of this Client Identifier when it connects as this user.
    ClientOf {
        /// The user.
        user: String,
        /// The client.
        client: String,
    },
    /// The client with this Client Identifier when it connects from this address.
    ClientAt {
        /// The address in canonical form: never IPv4-mapped.
        address: IpAddr,
        /// The client.
        client: String,
    },
}

impl Banned {
    /// Returns the most specific target that identifies one client.
    pub(super) fn one(client: &str, user: Option<&str>, address: Option<IpAddr>) -> Self {
        let client = client.to_owned();
        match (user, address) {
            (Some(user), _) => Self::ClientOf { user: user.to_owned(), client },
            (None, Some(address)) => Self::ClientAt { address: address.to_canonical(), client },
            (None, None) => Self::Client(client),
        }
    }
}

/// The text is not a valid ban target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BannedError {
    /// The text has none of the known forms.
    #[error(
        "expected a prefix, as in client:ID, user:NAME, address:ADDRESS, client-of:USER:ID or client-at:ADDRESS:ID"
    )]
    Form,
    /// The text after `address:` is not an address or network.
    #[error("expected an IP address such as 10.0.0.7, or a network such as 10.0.0.0/8")]
    Address,
    /// The text is too long to be replicated to peers.
    #[error("it has more than {BANNED_BYTES_MAX} bytes")]
    TooLong,
}

impl FromStr for Banned {
    type Err = BannedError;

    fn from_str(text: &str) -> Result<Self, BannedError> {
        if BANNED_BYTES_MAX < text.len() {
            return Err(BannedError::TooLong);
        }
        match text.split_once(':') {
            Some((_, "")) => Err(BannedError::Form),
            Some(("client", id)) => Ok(Self::Client(id.to_owned())),
            Some(("user", name)) => Ok(Self::User(name.to_owned())),
            Some(("address", address)) => {
                Ok(Self::Address(parse_network(address).ok_or(BannedError::Address)?.trunc()))
            }
            Some(("client-of", text)) => {
                let (user, client) =
                    text.split_once(':').filter(|(_, id)| !id.is_empty()).ok_or(BannedError::Form)?;
                let user = user.replace("%3A", ":").replace("%25", "%");
                Ok(Self::ClientOf { user, client: client.to_owned() })
            }
            Some(("client-at", text)) => {
                let (address, client) = match text.strip_prefix('[') {
                    Some(bracketed) => bracketed.split_once("]:"),
                    None => text.split_once(':'),
                }
                .filter(|(_, id)| !id.is_empty())
                .ok_or(BannedError::Form)?;
                let address: IpAddr = address.parse().map_err(|_| BannedError::Address)?;
                Ok(Self::ClientAt { address: address.to_canonical(), client: client.to_owned() })
            }
            _ => Err(BannedError::Form),
        }
    }
}

impl fmt::Display for Banned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(id) => write!(f, "client:{id}"),
            Self::User(name) => write!(f, "user:{name}"),
            Self::Address(network) if network.prefix_len() == network.max_prefix_len() => {
                write!(f, "address:{}", network.addr())
            }
            Self::Address(network) => write!(f, "address:{network}"),
            // Escape colons, since a colon ends the user name.
            Self::ClientOf { user, client } => {
                write!(f, "client-of:{}:{client}", user.replace('%', "%25").replace(':', "%3A"))
            }
            Self::ClientAt { address: IpAddr::V4(address), client } => {
                write!(f, "client-at:{address}:{client}")
            }
            Self::ClientAt { address: IpAddr::V6(address), client } => {
                write!(f, "client-at:[{address}]:{client}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ban_target_is_parsed_and_displayed() {
        let check = |text: &str, expected: Result<&str, BannedError>| {
            let parsed = text.parse::<Banned>();
            assert_eq!(parsed.map(|it| it.to_string()), expected.map(str::to_owned), "{text:?}");
        };
        check("client:a:b", Ok("client:a:b"));
        check("user:fin", Ok("user:fin"));
        check("address:10.0.0.7", Ok("address:10.0.0.7"));
        check("address:10.1.2.3/8", Ok("address:10.0.0.0/8"));
        check("address:::ffff:10.0.0.7", Ok("address:10.0.0.7"));
        check("address:2001:db8::/32", Ok("address:2001:db8::/32"));
        check("client-of:fin:a:b", Ok("client-of:fin:a:b"));
        check("client-at:10.0.0.7:a:b", Ok("client-at:10.0.0.7:a:b"));
        check("client-at:[2001:db8::1]:a]:b", Ok("client-at:[2001:db8::1]:a]:b"));
        check("client-at:somewhere:a", Err(BannedError::Address));
        for text in
            ["client-of:fin", "client-of:fin:", "client-at:10.0.0.7", "client-at:[::1]", "client-at:[::1]:"]
        {
            check(text, Err(BannedError::Form));
        }
        for user in ["a:b", "%3A", "%", "%253A:"] {
            let banned = Banned::one("x:y", Some(user), None);
            assert_eq!(banned.to_string().parse(), Ok(banned), "{user}");
        }
        for text in ["", "fin", "client:", "address:", "nobody:x", "Client:x"] {
            check(text, Err(BannedError::Form));
        }
        check("address:example.org", Err(BannedError::Address));
        check("address:10.0.0.0/33", Err(BannedError::Address));
        check(&format!("client:{}", "x".repeat(BANNED_BYTES_MAX)), Err(BannedError::TooLong));
    }
}
