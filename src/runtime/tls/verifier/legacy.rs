//! Verifies a chain as OpenSSL does, for the certificates that are already in devices.
//!
//! webpki reads neither X.509 version 1 nor several other forms, so it gets a *copy* of each certificate in a form
//! that it reads. The copy's signature field holds the whole original, and its key field the original's key. From
//! these two, [`OriginalSignature`] verifies the bytes that the authority has really signed. This is sound only
//! because webpki sees nothing but the results of [`copy`].
//!
//! webpki checks neither dates nor purposes of a trust anchor, and OpenSSL does. The trusted certificates therefore
//! stand in the chain like any other, below one made-up anchor that stands for the file `client_ca`.

use std::collections::{BTreeMap, BTreeSet};

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use webpki::{EndEntityCert, Error, KeyUsage, RequiredEkuNotFoundContext};
use x509_cert::der::Tag;
use x509_cert::der::oid::ObjectIdentifier as Oid;
use x509_parser::oid_registry::{OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_CERT_TYPE};
use x509_parser::prelude::{NSCertType, ParsedExtension, X509Certificate, X509Version};

use super::signature::Signed;
use super::{Issuer, der, parse};
use crate::tls::names::canonical_name;

/// Most certificates that are considered besides the client's own. A chain has at most six authorities.
const SENT_MAX: usize = 8;
/// The name and the key of the made-up anchor. No canonical name and no SubjectPublicKeyInfo has these bytes.
const FILE: &[u8] = b"client_ca";
/// The algorithm of every copy's key and signature. webpki only compares it.
const ORIGINAL: &[u8] = b"original";
/// The extensions that webpki does not know, and that OpenSSL admits even if they are critical. Policies restrict
/// nothing unless a server asks for their check.
const TOLERATED: [Oid; 6] = [
    Oid::new_unwrap("2.5.29.32"),             // certificatePolicies
    Oid::new_unwrap("2.5.29.33"),             // policyMappings
    Oid::new_unwrap("2.5.29.36"),             // policyConstraints
    Oid::new_unwrap("2.5.29.54"),             // inhibitAnyPolicy
    Oid::new_unwrap("1.3.6.1.5.5.7.48.1.5"),  // OCSP noCheck
    Oid::new_unwrap("2.16.840.1.113730.1.1"), // nsCertType, which this file checks
];

