//! The encrypted record layer of a mesh link. Sans-io.
//!
//! A record is a big-endian u16 length followed by that many bytes of ciphertext, ending in the
//! authentication tag. Callers split the plaintext into frames; a frame may span records. A loopback
//! connection may skip the record layer.

use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use hkdf::Hkdf;
use sha2::Sha256;
use snow::HandshakeState;

/// The bytes of a record's length field.
const LENGTH_BYTES: usize = 2;
/// Size of a record's authentication tag.
const TAG_BYTES: usize = 16;
/// The longest ciphertext of one record.
const SEALED_BYTES_MAX: usize = 65_535;
/// The longest plaintext of one record.
pub(super) const PLAIN_BYTES_MAX: usize = SEALED_BYTES_MAX - TAG_BYTES;
/// The bytes of the longest record, its length field included.
pub(super) const RECORD_BYTES_MAX: usize = LENGTH_BYTES + SEALED_BYTES_MAX;
/// The bytes of a key, whatever the cipher.
const KEY_BYTES: usize = 32;
/// HKDF label that separates the AES keys from the handshake's ChaCha20 keys.
const AES_INFO: &[u8] = b"flockmq link AES-256-GCM";

/// A record failed authentication at this position in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a record cannot be decrypted: it was corrupted, replayed or forged")]
pub(crate) struct RecordError;

/// The cipher of a connection's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cipher {
    /// ChaCha20-Poly1305, which every node knows.
    ChaCha,
    /// AES-256-GCM, between processors that have instructions for it.
    Aes,
}

impl Cipher {
    /// Whether the processor has instructions for AES-GCM. Without them ChaCha20 is faster.
    pub(super) fn has_fast_aes() -> bool {
        #[cfg(target_arch = "x86_64")]
        let has_it = std::is_x86_feature_detected!("aes") && std::is_x86_feature_detected!("pclmulqdq");
        #[cfg(target_arch = "aarch64")]
        let has_it = std::arch::is_aarch64_feature_detected!("aes")
            && std::arch::is_aarch64_feature_detected!("pmull");
        #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
        let has_it = false;
        has_it
    }
}

/// The secrets that both ends share after the Noise handshake.
pub(super) struct Secrets {
    /// The dialer's and the acceptor's sending key.
    pub(super) keys: [[u8; KEY_BYTES]; 2],
    /// The hash of the handshake transcript.
    pub(super) transcript: Vec<u8>,
}

impl Secrets {
    pub(super) fn of(noise: &mut HandshakeState) -> Self {
        let (dialer, acceptor) = noise.dangerously_get_raw_split();
        Self { keys: [dialer, acceptor], transcript: noise.get_handshake_hash().to_vec() }
    }

    /// The key of each direction, the dialer's first.
    fn keys(&self, cipher: Cipher) -> [LessSafeKey; 2] {
        let (algorithm, keys) = match cipher {
            Cipher::ChaCha => (&CHACHA20_POLY1305, self.keys),
            Cipher::Aes => {
                let mut keys = [[0; KEY_BYTES]; 2];
                let expanded = Hkdf::<Sha256>::new(Some(&self.transcript), self.keys.as_flattened())
                    .expand(AES_INFO, keys.as_flattened_mut());
                assert!(expanded.is_ok(), "two keys are within what HKDF gives");
                (&AES_256_GCM, keys)
            }
        };
        keys.map(|key| {
            let key = UnboundKey::new(algorithm, &key);
            LessSafeKey::new(
                key.unwrap_or_else(|_| unreachable!("both ciphers have keys of {KEY_BYTES} bytes")),
            )
        })
    }
}

/// The cipher state of one direction of a connection. Records are numbered consecutively, so no nonce is
/// reused.
struct Direction {
    key: LessSafeKey,
    number: u64,
}

impl Direction {
    fn new(key: LessSafeKey) -> Self {
        Self { key, number: 0 }
    }

    /// Four zero bytes, then the record's number, little-endian.
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[NONCE_LEN - 8..].copy_from_slice(&self.number.to_le_bytes());
        self.number += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Turns plaintext into records, in one direction of one connection.
pub(crate) struct Sealer {
    /// `None` on an unencrypted connection.
    direction: Option<Direction>,
}

/// Turns records back into plaintext, in one direction of one connection.
pub(crate) struct Opener {
    /// `None` on an unencrypted connection.
    direction: Option<Direction>,
}

/// Creates the dialer's sealer and opener.
pub(super) fn dialer_channel(secrets: &Secrets, cipher: Cipher) -> (Sealer, Opener) {
    let [dialer, acceptor] = secrets.keys(cipher).map(|key| Some(Direction::new(key)));
    (Sealer { direction: dialer }, Opener { direction: acceptor })
}

/// Creates the acceptor's sealer and opener.
pub(super) fn acceptor_channel(secrets: &Secrets, cipher: Cipher) -> (Sealer, Opener) {
    let [dialer, acceptor] = secrets.keys(cipher).map(|key| Some(Direction::new(key)));
    (Sealer { direction: acceptor }, Opener { direction: dialer })
}

impl Sealer {
    /// Switches to sending plaintext.
    pub(super) fn go_plain(&mut self) {
        self.direction = None;
    }

