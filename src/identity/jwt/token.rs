//! The three parts of a JSON Web Token (RFC 7519). Sans-io.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};

/// A token whose signature has not been checked.
pub struct Token<'a> {
    /// The header, which has `alg`.
    pub header: Map<String, Value>,
    /// The text that the signature covers.
    pub signed: &'a str,
    /// The signature in Base64.
    pub signature: &'a str,
    payload: &'a str,
}

impl<'a> Token<'a> {
    /// Splits a token, which may follow the word `Bearer`. Returns `None` for any other text.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (signed, signature) = text.strip_prefix("Bearer ").unwrap_or(text).trim().rsplit_once('.')?;
        let (header, payload) = signed.split_once('.').filter(|(_, payload)| !payload.contains('.'))?;
        let header = object(header).filter(|header| header.contains_key("alg"))?;
        Some(Self { header, signed, signature: signature.trim_end_matches('='), payload })
    }

    /// The claims; `None` if the payload is no JSON object.
    #[must_use]
    pub fn claims(&self) -> Option<Map<String, Value>> {
        object(self.payload)
    }
}

fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()?).ok()
}
