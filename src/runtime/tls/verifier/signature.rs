//! Chooses the algorithm with which aws-lc verifies a signature.
//!
//! Besides the algorithms of rustls these are RSA with SHA-224, and RSA-PSS with any length of salt and with keys that
//! are made for PSS alone (RFC 4055). SHA-1 and RSA keys below 2048 bits verify nothing.

use std::sync::LazyLock;

use aws_lc_rs::digest::{self, SHA224, SHA256, SHA384, SHA512};
use aws_lc_rs::rsa::{KeySize, RsaParameters, RsaPssSaltLength, RsaSignaturePadding};
use aws_lc_rs::signature::VerificationAlgorithm as _;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{DigitallySignedStruct, SignatureScheme};
use webpki::{Error, RawPublicKeyEntity};
use x509_cert::der::oid::ObjectIdentifier as Oid;
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::{OID_PKCS1_RSAENCRYPTION, OID_PKCS1_RSASSAPSS, OID_PKCS1_SHA224WITHRSA};
use x509_parser::prelude::{AlgorithmIdentifier, FromDer as _, SubjectPublicKeyInfo};
use x509_parser::signature_algorithm::RsaSsaPssParams;

use super::der;

/// The algorithms of rustls.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crate::tls::provider().signature_verification_algorithms);

/// The schemes `rsa_pss_pss_*` (RFC 8446, section 4.2.3), which rustls offers only in TLS 1.3.
static PSS_KEY_SCHEMES: [(u16, &digest::Algorithm); 3] =
    [(0x0809, &SHA256), (0x080a, &SHA384), (0x080b, &SHA512)];
static PSS_DIGESTS: [(Oid, &digest::Algorithm); 4] = [
    (Oid::new_unwrap("2.16.840.1.101.3.4.2.1"), &SHA256),
    (Oid::new_unwrap("2.16.840.1.101.3.4.2.2"), &SHA384),
    (Oid::new_unwrap("2.16.840.1.101.3.4.2.3"), &SHA512),
    (Oid::new_unwrap("2.16.840.1.101.3.4.2.4"), &SHA224),
];
const MGF1: Oid = Oid::new_unwrap("1.2.840.113549.1.1.8");

/// The three parts of a certificate or a revocation list.
pub(super) struct Signed<'a> {
    pub(super) body: &'a [u8],
    pub(super) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Error> {
        let [body, algorithm, signature] = der::fields(bytes)?[..] else { return Err(Error::BadDer) };
        let [0, signature @ ..] = der::content(signature)? else { return Err(Error::BadDer) };
        Ok(Self { body, algorithm, signature })
    }

    /// Whether the holder of `key`, a SubjectPublicKeyInfo, has signed the body.
    pub(super) fn is_signed_by(&self, key: &[u8]) -> bool {
        let Ok((_, named)) = AlgorithmIdentifier::from_der(self.algorithm) else { return false };
        let Ok((_, key)) = SubjectPublicKeyInfo::from_der(key) else { return false };
        if named.algorithm == OID_PKCS1_RSASSAPSS {
            let pss = named.parameters.as_ref().and_then(Pss::parse);
            return pss.is_some_and(|pss| pss.verifies(&key, self.body, self.signature));
        }
        if named.algorithm == OID_PKCS1_SHA224WITHRSA && key.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION {
            return RsaParameters::get(RsaSignaturePadding::PKCS1, &SHA224, KeySize::Rsa2048).is_some_and(
                |rsa| rsa.verify_sig(&key.subject_public_key.data, self.body, self.signature).is_ok(),
            );
        }
        // The other algorithms have no parameters, which some authorities write as NULL and others leave out.
        let Some(oid) = der::fields(self.algorithm).ok().and_then(|it| it.first().copied()) else {
            return false;
        };
        let fitting = ALGORITHMS.all.iter().filter(|it| it.signature_alg_id().as_ref().starts_with(oid));
        verifies(fitting.copied(), key.raw, self.body, self.signature)
    }
}

/// Verifies a client's signature in a handshake of TLS 1.2, where a scheme does not fix the curve.
pub(super) fn verifies_tls12(key: &[u8], message: &[u8], signed: &DigitallySignedStruct) -> bool {
    let fitting = ALGORITHMS.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    verifies(fitting.flat_map(|(_, all)| all.iter().copied()), key, message, signed.signature())
}

pub(super) fn is_pss_key(key: &SubjectPublicKeyInfo<'_>) -> bool {
    key.algorithm.algorithm == OID_PKCS1_RSASSAPSS
}

pub(super) fn pss_key_schemes() -> impl Iterator<Item = SignatureScheme> {
    PSS_KEY_SCHEMES.iter().map(|(code, _)| SignatureScheme::from(*code))
}

/// Verifies a client's signature in a handshake of TLS 1.3, made with a key for PSS alone.
pub(super) fn verifies_with_pss_key(
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> bool {
    let scheme = PSS_KEY_SCHEMES.iter().find(|(code, _)| *code == u16::from(signed.scheme));
    scheme.is_some_and(|&(_, digest)| {
        Pss { digest, salt_len: digest.output_len() as u16 }.verifies(key, message, signed.signature())
    })
}

/// Verifies with the first of `algorithms` that is made for the key.
fn verifies(
    algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(key);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms
        .map(|algorithm| key.verify_signature(algorithm, message, signature))
        .find(|outcome| !matches!(outcome, Err(Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_))))
        .is_some_and(|outcome| outcome.is_ok())
}

/// The parameters of RSA-PSS.
struct Pss {
    digest: &'static digest::Algorithm,
    salt_len: u16,
}

impl Pss {
    /// Returns `None` for parameters that aws-lc lacks, such as a mask from another digest than the message's.
    fn parse(parameters: &Any<'_>) -> Option<Self> {
        let parameters = RsaSsaPssParams::try_from(parameters).ok()?;
        let (hash, mask) = (parameters.hash_algorithm_oid(), parameters.mask_gen_algorithm().ok()?);
        let is_usual =
            mask.mgf.as_bytes() == MGF1.as_bytes() && mask.hash == *hash && parameters.trailer_field() == 1;
        let &(_, digest) = PSS_DIGESTS.iter().find(|(oid, _)| oid.as_bytes() == hash.as_bytes())?;
        is_usual.then_some(Self { digest, salt_len: parameters.salt_length().try_into().ok()? })
    }

    fn verifies(&self, key: &SubjectPublicKeyInfo<'_>, message: &[u8], signature: &[u8]) -> bool {
        let rsa = RsaParameters::get(RsaSignaturePadding::PSS, self.digest, KeySize::Rsa2048);
        let rsa = rsa.map(|rsa| rsa.copy_with_pss_salt_length(RsaPssSaltLength::Custom(self.salt_len)));
        self.suits(key)
            && rsa.is_some_and(|rsa| rsa.verify_sig(&key.subject_public_key.data, message, signature).is_ok())
    }

    /// A key for PSS alone may fix the digest and the shortest salt (RFC 4055, section 3.3).
    fn suits(&self, key: &SubjectPublicKeyInfo<'_>) -> bool {
        if !is_pss_key(key) {
            return key.algorithm.algorithm == OID_PKCS1_RSAENCRYPTION;
        }
        let allows = |fixed: Self| fixed.digest == self.digest && fixed.salt_len <= self.salt_len;
        key.algorithm.parameters.as_ref().is_none_or(|fixed| Self::parse(fixed).is_some_and(allows))
    }
}
