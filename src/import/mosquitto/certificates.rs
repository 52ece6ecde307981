//! Translates the TLS of a listener. OpenSSL uses `cafile` and `capath` twice: it completes the server's chain from
//! them, and it trusts those of their authorities that lead to a root there. A node has a key for each use.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use flockmq_runtime::tls::{Bundle, has_lapsed_issuer, is_root};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::draft::{Draft, Keys, Obstacle, left_out, quoted};
use super::launch::Version;
use super::lines::{self, ImportError, Line, Options};
use super::setup::Listener;

type Certificates = Vec<CertificateDer<'static>>;

/// The keys of `[listener.tls]`; none for a listener without TLS.
pub(super) fn translate(draft: &mut Draft<'_>, listener: &Listener) -> Result<Keys, Obstacle> {
    let options = &listener.options;
    if let Some(line) = options.get("psk_file") {
        draft.missing(line, "TLS with pre-shared keys is not supported");
    }
    if let Some(line) = options.get("psk_hint") {
        return left_out(line, "TLS with pre-shared keys is not supported");
    }
    if let Some(line) = options.get("tls_keyform").filter(|line| line.word() == "engine") {
        return left_out(line, "a private key must be in a PEM file");
    }
    let demand = options.on("require_certificate")?;
    let (cert, key) = match (options.get("certfile"), options.get("keyfile"), demand) {
        (None, None, None) => return Ok(Keys::new()),
        (Some(cert), Some(key), _) => (cert, key),
        _ => return left_out(&listener.line, "TLS needs both certfile and keyfile"),
    };
    let has_authorities = options.get("cafile").or(options.get("capath")).is_some();
    if draft.version < Version::V2_0 && !has_authorities && !listener.is_websocket() {
        return left_out(cert, "without cafile mosquitto 1.6 serves no TLS here");
    }
    let mut keys = Keys::from([("cert", draft.path(cert)?), ("key", draft.path(key)?)]);
    if options.word("tls_version") == "tlsv1.3" {
        keys.insert("min_version", quoted("1.3"));
    }
    report_differences(draft, listener, demand.is_some());
    let authorities = Authorities::read(draft, options.get("cafile"), options.get("capath"))?;
    keys.extend(authorities.chain(draft, cert)?.map(|path| ("chain", path)));
    // mosquitto prefers the Common Name if both options are set.
    let by_name = options.on("use_identity_as_username")?.map(|line| (line, "cn"));
    let user_name = by_name.or(options.on("use_subject_as_username")?.map(|line| (line, "dn")));
    let Some(demand) = demand else {
        let reason = "without require_certificate mosquitto refuses every client";
        return user_name.map_or(Ok(keys), |(line, _)| left_out(line, reason));
    };
    keys.insert("client_ca", authorities.trusted(draft, demand)?);
    keys.extend([("client_cert", quoted("required")), ("legacy_certificates", true.to_string())]);
    keys.extend(user_name.map(|(_, field)| ("user_name", quoted(field))));
    if let Some(line) = options.get("crlfile") {
        keys.insert("crl", draft.path(line)?);
        if has_lapsed_issuer(draft.read(line).unwrap_or_default().as_bytes(), clock::unix_ms()) {
            draft.missing(
                line,
                "a revocation list has expired: mosquitto refuses all clients of its issuer, and \
                 FlockMQ only those that it lists",
            );
        }
    }
    Ok(keys)
}

/// The keys for the TLS of a bridge. Without `cafile`, a node trusts the authorities of the system.
pub(super) fn of_bridge(draft: &mut Draft<'_>, options: &Options) -> Result<Keys, Obstacle> {
    let mut keys = Keys::new();
    for (key, option) in [("cafile", "bridge_cafile"), ("cert", "bridge_certfile"), ("key", "bridge_keyfile")]
    {
        let Some(line) = options.get(option) else { continue };
        if draft.read(line).is_err() {
            return left_out(line, "the file cannot be read");
        }
        keys.insert(key, draft.path(line)?);
    }
    let file = options.get("bridge_cafile");
    let is_of_system = |line: &Line| file.is_none() && Path::new(&line.value) == Path::new("/etc/ssl/certs");
    if let Some(line) = options.get("bridge_capath").filter(|line| !is_of_system(line)) {
        let all = Authorities::read(draft, file, Some(line)).map(|it| it.all).unwrap_or_default();
        if all.is_empty() {
            return left_out(line, "no CA certificate can be read there");
        }
        draft.remark(line, "the CA certificates are copied into one file");
        keys.insert("cafile", draft.create(line, "bridge-ca.pem", pem(&all)));
    }
    keys.extend(options.get("bridge_alpn").map(|line| ("alpn", quoted(line.word()))));
    Ok(keys)
}