    pub(super) fn is_plain(&self) -> bool {
        self.direction.is_none()
    }

    /// Appends `plain` to `out` as records; an empty `plain` makes one empty record.
    pub(super) fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        let Some(direction) = &mut self.direction else {
            out.extend_from_slice(plain);
            return;
        };
        if plain.is_empty() {
            direction.seal_record(plain, out);
        }
        for piece in plain.chunks(PLAIN_BYTES_MAX) {
            direction.seal_record(piece, out);
        }
    }
}

impl Opener {
    /// Switches to receiving plaintext.
    pub(super) fn go_plain(&mut self) {
        self.direction = None;
    }

    /// Decrypts every complete record at the start of `sealed` and appends the plaintext to `plain`. Returns
    /// the number of bytes consumed from `sealed`.
    ///
    /// # Errors
    /// A record fails authentication. The connection is unusable afterwards.
    pub(super) fn open(&mut self, sealed: &[u8], plain: &mut Vec<u8>) -> Result<usize, RecordError> {
        let Some(direction) = &mut self.direction else {
            plain.extend_from_slice(sealed);
            return Ok(sealed.len());
        };
        let mut taken = 0;
        while let Some(record) = complete_record(&sealed[taken..])? {
            direction.open_record(record, plain)?;
            taken += LENGTH_BYTES + record.len();
        }
        Ok(taken)
    }
}

impl Direction {
    fn seal_record(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        // The chunk size of the caller keeps it within u16.
        let sealed_len = u16::try_from(plain.len() + TAG_BYTES).unwrap_or(u16::MAX);
        out.extend_from_slice(&sealed_len.to_be_bytes());
        let nonce = self.next_nonce();
        let sealed = self.key.seal_out_of_place_append(nonce, Aad::empty(), plain, &[], out);
        assert!(sealed.is_ok(), "a record within the limits always seals");
    }

    fn open_record(&mut self, record: &[u8], plain: &mut Vec<u8>) -> Result<(), RecordError> {
        let (ciphertext, tag) = record.split_at(record.len() - TAG_BYTES);
        let start = plain.len();
        plain.resize(start + ciphertext.len(), 0);
        let nonce = self.next_nonce();
        let opened = self.key.open_separate_gather(nonce, Aad::empty(), ciphertext, tag, &mut plain[start..]);
        opened.map_err(|_| RecordError)
    }
}

