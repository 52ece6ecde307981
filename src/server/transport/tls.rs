//! TLS as a layer. The unbuffered interface of rustls leaves all buffers to this file, which frees them when
//! they are empty.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use flockmq_runtime::tls::{self, Loaded, UserNameField};
use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus,
};
use rustls::{AlertDescription, CertificateError, Error, ProtocolVersion, ServerConfig};

use super::client_hello::{self, HANDSHAKE, HelloProgress, RECORD_BYTES, RECORD_HEADER_BYTES};
use super::{Layer, Security, Source, Violation, discard, protocol_of, take_held};

/// Most and fewest bytes of one read from below.
const READ_BYTES_MAX: usize = 64 << 10;
const READ_BYTES_MIN: usize = 4 << 10;
/// Most bytes of incomplete records: the largest handshake message that rustls takes, and one more record.
const HELD_BYTES_MAX: usize = (64 + 18) << 10;
/// More than the bytes that any cipher adds to a record.
const RECORD_OVERHEAD: usize = 64;

thread_local! {
    static RECORDS: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES_MAX].into());
}

/// The server's end of a TLS connection.
pub(super) struct Tls {
    config: Arc<ServerConfig>,
    user_name: Option<UserNameField>,
    /// Most plaintext in one record: the listener's limit, which the ClientHello may lower.
    record_bytes: u16,
    hello: HelloProgress,
    /// Made once the ClientHello is complete, because rustls fixes the size of records then.
    connection: Option<Box<UnbufferedServerConnection>>,
    /// The beginning of records that are not complete.
    held: Vec<u8>,
    /// Decrypted bytes that did not fit into the reader's buffer.
    plain: Vec<u8>,
    /// The end of the input, which is reported after `plain`.
    end: Option<Result<(), Box<Violation>>>,
}

/// The bytes to encrypt once all complete records are processed.
#[derive(Clone, Copy)]
enum Outgoing<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
}

/// The reader's buffer, and the number of bytes in it.
struct Plain<'a> {
    into: &'a mut [u8],
    len: usize,
}

impl Tls {
    pub(super) fn new(loaded: &Loaded) -> Self {
        Self {
            config: loaded.server_config(),
            user_name: loaded.settings().user_name(),
            record_bytes: RECORD_BYTES as u16,
            hello: HelloProgress::default(),
            connection: None,
            held: Vec::new(),
            plain: Vec::new(),
            end: None,
        }
    }

    pub(super) fn with_record_bytes_max(self, limit: Option<u16>) -> Self {
        Self { record_bytes: limit.unwrap_or(self.record_bytes), ..self }
    }

