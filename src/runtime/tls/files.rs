//! Reads certificates, keys and revocation lists, as PEM or DER.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::settings::KeyPairSettings;
use crate::files::read_at_most;
use crate::memory;

/// Size limit of one file. A revocation list of this size names about 400,000 certificates.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// The memory that one byte of a file takes until it is parsed. Revocation lists take the most.
const MEMORY_PER_BYTE: u64 = 8;
/// The first byte of a DER file.
const DER_SEQUENCE: u8 = 0x30;

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// The fault, with a remedy where there is one.
    pub problem: String,
}

impl FileError {
    pub(super) fn new(path: &Path, problem: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), problem: problem.to_string() }
    }
}

/// The metadata that changes when a file is written, replaced or given other permissions. Links are followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    len: u64,
    modified: Option<SystemTime>,
    inode: (u64, i64, i64),
}

impl Fingerprint {
    /// Returns `None` for a missing file.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self {
            len: metadata.len(),
            modified: metadata.modified().ok(),
            inode: (metadata.ino(), metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}

/// Reads a chain and its key, and checks that they belong together.
pub(super) fn read_key_pair(pair: &KeyPairSettings) -> Result<CertifiedKey, FileError> {
    let chain = read_certificates(&pair.cert)?;
    let key = super::provider().key_provider.load_private_key(read_key(&pair.key)?).map_err(|_| {
        let kinds = "RSA of 2048 bits or more, ECDSA with P-256, P-384 or P-521, or Ed25519";
        FileError::new(&pair.key, format!("the key is damaged or of an unsupported kind: use {kinds}"))
    })?;
    // The check of rustls would refuse X.509 version 1, which `openssl x509 -req` writes by default.
    let own = parse(&pair.cert, &chain[0])?;
    if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
        let problem = format!("the key does not belong to the first certificate of {}", pair.cert.display());
        return Err(FileError::new(&pair.key, problem));
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Reads at least one certificate.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let certificates: Vec<CertificateDer<'_>> = read_all(path, "CERTIFICATE")?;
    certificates.iter().try_for_each(|certificate| parse(path, certificate).map(drop))?;
    Ok(certificates)
}

/// Makes trust anchors of the certificates of a file.
pub(super) fn roots(path: &Path, certificates: &[CertificateDer<'_>]) -> Result<RootCertStore, FileError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate.clone()).map_err(|error| FileError::new(path, error))?;
    }
    Ok(roots)
}

/// Reads at least one revocation list.
pub(super) fn read_crls(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, FileError> {
    read_all(path, "X509 CRL")
}

pub(super) fn parse<'a>(path: &Path, der: &'a [u8]) -> Result<X509Certificate<'a>, FileError> {
    let parsed = X509Certificate::from_der(der).map_err(|_| FileError::new(path, "a certificate is damaged"));
    parsed.map(|(_, certificate)| certificate)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
    let bytes = read(path)?;
    if has(&bytes, "ENCRYPTED PRIVATE KEY") || has(&bytes, "Proc-Type: 4,ENCRYPTED") {
        let remedy = "`openssl pkey -in FILE -out NEW_FILE` removes it";
        return Err(FileError::new(path, format!("the key is protected by a password: {remedy}")));
    }
    let key = if is_der(&bytes) {
        PrivateKeyDer::try_from(bytes).ok()
    } else {
        PrivateKeyDer::from_pem_slice(&bytes).ok()
    };
    key.ok_or_else(|| FileError::new(path, "expected a complete block \"-----BEGIN PRIVATE KEY-----\""))
}

fn read_all<T: PemObject + From<Vec<u8>>>(path: &Path, label: &str) -> Result<Vec<T>, FileError> {
    let bytes = read(path)?;
    if is_der(&bytes) {
        return Ok(vec![T::from(bytes)]);
    }
    let all = T::pem_slice_iter(&bytes).collect::<Result<Vec<T>, _>>().ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| FileError::new(path, format!("expected complete blocks \"-----BEGIN {label}-----\"")))
}

fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&DER_SEQUENCE) && !has(bytes, "-----BEGIN ")
}

fn has(bytes: &[u8], text: &str) -> bool {
    memchr::memmem::find(bytes, text.as_bytes()).is_some()
}

/// Reads a regular file. Text loses its byte order marks and the spaces around its lines.
fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let unreadable = |error| FileError::new(path, format!("cannot read: {error}"));
    // Opening a pipe would wait for a writer.
    if !fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(FileError::new(path, "expected a regular file"));
    }
    let Some(bytes) = read_at_most(path, FILE_BYTES_MAX).map_err(unreadable)? else {
        return Err(FileError::new(path, format!("the file has more than {FILE_BYTES_MAX} bytes")));
    };
    memory::check_room(MEMORY_PER_BYTE * bytes.len() as u64).map_err(unreadable)?;
    if is_der(&bytes) {
        return Ok(bytes);
    }
    // Files that were joined keep each part's mark, and may lack a line end between two blocks.
    let text = String::from_utf8_lossy(&bytes)
        .replace('\u{feff}', "")
        .replace("----------BEGIN ", "-----\n-----BEGIN ");
    Ok(text.split(['\n', '\r']).flat_map(|line| [line.trim_ascii(), "\n"]).collect::<String>().into_bytes())
}