/// The certificates of `client_ca`.
#[derive(Debug)]
pub(super) struct LegacyTrust {
    anchor: [TrustAnchor<'static>; 1],
    /// The certificates that may issue, by their canonical subject.
    authorities: BTreeMap<Vec<u8>, Vec<Authority>>,
    /// The self-signed certificates, which a client may show as its own.
    self_signed: BTreeSet<Vec<u8>>,
}

#[derive(Debug)]
struct Authority {
    copy: CertificateDer<'static>,
    /// The issuer that the copy names.
    issuer: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Client,
    Authority,
}

impl LegacyTrust {
    pub(super) fn new(trusted: &[X509Certificate<'_>]) -> Result<Self, Error> {
        let anchor = TrustAnchor {
            subject: FILE.into(),
            subject_public_key_info: key_fields(FILE)?.into(),
            name_constraints: None,
        };
        let mut trust = Self { anchor: [anchor], authorities: BTreeMap::new(), self_signed: BTreeSet::new() };
        let subjects: BTreeSet<_> = trusted.iter().map(|it| canonical_name(it.subject())).collect();
        for certificate in trusted {
            let (subject, issuer) =
                (canonical_name(certificate.subject()), canonical_name(certificate.issuer()));
            let is_root = subject == issuer;
            if is_root {
                trust.self_signed.insert(certificate.as_raw().to_vec());
            }
            if may_issue(certificate, is_root) {
                // An intermediate stays subject to its root's limits if the file has that too.
                let issuer = if is_root || !subjects.contains(&issuer) { FILE.to_vec() } else { issuer };
                let copy = copy(certificate, Role::Authority, &issuer)?;
                trust.authorities.entry(subject).or_default().push(Authority { copy, issuer });
            }
        }
        Ok(trust)
    }

    pub(super) fn verify(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Issuer, Error> {
        let usage = KeyUsage::client_auth();
        if !may_be_client(&parse(own)?) {
            let context = RequiredEkuNotFoundContext { required: usage, present: Vec::new() };
            return Err(Error::RequiredEkuNotFoundContext(context));
        }
        self.verify_chain(own, sent, now, usage)
    }

    /// Verifies the chain and its extended key usage, and none of the further purposes of [`may_be_client`].
    pub(super) fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<Issuer, Error> {
        let own = parse(own)?;
        let issuer = if self.self_signed.contains(own.as_raw()) {
            FILE.to_vec()
        } else {
            canonical_name(own.issuer())
        };
        let own_copy = copy(&own, Role::Client, &issuer)?;
        let sent: Vec<Authority> =
            sent.iter().take(SENT_MAX).filter_map(|der| Authority::of_sent(der)).collect();
        let candidates = self.candidates(&issuer, &sent);
        let client = EndEntityCert::try_from(&own_copy)?;
        let path = client.verify_for_usage(
            &[&OriginalSignature],
            &self.anchor,
            &candidates,
            now,
            usage,
            None,
            None,
        )?;
        let Some(issuer_copy) = path.intermediate_certificates().next().map(webpki::Cert::der) else {
            return Ok(Issuer::of(&own));
        };
        parse(Signed::parse(&issuer_copy)?.signature).map(|issuer| Issuer::of(&issuer))
    }

    /// Collects the copies from which a chain may be built, the trusted ones first. Only those of the file that the
    /// client's certificates lead to are taken, so that a long file slows no handshake.
    fn candidates<'a>(&'a self, issuer: &'a [u8], sent: &'a [Authority]) -> Vec<CertificateDer<'a>> {
        let mut wanted: Vec<&[u8]> = sent.iter().map(|it| &it.issuer[..]).chain([issuer]).collect();
        let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
        while let Some(name) = wanted.pop() {
            if let Some(authorities) = self.authorities.get(name).filter(|_| seen.insert(name)) {
                wanted.extend(authorities.iter().map(|it| &it.issuer[..]));
                found.extend(authorities);
            }
        }
        found.into_iter().chain(sent).map(|it| CertificateDer::from(&it.copy[..])).collect()
    }
}

impl Authority {
    /// Returns `None` for a certificate that is damaged or may not issue.
    fn of_sent(der: &[u8]) -> Option<Self> {
        let certificate = parse(der).ok().filter(|it| may_issue(it, false))?;
        let issuer = canonical_name(certificate.issuer());
        Some(Self { copy: copy(&certificate, Role::Authority, &issuer).ok()?, issuer })
    }
}

/// Whether OpenSSL takes a certificate as an authority. Only a trusted root may lack Basic Constraints.
fn may_issue(certificate: &X509Certificate<'_>, is_trusted_root: bool) -> bool {
    let (Ok(constraints), Ok(usage), Ok(kind)) =
        (certificate.basic_constraints(), certificate.key_usage(), netscape_type(certificate))
    else {
        return false;
    };
    let has_older_mark =
        certificate.version() == X509Version::V1 || usage.is_some() || kind.is_some_and(NSCertType::ssl_ca);
    usage.is_none_or(|it| it.value.key_cert_sign())
        && constraints.map_or(is_trusted_root && has_older_mark, |it| it.value.ca)
}

/// Checks the purposes that OpenSSL demands of a client and webpki does not look at.
fn may_be_client(certificate: &X509Certificate<'_>) -> bool {
    let (Ok(usage), Ok(kind)) = (certificate.key_usage(), netscape_type(certificate)) else { return false };
    usage.is_none_or(|it| it.value.digital_signature() || it.value.key_agreement())
        && kind.is_none_or(NSCertType::ssl_client)
}

fn netscape_type<'a>(certificate: &'a X509Certificate<'_>) -> Result<Option<&'a NSCertType>, Error> {
    let extension = certificate.get_extension_unique(&OID_X509_EXT_CERT_TYPE);
    match extension.map(|found| found.map(|it| it.parsed_extension())) {
        Ok(None) => Ok(None),
        Ok(Some(ParsedExtension::NSCertType(kind))) => Ok(Some(kind)),
        _ => Err(Error::ExtensionValueInvalid),
    }
}

/// Makes the copy for webpki. An authority must have passed [`may_issue`].
fn copy(original: &X509Certificate<'_>, role: Role, issuer: &[u8]) -> Result<CertificateDer<'static>, Error> {
    let signed = Signed::parse(original.as_raw())?;
    let fields = der::fields(signed.body)?;
    let has_version = fields.first().is_some_and(|first| der::has_tag(first, der::explicit(0)));
    let [serial, inner_algorithm, _issuer, validity, ..] = fields[usize::from(has_version)..] else {
        return Err(Error::BadDer);
    };
    if inner_algorithm != signed.algorithm {
        return Err(Error::SignatureAlgorithmMismatch);
    }
    let [not_before, not_after] = der::fields(validity)?[..] else { return Err(Error::BadDer) };
    // webpki reads no date before 1970, which authorities write for devices without a clock.
    let epoch = der::encode(Tag::UtcTime, &[b"700101000000Z"])?;
    let not_before = if original.validity().not_before.timestamp() < 0 { &epoch[..] } else { not_before };
    let version_3 = der::encode(Tag::Integer, &[&[2]])?;
    let algorithm = der::sequence(&[ORIGINAL])?;
    let body = der::sequence(&[
        &der::encode(der::explicit(0), &[&version_3])?,
        serial,
        &algorithm,
        &der::sequence(&[issuer])?,
        &der::sequence(&[not_before, not_after])?,
        &der::sequence(&[&canonical_name(original.subject())])?,
        &der::sequence(&[&key_fields(original.public_key().raw)?])?,
        &der::encode(der::explicit(3), &[&copy_extensions(original, role)?])?,
    ])?;
    Ok(der::sequence(&[&body, &algorithm, &der::bit_string(original.as_raw())?])?.into())
}

/// Copies the extensions, with Basic Constraints that fit the role. webpki refuses an unknown critical one.
fn copy_extensions(original: &X509Certificate<'_>, role: Role) -> Result<Vec<u8>, Error> {
    let mut copied = Vec::new();
    for extension in original.extensions() {
        let is_left_out = TOLERATED.iter().any(|it| it.as_bytes() == extension.oid.as_bytes())
            || (role == Role::Client && extension.oid == OID_X509_EXT_BASIC_CONSTRAINTS);
        if !is_left_out {
            copied.extend(der::extension(extension.oid.as_bytes(), extension.critical, extension.value)?);
        }
    }
    if role == Role::Authority && matches!(original.basic_constraints(), Ok(None)) {
        let is_authority = der::sequence(&[&der::encode(Tag::Boolean, &[&[0xff]])?])?;
        copied.extend(der::extension(OID_X509_EXT_BASIC_CONSTRAINTS.as_bytes(), true, &is_authority)?);
    }
    der::sequence(&[&copied])
}

/// Encodes the fields of a SubjectPublicKeyInfo from which webpki hands `key` to [`OriginalSignature`].
fn key_fields(key: &[u8]) -> Result<Vec<u8>, Error> {
    Ok([der::sequence(&[ORIGINAL])?, der::bit_string(key)?].concat())
}

/// Verifies the original inside a copy with the original key of its issuer.
#[derive(Debug)]
struct OriginalSignature;

impl SignatureVerificationAlgorithm for OriginalSignature {
    fn verify_signature(&self, key: &[u8], _copy: &[u8], original: &[u8]) -> Result<(), InvalidSignature> {
        // A copy names the file as its issuer only if the original is in the file.
        let is_valid = key == FILE || Signed::parse(original).is_ok_and(|it| it.is_signed_by(key));
        is_valid.then_some(()).ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(ORIGINAL)
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(ORIGINAL)
    }
}
