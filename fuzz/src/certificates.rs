//! Chains of client certificates under `legacy_certificates`. This target needs only the crate `runtime`.
//!
//! A fuzzer cannot forge a signature, so the target signs for it. The input is a list of records: one byte of flags, and
//! a DER value. That is a certificate's body, which one of three fixed keys signs, or else a whole certificate.

use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use flockmq_runtime::tls::legacy_verifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// The bits of the flags that choose the signing key; 3 takes the certificate as it is.
const SIGNER: u8 = 0b011;
/// The flag of a certificate in `client_ca`. Of the others, the first is the client's own.
const TRUSTED: u8 = 0b100;
const RECORDS_MAX: usize = 12;
const NOW: i64 = 1_900_000_000;
/// The AlgorithmIdentifier of Ed25519, and the head of a bit string for its signature.
const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70\x03\x41\x00";

/// The seed of each key is 32 times its number.
static KEYS: LazyLock<[Ed25519KeyPair; 3]> =
    LazyLock::new(|| [0, 1, 2].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("a seed")));

struct Record {
    der: CertificateDer<'static>,
    signer: Option<&'static Ed25519KeyPair>,
    is_trusted: bool,
}

/// A client is accepted only with a chain of signatures to `client_ca`, in which each certificate is valid now and each
/// that the client has sent is a CA.
pub fn legacy(input: &[u8]) {
    is_accepted(input);
}

/// Checks the input as [`legacy`] does, and returns the verifier's decision.
pub fn is_accepted(input: &[u8]) -> bool {
    let records = records(input);
    let ders = |is_trusted| -> Vec<_> {
        records.iter().filter(|it| it.is_trusted == is_trusted).map(|it| it.der.clone()).collect()
    };
    let (trusted, shown) = (ders(true), ders(false));
    let (Some(verifier), Some(own)) = (legacy_verifier(&trusted), records.iter().find(|it| !it.is_trusted))
    else {
        return false;
    };
    let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW as u64));
    let is_accepted = verifier.verify_client_cert(&own.der, &shown[1..], now).is_ok();
    assert!(!is_accepted || has_chain(own, &records), "a client without a chain is accepted");
    is_accepted
}

/// Searches by keys alone, so it finds every chain that names, purposes and constraints may then forbid.
fn has_chain(own: &Record, records: &[Record]) -> bool {
    let valid = |record: &Record| {
        parse(record).is_some_and(|it| {
            (it.validity().not_before.timestamp()..=it.validity().not_after.timestamp()).contains(&NOW)
        })
    };
    let is_in_file = |record: &Record| records.iter().any(|it| it.is_trusted && it.der == record.der);
    let mut reached = Vec::from_iter(valid(own).then_some(own));
    let mut issuers: Vec<&Record> = records.iter().filter(|it| valid(it)).collect();
    issuers.retain(|it| it.is_trusted || parse(it).is_some_and(|it| it.is_ca()));
    while let Some(record) = reached.pop() {
        if is_in_file(record) {
            return true;
        }
        reached.extend(issuers.extract_if(.., |issuer| may_have_signed(issuer, record)));
    }
    false
}

/// A certificate that is taken as it is may be signed by any key but the fixed ones.
fn may_have_signed(issuer: &Record, record: &Record) -> bool {
    let Some(issuer) = parse(issuer) else { return false };
    let has =
        |key: &Ed25519KeyPair| key.public_key().as_ref() == &*issuer.public_key().subject_public_key.data;
    record.signer.map_or_else(|| !KEYS.iter().any(has), has)
}

fn parse(record: &Record) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(&record.der).ok().map(|(_, certificate)| certificate)
}

fn records(mut input: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    while let Some((flags, rest)) = input.split_first().filter(|_| records.len() < RECORDS_MAX) {
        let len = match *rest {
            [_, 0x81, len, ..] => 3 + usize::from(len),
            [_, 0x82, high, low, ..] => 4 + usize::from(u16::from_be_bytes([high, low])),
            [_, len, ..] => 2 + usize::from(len),
            _ => rest.len(),
        };
        let value;
        (value, input) = rest.split_at(len.min(rest.len()));
        let signer = KEYS.get(usize::from(flags & SIGNER));
        let der = signer.map_or_else(|| value.to_vec(), |key| signed(value, key));
        records.push(Record { der: der.into(), signer, is_trusted: flags & TRUSTED != 0 });
    }
    records
}

fn signed(body: &[u8], key: &Ed25519KeyPair) -> Vec<u8> {
    let content = [body, ED25519, key.sign(body).as_ref()].concat();
    let head = match (content.len() as u16).to_be_bytes() {
        [0, len @ ..0x80] => vec![0x30, len],
        [0, len] => vec![0x30, 0x81, len],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    [head, content].concat()
}
