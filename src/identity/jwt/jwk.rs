//! One public key, from a JSON Web Key (RFC 7517) or from PEM. Sans-io.
//!
//! Providers depart from RFC 7518: numbers come in either alphabet of Base64, with padding, with the sign byte of
//! Java's `BigInteger`, or without the leading zeros of a coordinate.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use serde_json::Value;

/// The modulus of 2,048 to 8,192 bits, and the same in DER with an exponent.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;
const RSA_DER_BYTES: std::ops::RangeInclusive<usize> = 268..=1_042;
const CURVES: &str = "its curve is not P-256, P-384 or Ed25519";

/// A key that has been read.
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The only algorithm; `None` for all of the key's family.
    pub(super) algorithm: Option<Algorithm>,
    pub(super) key: DecodingKey,
    /// The reason for which it verifies no token.
    pub(super) flaw: Option<&'static str>,
}

impl Key {
    /// Reads the first block of a text: a public key or a certificate.
    pub(super) fn of_pem(text: &str) -> Result<Self, &'static str> {
        let readers = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
        let key = readers.into_iter().find_map(|read| read(text.as_bytes()).ok());
        key.map(Self::new).ok_or("it is not an RSA, ECDSA or Ed25519 public key")
    }

    /// Returns `None` for a key that is meant for something other than signatures.
    pub(super) fn of_jwk(jwk: &Value) -> Option<Result<Self, &'static str>> {
        let text = |name: &str| jwk[name].as_str().filter(|it| !it.is_empty());
        let encrypts =
            |algorithm: &str| ["RSA-OAEP", "RSA1_5", "ECDH-"].iter().any(|it| algorithm.starts_with(it));
        if !text("use").unwrap_or("sig").eq_ignore_ascii_case("sig") || text("alg").is_some_and(encrypts) {
            return None;
        }
        Some(Self::material(jwk).and_then(|key| {
            let algorithm = match text("alg") {
                None | Some("RSA" | "EC") => None,
                Some(name) => Some(algorithm(name).ok_or("its algorithm is not supported")?),
            };
            let misfits = algorithm.is_some_and(|it| it.family() != key.key.family());
            let flaw = key.flaw.or(misfits.then_some("its algorithm does not match its type"));
            Ok(Self { id: jwk["kid"].as_str().map(str::to_owned), algorithm, flaw, ..key })
        }))
    }

    fn material(jwk: &Value) -> Result<Self, &'static str> {
        const DAMAGED: &str = "a number is missing or is not Base64";
        let bytes = |name: &str| jwk[name].as_str().and_then(decode).ok_or(DAMAGED);
        let number =
            |name: &str| bytes(name).map(|it| Vec::from_iter(it.into_iter().skip_while(|byte| *byte == 0)));
        let curve = jwk["crv"].as_str();
        let key = match (
            jwk["kty"].as_str().unwrap_or_default().to_ascii_uppercase().as_str(),
            jwk["x5c"][0].as_str(),
        ) {
            ("OCT", _) => return Err("a published set must not contain a shared secret"),
            (_, Some(certificate)) if jwk["n"].is_null() && jwk["x"].is_null() => {
                return Self::of_pem(&format!(
                    "-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----"
                ));
            }
            ("RSA", _) => DecodingKey::from_rsa_raw_components(&number("n")?, &number("e")?),
            ("EC", _) => {
                let [x, y] = [number("x")?, number("y")?];
                let needed = x.len().max(y.len());
                let len = if curve == Some("P-384") || 32 < needed { needed.max(48) } else { 32 };
                let padded = |number: Vec<u8>| [vec![0; len - number.len()], number].concat();
                DecodingKey::from_ec_der(&[vec![4], padded(x), padded(y)].concat())
            }
            ("OKP", _) => DecodingKey::from_ed_der(&bytes("x")?),
            _ => return Err("its type is not RSA, EC or OKP"),
        };
        let key = Self::new(key);
        // These curves have the size of one that is supported.
        let is_other_curve = matches!(curve, Some("secp256k1" | "P-256K" | "X25519"));
        Ok(Self { flaw: key.flaw.or(is_other_curve.then_some(CURVES)), ..key })
    }

    pub(super) fn new(key: DecodingKey) -> Self {
        let weak = "an RSA key needs 2,048 to 8,192 bits";
        let flaw = match (key.family(), key.kind()) {
            (_, DecodingKeyKind::RsaModulusExponent { n, .. }) => {
                (!RSA_BYTES.contains(&n.len())).then_some(weak)
            }
            (AlgorithmFamily::Rsa, DecodingKeyKind::SecretOrDer(der)) => {
                (!RSA_DER_BYTES.contains(&der.len())).then_some(weak)
            }
            // A point has one byte, and then one or both coordinates.
            (AlgorithmFamily::Ec, DecodingKeyKind::SecretOrDer(point)) => {
                (!matches!(point.len(), 33 | 49 | 65 | 97)).then_some(CURVES)
            }
            (AlgorithmFamily::Ed, DecodingKeyKind::SecretOrDer(point)) => {
                (point.len() != 32).then_some(CURVES)
            }
            _ => None,
        };
        Self { id: None, algorithm: None, key, flaw }
    }
}

/// The value of an `alg`. RFC 9864 gives EdDSA a second name.
pub(super) fn algorithm(name: &str) -> Option<Algorithm> {
    if name == "Ed25519" { Some(Algorithm::EdDSA) } else { name.parse().ok() }
}

/// Decodes Base64 in either alphabet, with or without padding and line breaks.
pub(super) fn decode(text: &str) -> Option<Vec<u8>> {
    let text = text.replace(|c: char| c.is_whitespace() || c == '=', "").replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text).ok()
}