    /// Processes newly read bytes behind the held ones, and holds the incomplete rest.
    fn on_bytes(
        &mut self,
        bytes: &mut [u8],
        plain: &mut Plain<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Violation> {
        if self.connection.is_none() {
            if self.held.is_empty() && bytes.first() != Some(&HANDSHAKE) {
                let reason = protocol_of(bytes).filter(|protocol| *protocol == "proxy");
                return Err(Violation::new(reason.unwrap_or("not_tls"), ""));
            }
            self.held.extend_from_slice(bytes);
            if !self.hello.needs_more(&self.held) {
                self.open()?;
                self.process_held(plain, Outgoing::Nothing, out)?;
            }
        } else if self.held.is_empty() {
            let used = self.process(bytes, plain, Outgoing::Nothing, out)?;
            self.held.extend_from_slice(&bytes[used..]);
        } else {
            self.held.extend_from_slice(bytes);
            self.process_held(plain, Outgoing::Nothing, out)?;
        }
        if HELD_BYTES_MAX < self.held.len() && self.end.is_none() {
            return Err(Violation::new("tls_protocol", "a handshake message is too long"));
        }
        Ok(())
    }

    /// Makes the connection for the held ClientHello. A limit in it is obeyed without being confirmed, since rustls
    /// cannot add the extension to its answer.
    fn open(&mut self) -> Result<(), Violation> {
        let asked = client_hello::record_bytes_max(&self.held).unwrap_or(RECORD_BYTES);
        let limit = asked.min(self.record_bytes.into());
        if limit < RECORD_BYTES {
            self.record_bytes = limit as u16;
            Arc::make_mut(&mut self.config).max_fragment_size = Some(RECORD_HEADER_BYTES + limit);
        }
        let connection = UnbufferedServerConnection::new(Arc::clone(&self.config));
        self.connection = Some(Box::new(connection.map_err(|error| violation(&error))?));
        Ok(())
    }

    /// rustls keeps positions in the held bytes, so it gets them at every call.
    fn process_held(
        &mut self,
        plain: &mut Plain<'_>,
        outgoing: Outgoing<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Violation> {
        let mut held = std::mem::take(&mut self.held);
        let used = self.process(&mut held, plain, outgoing, out)?;
        discard(&mut held, used);
        self.held = held;
        Ok(())
    }

    /// Processes all complete records, then encrypts `outgoing`. Returns the number of bytes that are used up.
    fn process(
        &mut self,
        records: &mut [u8],
        plain: &mut Plain<'_>,
        outgoing: Outgoing<'_>,
        out: &mut Vec<u8>,
    ) -> Result<usize, Violation> {
        let Some(connection) = &mut self.connection else { return Ok(0) };
        let (mut used, mut failure) = (0, None);
        loop {
            // After an error only its alert is fetched.
            if let Some(error) = failure.take_if(|_| !connection.wants_write()) {
                return Err(violation(&error));
            }
            let UnbufferedStatus { discard, state } = connection.process_tls_records(&mut records[used..]);
            used += discard;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(|error| violation(&error))?;
                        used += record.discard;
                        let rest = plain.push(record.payload);
                        self.plain.extend_from_slice(rest);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    append(out, 0, |room| match data.encode(room) {
                        Err(EncodeError::InsufficientSize(size)) => Ok(Err(size)),
                        encoded => encoded.map(Ok).map_err(|error| Violation::new("tls_protocol", error)),
                    })?
                }
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.end = Some(Ok(())),
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    let len = match outgoing {
                        Outgoing::Nothing => return Ok(used),
                        Outgoing::Data(bytes) => bytes.len(),
                        Outgoing::CloseNotify => 0,
                    };
                    let count = len / usize::from(self.record_bytes) + 1;
                    append(out, len + count * RECORD_OVERHEAD, |room| {
                        let encrypted = match outgoing {
                            Outgoing::Data(bytes) => traffic.encrypt(bytes, room),
                            Outgoing::Nothing | Outgoing::CloseNotify => traffic.queue_close_notify(room),
                        };
                        match encrypted {
                            Err(EncryptError::InsufficientSize(size)) => Ok(Err(size)),
                            encrypted => {
                                encrypted.map(Ok).map_err(|error| Violation::new("tls_protocol", error))
                            }
                        }
                    })?;
                    return Ok(used);
                }
                // The handshake is not complete, or both ends have closed. Early data is never offered.
                Ok(_) if matches!(outgoing, Outgoing::Data(_)) => {
                    return Err(Violation::new("tls_protocol", "the connection is not open"));
                }
                Ok(_) => return Ok(used),
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
    }

    fn has_failed(&self) -> bool {
        matches!(self.end, Some(Err(_)))
    }
}

impl Layer for Tls {
    fn read(&mut self, source: Source<'_>, into: &mut [u8], out: &mut Vec<u8>) -> io::Result<Option<usize>> {
        if !self.plain.is_empty() {
            return Ok(Some(take_held(&mut self.plain, into)));
        }
        let mut plain = Plain { into, len: 0 };
        if self.end.is_none() {
            RECORDS.with_borrow_mut(|records| {
                let room = plain.into.len().clamp(READ_BYTES_MIN, READ_BYTES_MAX);
                match source(&mut records[..room])? {
                    // Many clients close without `close_notify`. MQTT has its own end, so nothing is cut off unnoticed.
                    0 => self.end = Some(Ok(())),
                    read => {
                        if let Err(violation) = self.on_bytes(&mut records[..read], &mut plain, out) {
                            self.end = Some(Err(Box::new(violation)));
                        }
                    }
                }
                io::Result::Ok(())
            })?;
        }
        match &self.end {
            _ if 0 < plain.len => Ok(Some(plain.len)),
            None => Ok(None),
            Some(Ok(())) => Ok(Some(0)),
            Some(Err(violation)) => Err(Violation::clone(violation).into()),
        }
    }

    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        if self.connection.is_none() || self.has_failed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let written = self.process_held(&mut Plain { into: &mut [], len: 0 }, Outgoing::Data(bytes), out);
        Ok(written.inspect_err(|violation| self.end = Some(Err(Box::new(violation.clone()))))?)
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        if !self.has_failed() {
            // The connection is closed in any case.
            _ = self.process_held(&mut Plain { into: &mut [], len: 0 }, Outgoing::CloseNotify, out);
        }
    }

