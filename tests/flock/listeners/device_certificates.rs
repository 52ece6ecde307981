//! The certificates and revocation lists that people have, made by `tests/devices/certificates.bash`. The node's own
//! certificate has X.509 version 1 in most of these tests.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SignatureAlgorithm, SignatureScheme};

use crate::fixtures::process::Process;
use crate::fixtures::tls_node::{Door, tls};
use crate::support::mqtt::is_timeout;
use crate::support::peer::Peer;
use crate::support::{PATIENCE, wait_for};

/// Admitted with and without `legacy_certificates`. OpenSSL lets a trusted root of version 1 issue, too.
const USUAL: &str = "usual by-authority own-device own-bare by-own-ca by-own-1 inside";
/// Admitted only with the key.
const LEGACY: &str = "version-1 version-1-below below-listed authority policy by-policy-ca netscape-client since-1950 \
    issuer-respelled pss-signed pss-key by-pss-ca rsa-key sha-224 own-ca own-signer own-1 own-sha-1";
/// Always refused.
const FAULTY: &str = "by-usual by-version-1 by-own-device by-listed-1 listed-1 by-only-usage by-expired-ca by-false-ca \
    stranger by-stranger namesake reissued version-1-false version-1-altered pss-altered chain-not-sent expired early \
    own-expired unknown-critical server-only netscape-server outside sha-1 short-key by-own-signer";
/// Refused with the key, by checks that OpenSSL makes and webpki does not.
const UNFIT: &str = "by-own-bare by-own-expired by-no-cert-sign by-too-deep only-usage";

/// Makes the files of a set, and starts no node yet.
fn files(set: &str) -> Door {
    let door = Door::new();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/devices/certificates.bash");
    let made = Command::new("bash").args([script, set]).current_dir(door.path("")).output().expect("a shell");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    door
}

fn listener(number: usize, more: &str) -> String {
    format!(
        "[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS{number}\"\n[listener.tls]\ncert = \"DIR/server.crt\"\n\
         key = \"DIR/server.key\"\nclient_ca = \"DIR/trusted.pem\"\nuser_name = \"cn\"\n{more}\n"
    )
}

/// Returns those of `devices` that get a CONNACK. The client shows any certificate, however weak.
fn admitted(door: &Door, at: SocketAddr, version: &str, devices: &str) -> String {
    let gets_in = |name: &&str| {
        let mut arguments =
            format!("s_client -quiet -no-CAfile -cipher DEFAULT:@SECLEVEL=0 {version} -connect {at}");
        arguments += &format!(" -cert {name}.crt -key {name}.key");
        if door.path(&format!("{name}.chain")).exists() {
            arguments += &format!(" -cert_chain {name}.chain");
        }
        let log = fs::File::create(door.path("client.log")).expect("a writable directory");
        let (_client, stream) = Process::with_stream(
            Command::new("openssl").args(arguments.split(' ')).current_dir(door.path("")).stderr(log),
        );
        let Err(error) = Peer::connect(stream, "") else { return true };
        let said = fs::read_to_string(door.path("client.log")).expect("it was made");
        assert!(
            !is_timeout(&error) && said.contains("depth=0"),
            "{name} has not reached the server: {error} {said}"
        );
        false
    };
    devices.split(' ').filter(gets_in).collect::<Vec<_>>().join(" ")
}

#[test]
fn legacy_certificates_admit_and_refuse_the_same_devices_as_mosquitto() {
    let door = files("devices").start(&format!("{}[log]\nconnections = true\n", listener(0, "#LEGACY")));
    let config = format!(
        "user root\nlistener {} 127.0.0.1\ncertfile DIR/server.crt\nkeyfile DIR/server.key\ncafile DIR/trusted.pem\n\
         ciphers DEFAULT:@SECLEVEL=2\nrequire_certificate true\nuse_identity_as_username true\n",
        door.at[1].port()
    );
    fs::write(door.path("mosquitto.conf"), door.fill(&config)).expect("a writable directory");
    let child = Command::new("/usr/sbin/mosquitto")
        .arg("-c")
        .arg(door.path("mosquitto.conf"))
        .stderr(Stdio::null())
        .spawn();
    let _mosquitto = Process(child.expect("mosquitto starts: run scripts/setup-tests"));
    wait_for("mosquitto accepts", PATIENCE, || TcpStream::connect(door.at[1]).ok());
    let (all, wanted) = (format!("{USUAL} {LEGACY} {FAULTY} {UNFIT}"), format!("{USUAL} {LEGACY}"));
    assert_eq!(admitted(&door, door.at[1], "-tls1_3", &all), wanted, "at mosquitto");

    assert_eq!(
        admitted(&door, door.at[0], "-tls1_3", &format!("{wanted} {FAULTY}")),
        USUAL,
        "without the key"
    );
    door.wait_line(&["client refused", "certificate_invalid", "legacy_certificates"]);
    assert!(door.reload(&[("#LEGACY", "legacy_certificates = true")]).0);
    assert_eq!(admitted(&door, door.at[0], "-tls1_3", &all), wanted);
    door.wait_line(&["client connected", "user=version-1 "]);
    let older = "version-1 rsa-key pss-signed own-ca";
    assert_eq!(admitted(&door, door.at[0], "-tls1_2", &format!("{older} short-key by-version-1")), older);

    // The client of rustls takes no server of version 1.
    assert!(door.reload(&[("DIR/server.", "DIR/a/server.")]).0);
    assert_needs_its_key(&door);
}

