//! The revocation lists of a listener (RFC 5280, section 5).
//!
//! webpki validates each list and looks certificates up in it. This file chooses the list, because webpki would take
//! the first with the issuer's name, and verify its signature at every handshake.

use std::collections::BTreeMap;
use std::path::Path;

use flockmq_mqtt::sorting::SortCold as _;
use parking_lot::Mutex;
use webpki::{CertRevocationList, Error, OwnedCertRevocationList};
use x509_cert::der::Tag;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::OID_X509_EXT_CRL_NUMBER;
use x509_parser::prelude::{
    ASN1Time, DistributionPointName, FromDer as _, GeneralName, ParsedExtension, X509Certificate,
    X509Extension, X509Name,
};

use super::signature::Signed;
use super::{Issuer, der};
use crate::tls::files::{self, FileError};
use crate::tls::names::canonical_name;
use crate::warn;

/// Most keys whose verdict a list remembers. Only verified authorities with its issuer's name get that far.
const VERDICTS_MAX: usize = 64;

/// The lists of one file by their issuer's canonical name, the newest first.
#[derive(Debug)]
pub(super) struct RevocationLists(BTreeMap<Vec<u8>, Vec<List>>);

#[derive(Debug)]
struct List {
    original: Vec<u8>,
    entries: CertRevocationList<'static>,
    /// The time of issue, in seconds since 1970.
    this_update: i64,
    number: BigUint,
    /// Set if the list covers only a part of its issuer's certificates.
    scope: Option<Scope>,
    /// The keys that were tried, and whether each has signed the list.
    verdicts: Mutex<BTreeMap<Vec<u8>, bool>>,
}

/// The Issuing Distribution Point of a list.
#[derive(Debug, PartialEq, Eq)]
struct Scope {
    uris: Vec<String>,
    has_only_authorities: bool,
}

impl RevocationLists {
    /// Reads the file, and verifies the lists of the `trusted` authorities. The list of an intermediate that only
    /// clients bring is verified at the first handshake that needs it.
    pub(super) fn read(path: &Path, trusted: &[X509Certificate<'_>]) -> Result<Self, FileError> {
        let unusable = |error| {
            FileError::new(
                path,
                format!("expected complete revocation lists, neither delta nor indirect ({error})"),
            )
        };
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for authority in trusted {
            keys.entry(canonical_name(authority.subject())).or_default().push(authority.public_key().raw);
        }
        let (mut by_issuer, mut unsigned) = (BTreeMap::<_, Vec<List>>::new(), 0_usize);
        for block in files::read_crls(path)? {
            for original in der::split(&block).map_err(unusable)? {
                let (issuer, list) = List::parse(original).map_err(unusable)?;
                let is_unsigned =
                    keys.get(&issuer).is_some_and(|keys| !keys.iter().any(|key| list.is_signed_by(key)));
                unsigned += usize::from(is_unsigned);
                by_issuer.entry(issuer).or_default().push(list);
            }
        }
        if 0 < unsigned {
            let file = path.display().to_string();
            warn!(
                file,
                lists = unsigned,
                "revocation lists are ignored: they are not signed by the CA that they name"
            );
        }
        by_issuer.values_mut().for_each(|lists| lists.sort_cold_by(|a, b| b.recency().cmp(&a.recency())));
        Ok(Self(by_issuer))
    }

    /// Looks a certificate up in its issuer's newest list of each scope that covers it. There must be one.
    pub(super) fn check(&self, own: &X509Certificate<'_>, issuer: &Issuer) -> Result<(), Error> {
        if !issuer.may_sign_lists {
            return Err(Error::IssuerNotCrlSigner);
        }
        let mut consulted = Vec::new();
        for list in self.0.get(&canonical_name(own.issuer())).into_iter().flatten() {
            let counts = !consulted.contains(&&list.scope)
                && list.scope.as_ref().is_none_or(|scope| scope.covers(own))
                && list.is_signed_by(&issuer.key);
            if !counts {
                continue;
            }
            if list.entries.find_serial(own.raw_serial())?.is_some() {
                return Err(Error::CertRevoked);
            }
            consulted.push(&list.scope);
        }
        if consulted.is_empty() { Err(Error::UnknownRevocationStatus) } else { Ok(()) }
    }
}

impl List {
    /// Returns the list with its issuer's canonical name.
    fn parse(original: &[u8]) -> Result<(Vec<u8>, Self), Error> {
        let signed = Signed::parse(original)?;
        let mut fields = der::fields(signed.body)?.into_iter().peekable();
        let mut next =
            |tags: &[Tag]| fields.next_if(|field| tags.iter().any(|tag| der::has_tag(field, *tag)));
        // webpki demands the fields that version 1 lacks or leaves optional, so it gets a copy that has them.
        let version_2 = der::encode(Tag::Integer, &[&[1]])?;
        let zero =
            der::extension(OID_X509_EXT_CRL_NUMBER.as_bytes(), false, &der::encode(Tag::Integer, &[&[0]])?)?;
        let number_zero = der::encode(der::explicit(0), &[&der::sequence(&[&zero])?])?;
        let version = next(&[Tag::Integer]).unwrap_or(&version_2);
        let algorithm = next(&[Tag::Sequence]).ok_or(Error::BadDer)?;
        let issuer = next(&[Tag::Sequence]).ok_or(Error::BadDer)?;
        let this_update = next(&[Tag::UtcTime, Tag::GeneralizedTime]).ok_or(Error::BadDer)?;
        let next_update = next(&[Tag::UtcTime, Tag::GeneralizedTime]).unwrap_or(this_update);
        let entries = next(&[Tag::Sequence]).unwrap_or_default();
        let extensions = next(&[der::explicit(0)]).unwrap_or(&number_zero);
        if fields.next().is_some() {
            return Err(Error::BadDer);
        }
        let body =
            der::sequence(&[version, algorithm, issuer, this_update, next_update, entries, extensions])?;
        let copy = der::sequence(&[&body, signed.algorithm, &der::bit_string(signed.signature)?])?;
        let mut list = Self {
            original: original.to_vec(),
            entries: OwnedCertRevocationList::from_der(&copy)?.into(),
            this_update: ASN1Time::from_der(this_update).map_err(|_| Error::BadDerTime)?.1.timestamp(),
            number: BigUint::default(),
            scope: None,
            verdicts: Mutex::default(),
        };
        list.read_extensions(der::content(extensions)?)?;
        Ok((canonical_name(&X509Name::from_der(issuer).map_err(|_| Error::BadDer)?.1), list))
    }