    fn is_readable(&self) -> bool {
        !self.plain.is_empty() || self.end.is_some()
    }

    fn held_bytes(&self) -> usize {
        self.held.len() + self.plain.len()
    }

    fn describe(&mut self, security: &mut Security) -> Result<(), Violation> {
        let Some(connection) = &self.connection else { return Ok(()) };
        let is_older = connection.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        security.tls_version = Some(if is_older { "TLSv1.2" } else { "TLSv1.3" }.to_owned());
        describe_certificate(connection.peer_certificates().unwrap_or_default(), self.user_name, security)
    }
}

impl Plain<'_> {
    /// Returns the bytes that do not fit.
    fn push<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let (fitting, rest) = bytes.split_at(bytes.len().min(self.into.len() - self.len));
        self.into[self.len..self.len + fitting.len()].copy_from_slice(fitting);
        self.len += fitting.len();
        rest
    }
}

/// Records the names in a client's verified chain.
pub(super) fn describe_certificate(
    chain: &[CertificateDer<'_>],
    field: Option<UserNameField>,
    security: &mut Security,
) -> Result<(), Violation> {
    let Some(own) = chain.first() else { return Ok(()) };
    security.common_name = tls::user_name(own, UserNameField::CommonName);
    security.subject = tls::user_name(own, UserNameField::DistinguishedName);
    if let Some(field) = field {
        security.user_name =
            Some(tls::user_name(own, field).ok_or_else(|| Violation::new("certificate_name", ""))?);
    }
    Ok(())
}

/// Lets `encode` write to the end of `out`, first with `room` bytes and then with as many as it asks for.
fn append(
    out: &mut Vec<u8>,
    mut room: usize,
    mut encode: impl FnMut(&mut [u8]) -> Result<Result<usize, InsufficientSizeError>, Violation>,
) -> Result<(), Violation> {
    let start = out.len();
    loop {
        out.resize(start + room, 0);
        match encode(&mut out[start..]).inspect_err(|_| out.truncate(start))? {
            Ok(len) => {
                out.truncate(start + len);
                return Ok(());
            }
            Err(InsufficientSizeError { required_size }) => room = required_size,
        }
    }
}

/// Sorts an error by the remedy that an operator needs.
fn violation(error: &Error) -> Violation {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA};
    let reason = match error {
        Error::NoCertificatesPresented => "certificate_missing",
        Error::InvalidCertificate(CertificateError::Revoked) => "certificate_revoked",
        Error::InvalidCertificate(CertificateError::UnknownRevocationStatus) => {
            return Violation::new(
                "certificate_invalid",
                "listener.tls.crl has no list of the certificate's issuer",
            );
        }
        Error::InvalidCertificate(CertificateError::Other(fault)) => {
            return Violation::new("certificate_invalid", fault);
        }
        Error::InvalidCertificate(_) => "certificate_invalid",
        Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateUnknown | DecryptError | UnknownCA,
        ) => "server_not_trusted",
        Error::PeerIncompatible(_) => "tls_incompatible",
        _ => "tls_protocol",
    };
    Violation::new(reason, error)
}