/// The ciphertext of the record at the start of `bytes`, when all of it is there.
fn complete_record(bytes: &[u8]) -> Result<Option<&[u8]>, RecordError> {
    let Some((length, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = usize::from(u16::from_be_bytes(*length));
    if length < TAG_BYTES {
        return Err(RecordError);
    }
    Ok(rest.get(..length))
}

#[cfg(test)]
mod tests {
    use snow::StatelessTransportState;

    use super::*;

    const CIPHERS: [Cipher; 2] = [Cipher::ChaCha, Cipher::Aes];

    fn secrets() -> Secrets {
        Secrets { keys: [[1; KEY_BYTES], [2; KEY_BYTES]], transcript: vec![3; 32] }
    }

    /// Two ends of a connection without a network: `(dialer, acceptor)`.
    fn pair(cipher: Cipher) -> ((Sealer, Opener), (Sealer, Opener)) {
        (dialer_channel(&secrets(), cipher), acceptor_channel(&secrets(), cipher))
    }

    #[test]
    fn records_of_any_length_round_trip_across_split_reads() {
        for (cipher, len) in CIPHERS.into_iter().flat_map(|cipher| {
            [0, 1, 100, PLAIN_BYTES_MAX, PLAIN_BYTES_MAX + 1, 3 * PLAIN_BYTES_MAX + 5]
                .map(|len| (cipher, len))
        }) {
            let ((mut sealer, _), (_, mut opener)) = pair(cipher);
            let plain: Vec<u8> = (0..len).map(|n| n as u8).collect();
            let mut sealed = Vec::new();
            sealer.seal(&plain, &mut sealed);
            let (mut waiting, mut opened) = (Vec::new(), Vec::new());
            for piece in sealed.chunks(7_919) {
                waiting.extend_from_slice(piece);
                let taken = opener.open(&waiting, &mut opened).unwrap();
                waiting.drain(..taken);
            }
            assert_eq!(opened, plain, "{cipher:?}, {len} bytes");
            assert!(waiting.is_empty());
        }
    }

    #[test]
    fn damaged_replayed_and_reflected_records_do_not_open() {
        for cipher in CIPHERS {
            let ((mut sealer, mut own_opener), (_, mut opener)) = pair(cipher);
            let mut sealed = Vec::new();
            sealer.seal(b"route", &mut sealed);
            let mut opened = Vec::new();
            for at in LENGTH_BYTES..sealed.len() {
                let mut damaged = sealed.clone();
                damaged[at] ^= 1;
                let (_, mut opener) = acceptor_channel(&secrets(), cipher);
                assert_eq!(opener.open(&damaged, &mut opened), Err(RecordError), "byte {at}");
            }
            assert_eq!(own_opener.open(&sealed, &mut opened), Err(RecordError), "reflected to its writer");

            opened.clear();
            assert_eq!(opener.open(&sealed, &mut opened), Ok(sealed.len()));
            assert_eq!(opened, b"route");
            assert_eq!(opener.open(&sealed, &mut opened), Err(RecordError), "replayed");
            assert_eq!(opener.open(&[0, 3, 1, 2, 3], &mut opened), Err(RecordError), "shorter than a tag");
        }
    }

    #[test]
    fn each_cipher_and_each_direction_has_keys_of_its_own() {
        let sealed = |(mut sealer, _): (Sealer, Opener)| {
            let mut sealed = Vec::new();
            sealer.seal(&[0; 32], &mut sealed);
            sealed
        };
        let mut streams: Vec<Vec<u8>> =
            CIPHERS.into_iter().flat_map(|cipher| <[_; 2]>::from(pair(cipher)).map(sealed)).collect();
        let other = Secrets { transcript: vec![4; 32], ..secrets() };
        streams.push(sealed(dialer_channel(&other, Cipher::Aes)));
        streams.sort();
        streams.dedup();
        assert_eq!(streams.len(), 5);
    }

    /// The two ends of a Noise handshake that is done.
    fn handshake() -> [HandshakeState; 2] {
        let params: snow::params::NoiseParams = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s".parse().unwrap();
        let key = [7; 32];
        let mut dialer = snow::Builder::new(params.clone()).psk(0, &key).unwrap().build_initiator().unwrap();
        let mut acceptor = snow::Builder::new(params).psk(0, &key).unwrap().build_responder().unwrap();
        let (mut message, mut payload) = ([0; 256], [0; 256]);
        let n = dialer.write_message(&[], &mut message).unwrap();
        acceptor.read_message(&message[..n], &mut payload).unwrap();
        let n = acceptor.write_message(&[], &mut message).unwrap();
        dialer.read_message(&message[..n], &mut payload).unwrap();
        [dialer, acceptor]
    }

    /// Earlier releases seal with Noise's own transport messages.
    #[test]
    fn records_of_chacha_are_transport_messages_of_noise() {
        let [mut dialer, acceptor] = handshake();
        let (mut sealer, mut opener) = dialer_channel(&Secrets::of(&mut dialer), Cipher::ChaCha);
        let noise: StatelessTransportState = acceptor.into_stateless_transport_mode().unwrap();
        for number in 0..300 {
            let mut record = Vec::new();
            sealer.seal(b"to the acceptor", &mut record);
            let mut opened = [0; 64];
            let len = noise.read_message(number, &record[LENGTH_BYTES..], &mut opened).unwrap();
            assert_eq!(&opened[..len], b"to the acceptor");

            let mut message = [0; 64];
            let len = noise.write_message(number, b"to the dialer", &mut message).unwrap();
            let record = [&(len as u16).to_be_bytes()[..], &message[..len]].concat();
            let mut opened = Vec::new();
            assert_eq!(opener.open(&record, &mut opened), Ok(record.len()));
            assert_eq!(opened, b"to the dialer");
        }
    }

    #[test]
    fn records_have_the_bytes_of_the_protocol_page() {
        let page = include_str!("../../../docs/internals/protocol.md");
        for (cipher, name) in [(Cipher::ChaCha, "ChaCha20-Poly1305"), (Cipher::Aes, "AES-256-GCM")] {
            let ((mut dialer, _), (mut acceptor, _)) = pair(cipher);
            for (end, sealer) in [("dialer", &mut dialer), ("acceptor", &mut acceptor)] {
                let mut sealed = Vec::new();
                sealer.seal(b"a", &mut sealed);
                sealer.seal(b"b", &mut sealed);
                let hex: String = sealed.iter().map(|byte| format!("{byte:02x}")).collect();
                let is_there = page.lines().any(|line| line.replace(' ', "") == hex);
                assert!(is_there, "{name}, {end}: {hex}");
            }
        }
    }
}
