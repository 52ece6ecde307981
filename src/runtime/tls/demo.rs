//! A small certificate authority, for trying TLS and for tests.

use std::time::Duration;

pub use rcgen::Error;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

const DAY: Duration = Duration::from_secs(86_400);
/// Validity of a server's or a client's certificate. Apple's systems refuse more than 825 days.
const VALID_DAYS: u32 = 730;
const AUTHORITY_VALID_DAYS: u32 = 3_650;

/// A certificate and its ECDSA P-256 key.
pub struct Issued {
    /// The certificate, as PEM.
    pub cert: String,
    /// The private key, as PEM.
    pub key: String,
    serial: SerialNumber,
}

/// An authority that lives in memory.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    own: Issued,
    /// The time of issue, since 1970.
    now: Duration,
}

impl Authority {
    /// Makes an authority whose certificates are valid from the day before `unix_ms`.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn new(name: &str, unix_ms: u64) -> Result<Self, Error> {
        let now = Duration::from_millis(unix_ms);
        let (mut params, serial) = params(name, &[], now, AUTHORITY_VALID_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate()?;
        let own = Issued { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem(), serial };
        Ok(Self { issuer: Issuer::new(params, key), own, now })
    }

    /// The authority's own certificate and key.
    #[must_use]
    pub fn own(&self) -> &Issued {
        &self.own
    }

    /// Issues a server's certificate for these DNS names and IP addresses. It also serves as a client's
    /// certificate, as nodes need it between each other.
    ///
    /// # Errors
    /// A name is not ASCII.
    pub fn server(&self, hosts: &[String]) -> Result<Issued, Error> {
        let purposes = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(hosts.first().map_or("", String::as_str), hosts, purposes)
    }

    /// Issues a client's certificate with `name` as its Common Name.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn client(&self, name: &str) -> Result<Issued, Error> {
        self.issue(name, &[], vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    /// Returns a revocation list that names these certificates, as PEM.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn revoke(&self, revoked: &[&Issued]) -> Result<String, Error> {
        let now = date_time_ymd(1970, 1, 1) + self.now;
        let entry = |issued: &&Issued| RevokedCertParams {
            serial_number: issued.serial.clone(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now - DAY,
            next_update: now + DAY * VALID_DAYS,
            crl_number: SerialNumber::from(revoked.len() as u64 + 1),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer)?.pem()
    }

    fn issue(
        &self,
        name: &str,
        hosts: &[String],
        purposes: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<Issued, Error> {
        let (mut params, serial) = params(name, hosts, self.now, VALID_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        Ok(Issued { cert: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem(), serial })
    }
}

fn params(
    name: &str,
    hosts: &[String],
    now: Duration,
    days: u32,
) -> Result<(CertificateParams, SerialNumber), Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + now;
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    // A serial number is positive and has no leading zero.
    let serial = SerialNumber::from(rand::random::<u64>() >> 2 | 1 << 62);
    params.serial_number = Some(serial.clone());
    Ok((params, serial))
}
