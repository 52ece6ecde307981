//! Signatures as in the specification Standard Webhooks. Sans-io.

use aws_lc_rs::hmac::{Context, HMAC_SHA256, Key};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use flockmq_runtime::secret::Secret;

/// Reads a secret as the libraries of receivers do: Base64, with or without `whsec_` before it.
///
/// # Errors
/// The secret has another form.
pub fn signing_key(secret: &Secret) -> Result<Key, String> {
    let text = secret.expose();
    match STANDARD_NO_PAD.decode(text.strip_prefix("whsec_").unwrap_or(text).trim_end_matches('=')) {
        Ok(bytes) if !bytes.is_empty() => Ok(Key::new(HMAC_SHA256, &bytes)),
        _ => Err("expected a secret in Base64: generate one with `echo whsec_$(openssl rand -base64 32)`"
            .to_owned()),
    }
}

/// The headers that sign one attempt.
pub(super) fn headers(key: &Key, id: &str, unix_s: u64, body: &[u8]) -> [(&'static str, String); 3] {
    // Dots separate the signed parts, so the specification allows none in the id.
    let id = id.replace('.', "%2E");
    let mut signer = Context::with_key(key);
    signer.update(format!("{id}.{unix_s}.").as_bytes());
    signer.update(body);
    let signature = format!("v1,{}", STANDARD.encode(signer.sign()));
    [("webhook-id", id), ("webhook-timestamp", unix_s.to_string()), ("webhook-signature", signature)]
}