    fn read_extensions(&mut self, extensions: &[u8]) -> Result<(), Error> {
        for extension in der::fields(extensions)? {
            let (_, extension) =
                X509Extension::from_der(extension).map_err(|_| Error::MalformedExtensions)?;
            match extension.parsed_extension() {
                ParsedExtension::CRLNumber(number) => self.number.clone_from(number),
                ParsedExtension::IssuingDistributionPoint(point) => {
                    let uris = uris(point.distribution_point.as_ref());
                    self.scope = Some(Scope { uris, has_only_authorities: point.only_contains_ca_certs });
                }
                _ => {}
            }
        }
        let is_scope_unread = self.scope.is_none() && self.entries.issuing_distribution_point().is_some();
        if is_scope_unread { Err(Error::MalformedExtensions) } else { Ok(()) }
    }

    /// Orders by time of issue, as OpenSSL does. Within one second the higher number wins, and then the longer list.
    fn recency(&self) -> (i64, &BigUint, usize) {
        (self.this_update, &self.number, self.original.len())
    }

    fn is_signed_by(&self, key: &[u8]) -> bool {
        // The lock is held during the check, so that a crowd of first handshakes hashes the list once.
        let mut verdicts = self.verdicts.lock();
        if let Some(verdict) = verdicts.get(key) {
            return *verdict;
        }
        let verdict = Signed::parse(&self.original).is_ok_and(|list| list.is_signed_by(key));
        if verdicts.len() < VERDICTS_MAX {
            verdicts.insert(key.to_vec(), verdict);
        }
        verdict
    }
}

impl Scope {
    /// Whether the certificate names this distribution point, or none at all.
    fn covers(&self, own: &X509Certificate<'_>) -> bool {
        let points = own.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::CRLDistributionPoints(points) => Some(points),
            _ => None,
        });
        let is_named = points.is_none_or(|points| {
            let complete = points.iter().filter(|it| it.crl_issuer.is_none() && it.reasons.is_none());
            complete.flat_map(|it| uris(it.distribution_point.as_ref())).any(|uri| self.uris.contains(&uri))
        });
        is_named && !self.has_only_authorities
    }
}

fn uris(point: Option<&DistributionPointName<'_>>) -> Vec<String> {
    let Some(DistributionPointName::FullName(names)) = point else { return Vec::new() };
    names
        .iter()
        .filter_map(|it| if let GeneralName::URI(uri) = it { Some((*uri).to_owned()) } else { None })
        .collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, KeyIdMethod, KeyPair, PublicKeyData as _,
        date_time_ymd,
    };

    use super::*;

    #[test]
    fn signature_of_a_list_is_verified_once_for_each_key() {
        let [own, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = params.signed_by(&rcgen::Issuer::new(CertificateParams::default(), &own)).unwrap();
        let (_, mut list) = List::parse(signed.der()).unwrap();
        let verdicts =
            |list: &List| [&own, &other].map(|key| list.is_signed_by(&key.subject_public_key_info()));
        assert_eq!(verdicts(&list), [true, false]);
        list.original.clear();
        assert_eq!(verdicts(&list), [true, false], "the bytes were read again");
    }
}