fn report_differences(draft: &mut Draft<'_>, listener: &Listener, asks_clients: bool) {
    const IGNORED: &str = "mosquitto ignores this for WebSocket, but FlockMQ does not";
    let is_library = listener.has_libwebsockets(draft.version);
    if draft.version < Version::V2_0 && listener.options.get("tls_version").is_none() {
        draft.missing(&listener.line, "mosquitto 1.6 also accepts TLS 1.1, but clients now need 1.2 or 1.3");
    }
    for (option, line) in listener.options.iter() {
        match (option, line.word()) {
            ("tls_version", "tlsv1.3") if is_library => draft.missing(line, IGNORED),
            ("crlfile", _) if is_library && asks_clients => draft.missing(line, IGNORED),
            ("capath", _) if is_library && asks_clients => draft.missing(line, IGNORED),
            ("tls_version", "tlsv1.2" | "tlsv1.3") => {}
            ("tls_version", _) => draft.missing(line, "clients need TLS 1.2 or 1.3"),
            ("ciphers" | "ciphers_tls1.3" | "dhparamfile", _) => {
                draft
                    .missing(line, "FlockMQ always offers ECDHE with AES-GCM and ChaCha20, and nothing else");
            }
            ("tls_engine" | "tls_engine_kpass_sha1", _) => {
                draft.remark(line, "FlockMQ does not use OpenSSL engines")
            }
            _ => {}
        }
    }
}

/// The certificates of `cafile` and `capath`.
struct Authorities<'a> {
    file: Option<&'a Line>,
    directory: Option<&'a Line>,
    in_file: Certificates,
    all: Certificates,
}

impl<'a> Authorities<'a> {
    fn read(
        draft: &Draft<'_>,
        file: Option<&'a Line>,
        directory: Option<&'a Line>,
    ) -> Result<Self, ImportError> {
        let in_file = file.map(|line| draft.read(line)).transpose()?.map_or_else(Vec::new, |it| parse(&it));
        let mut all = in_file.clone();
        if let Some(line) = directory {
            let unreadable = |error| line.error(format!("cannot read the directory: {error}"));
            let mut paths = draft.host.list(&line.path(draft.directory)?).map_err(unreadable)?;
            paths.retain(|path| has_hashed_name(path));
            paths.sort_cold();
            // OpenSSL passes over a link whose file is gone.
            let contents = paths.iter().filter_map(|path| draft.host.read(path).ok());
            all.extend(contents.flat_map(|bytes| parse(&lines::text_of(&bytes))));
        }
        Ok(Self { file, directory, in_file, all })
    }

    /// The value of `chain`. `cafile` stays in its place if it can, where a renewal replaces it.
    fn chain(&self, draft: &mut Draft<'_>, cert: &Line) -> Result<Option<String>, ImportError> {
        if let Some(line) = self.directory
            && let [own] = &parse(&draft.read(cert).unwrap_or_default())[..]
        {
            let issuers = Bundle::new(&self.all, clock::unix_ms()).issuers(own);
            if issuers.iter().any(|it| !is_root(it) && !self.in_file.contains(it)) {
                draft.remark(
                    line,
                    "the server's intermediate certificates are copied: renew the copy with the \
                     certificate",
                );
                return Ok(Some(draft.create(line, "chain.pem", pem(&issuers))));
            }
        }
        self.file.filter(|_| !self.in_file.is_empty()).map(|line| draft.path(line)).transpose()
    }

    /// The value of `client_ca`, all of whose certificates a node trusts.
    fn trusted(&self, draft: &mut Draft<'_>, demand: &Line) -> Result<String, Obstacle> {
        let bundle = Bundle::new(&self.all, clock::unix_ms());
        let trusted: Certificates = self.all.iter().filter(|it| bundle.is_rooted(it)).cloned().collect();
        match (self.file, self.directory) {
            _ if trusted.is_empty() => {
                left_out(demand, "neither cafile nor capath has a valid root for clients")
            }
            (Some(line), _) if trusted == self.in_file => Ok(draft.path(line)?),
            (file, directory) => {
                let line = directory.or(file).unwrap_or(demand);
                let (kept, all) = (trusted.len(), self.all.len());
                let text = format!(
                    "client_ca is a copy of the {kept} of {all} CAs that lead to a valid root, as mosquitto requires"
                );
                draft.remark(line, &text);
                Ok(draft.create(line, "client-ca.pem", pem(&trusted)))
            }
        }
    }
}

/// Whether a file has a name such as `9d66eef0.0`, by which OpenSSL finds it in a directory.
fn has_hashed_name(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
    parts.is_some_and(|(hash, number)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
    })
}

fn parse(text: &str) -> Certificates {
    let lines: Vec<&str> = text.split(['\n', '\r']).map(str::trim_ascii).collect();
    CertificateDer::pem_slice_iter(lines.join("\n").as_bytes()).map_while(Result::ok).collect()
}

fn pem(certificates: &[CertificateDer<'_>]) -> String {
    let block = |der: &CertificateDer<'_>| {
        let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    };
    certificates.iter().map(block).collect()
}
