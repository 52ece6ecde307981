//! The bearer token that lets an operator make changes remotely.

use std::fmt;

use axum::http::{HeaderMap, header};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

/// Shortest token in bytes; a shorter one could be guessed.
const BYTES_MIN: usize = 16;

/// The content of `http.token_file`. Never displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The result of checking a request's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The request has no token, or none is configured.
    None,
    /// The right token.
    Proven,
    /// Another token.
    Wrong,
}

impl Token {
    /// # Errors
    /// The text is too short to be trusted, or cannot stand in a header.
    pub fn new(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.len() < BYTES_MIN {
            return Err(format!(
                "the token has {} bytes, at least {BYTES_MIN} are needed: `openssl rand -hex 24`",
                text.len()
            ));
        }
        if !text.chars().all(|c| c.is_ascii_graphic()) {
            return Err("the token contains characters other than letters, digits and punctuation".to_owned());
        }
        Ok(Self(text.to_owned()))
    }

    /// Compares in constant time. Comparing digests hides the token's length too.
    pub(crate) fn matches(&self, said: &[u8]) -> bool {
        Sha256::digest(said).ct_eq(&Sha256::digest(&self.0)).into()
    }

    /// The token in plain text, for sending.
    #[must_use]
    pub fn expose(&self) -> String {
        self.0.clone()
    }
}

/// The credentials in `Authorization`, if they are of this scheme.
pub(crate) fn credentials<'a>(headers: &'a HeaderMap, scheme: &str) -> Option<&'a [u8]> {
    let (said, rest) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(scheme.len())?;
    (said.eq_ignore_ascii_case(scheme.as_bytes()) && rest.starts_with(b" ")).then(|| rest.trim_ascii())
}

pub(crate) fn claim(token: Option<&Token>, headers: &HeaderMap) -> Claim {
    let Some(token) = token.filter(|_| headers.contains_key(header::AUTHORIZATION)) else {
        return Claim::None;
    };
    if credentials(headers, "Bearer").is_some_and(|said| token.matches(said)) {
        Claim::Proven
    } else {
        Claim::Wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_token_must_match_exactly() {
        let token = Token::new("0123456789abcdef\n").unwrap();
        let check = |value: Option<&str>, expected| {
            let mut headers = HeaderMap::new();
            value
                .into_iter()
                .for_each(|value| _ = headers.insert(header::AUTHORIZATION, value.parse().unwrap()));
            assert_eq!(claim(Some(&token), &headers), expected, "{value:?}");
            assert_eq!(claim(None, &headers), Claim::None);
        };
        check(None, Claim::None);
        check(Some("Bearer 0123456789abcdef"), Claim::Proven);
        check(Some("bearer  0123456789abcdef"), Claim::Proven);
        for wrong in [
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdeff",
            "Bearer ",
            "Bearer",
            "Basic eDp5",
            "0123456789abcdef",
        ] {
            check(Some(wrong), Claim::Wrong);
        }
        assert!(Token::new("short").is_err() && Token::new("with a space in it").is_err());
        assert_eq!(format!("{token:?}"), "Token(..)");
    }
}