/// Checks that a copy of a device's certificate is useless with another key.
fn assert_needs_its_key(door: &Door) {
    let (ecdsa, pss) = (SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::from(0x0809));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let certificate = |name| CertificateDer::from_pem_file(door.path(&format!("{name}.crt"))).expect("PEM");
    for (version, name, holder, scheme) in [
        (&TLS12, "version-1", "version-1", ecdsa),
        (&TLS12, "version-1", "stranger", ecdsa),
        (&TLS13, "own-1", "own-1", ecdsa),
        (&TLS13, "own-1", "stranger", ecdsa),
        (&TLS13, "pss-key", "rsa-key", pss),
    ] {
        let key = PrivateKeyDer::from_pem_file(door.path(&format!("{holder}.key"))).expect("PEM");
        let key = provider.key_provider.load_private_key(key).expect("a key");
        let signer = key.choose_scheme(&[ecdsa, SignatureScheme::RSA_PSS_SHA256]).expect("a scheme");
        let own = CertifiedKey::new(vec![certificate(name)], Arc::new(FixedScheme(signer.into(), scheme)));
        let mut roots = RootCertStore::empty();
        roots.add(certificate("a/ca")).expect("an authority");
        let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[version])
            .expect("a version of the provider")
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        let error = Peer::connect(tls(door.at[0], "localhost", config), "").err().map(|it| it.to_string());
        let wanted = (name != holder).then_some("received fatal alert: DecryptError");
        assert_eq!(error.as_deref(), wanted, "{name} with the key of {holder}");
    }
}

/// A key whose signatures bear the name of one scheme, which rustls need not know.
#[derive(Clone, Debug)]
struct FixedScheme(Arc<dyn Signer>, SignatureScheme);

impl SigningKey for FixedScheme {
    fn choose_scheme(&self, _offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        Some(Box::new(self.clone()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::Anonymous
    }
}

impl Signer for FixedScheme {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.0.sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        self.1
    }
}

#[test]
fn newest_revocation_list_of_each_issuer_counts_wherever_it_stands() {
    let door = files("lists");
    door.copy("old.crl", "revoked");
    let door = door.start(&listener(0, "crl = \"DIR/revoked\"\n#LEGACY"));
    let read = |name: &str| fs::read_to_string(door.path(&format!("{name}.crl"))).expect("a list");
    let put = |file: &[u8]| {
        fs::write(door.path("revoked"), file).expect("a writable directory");
        door.reload(&[])
    };
    let admitted = |devices| admitted(&door, door.at[0], "-tls1_3", devices);
    let check_table = || {
        for (lists, devices, wanted) in [
            ("old new", "lamp pump version-1", "lamp"),
            ("new old", "lamp pump by-successor by-branch", "lamp"),
            ("new same-second old", "lamp pump", "lamp pump"),
            ("new plain", "pump north", "pump"),
            ("false new", "lamp pump", "lamp"),
            ("false", "lamp", ""),
            ("successor new", "lamp pump by-successor", "lamp by-successor"),
            ("branch no-crl-sign", "by-branch by-no-crl-sign", "by-branch"),
            ("branch branch-new", "by-branch", ""),
            ("south north", "lamp pump north", "lamp"),
            ("south", "pump north", "pump"),
            ("south old", "lamp north", "north"),
        ] {
            let (is_done, said) = put(lists.split(' ').map(read).collect::<String>().as_bytes());
            assert!(is_done, "{lists}: {said}");
            assert_eq!(admitted(devices), wanted, "{lists}");
        }
    };
    check_table();
    door.wait_line(&["revocation lists are ignored", "lists=1"]);
    assert!(door.reload(&[("#LEGACY", "legacy_certificates = true")]).0);
    check_table();
    assert_eq!(admitted("version-1"), "version-1");

    let forms: [fn(String) -> Vec<u8>; 3] = [
        |pem| format!("\u{feff}{}", pem.replace('\n', "\r\n")).into(),
        |pem| pem.trim_end().into(),
        |pem| CertificateRevocationListDer::from_pem_slice(pem.as_bytes()).expect("PEM").to_vec(),
    ];
    for (n, form) in forms.into_iter().enumerate() {
        assert!(put(&["old", "new"].map(read).map(form).concat()).0, "form {n}");
        assert_eq!(admitted("lamp pump"), "lamp", "form {n}");
    }
    let (is_done, said) = put(["new", "delta"].map(read).concat().as_bytes());
    assert!(!is_done && said.contains("UnsupportedDeltaCrl"), "{said}");
    assert_eq!(admitted("lamp pump"), "lamp");
}
