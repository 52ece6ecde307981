use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;

use super::demo::{Authority, Issued};
use super::{Certificates, Loaded, Settings, UserNameField, Watcher, user_name};
use crate::metrics::Metrics;
use crate::net::clock;

const DAY_MS: u64 = 86_400_000;

struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    /// Writes a new file and moves it into place, so that its fingerprint differs within one clock tick, too.
    fn put(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let (new, path) = (self.0.path().join("new"), self.0.path().join(name));
        fs::write(&new, bytes).unwrap();
        fs::rename(new, &path).unwrap();
        path
    }

    fn settings(&self, cert: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Settings {
        Settings::new(self.put("server.crt", cert), self.put("server.key", key))
    }
}

fn server(unix_ms: u64) -> Issued {
    Authority::new("test", unix_ms).unwrap().server(&["localhost".to_owned()]).unwrap()
}

#[test]
fn tls_files_are_read_as_people_save_them() {
    let (folder, Issued { cert, key, .. }) = (Folder::new(), server(clock::unix_ms()));
    let forms: [fn(&str) -> String; 6] = [
        |pem| pem.replace('\n', "\r\n"),
        |pem| format!("\u{feff}{pem}"),
        |pem| pem.trim_end().to_owned(),
        |pem| pem.replace('\n', " \n\t"),
        |pem| format!("Bag Attributes\n    friendlyName: broker\n{pem}\n\n"),
        |pem| format!("0 s:CN = localhost\n{pem}"),
    ];
    for (n, form) in forms.iter().enumerate() {
        assert_eq!(Loaded::read(&folder.settings(form(&cert), form(&key)), &[]).err(), None, "form {n}");
    }
    let both = format!("{key}{cert}");
    assert_eq!(Loaded::read(&folder.settings(&both, &both), &[]).err(), None, "one file for both");
    let cert = CertificateDer::from_pem_slice(cert.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    assert_eq!(Loaded::read(&folder.settings(&cert, key.secret_der()), &[]).err(), None, "DER");
}

#[test]
fn unusable_tls_file_is_named_with_its_fault() {
    let (folder, own, other) = (Folder::new(), server(clock::unix_ms()), server(clock::unix_ms()));
    let encrypted = own.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    for (cert, key, wanted) in [
        (
            own.cert.as_str(),
            other.key.as_str(),
            "server.key: the key does not belong to the first certificate",
        ),
        (&own.key, &own.cert, "server.crt: expected complete blocks \"-----BEGIN CERTIFICATE-----\""),
        (&own.cert[..200], &own.key, "server.crt: expected complete blocks"),
        (&own.cert, "", "server.key: expected a complete block"),
        (&own.cert, &encrypted, "server.key: the key is protected by a password"),
        (&own.key.replace("PRIVATE KEY", "CERTIFICATE"), &own.key, "server.crt: a certificate is damaged"),
    ] {
        let error = Loaded::read(&folder.settings(cert, key), &[]).unwrap_err().to_string();
        assert!(error.contains(wanted), "{error}");
    }
    let directory = Settings::new(folder.0.path().to_owned(), folder.0.path().to_owned());
    assert_eq!(Loaded::read(&directory, &[]).unwrap_err().problem, "expected a regular file");
}

#[test]
fn user_name_comes_from_the_chosen_field() {
    let check = |subject: &[(DnType, &str)], hosts: &[&str], wanted: [Option<&str>; 3]| {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name = DistinguishedName::new();
        subject.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let found: Vec<_> =
            UserNameField::WORDS.iter().map(|(_, it)| user_name(certificate.der(), *it)).collect();
        assert_eq!(found, wanted.map(|name| name.map(str::to_owned)));
    };
    let (cn, o) = (DnType::CommonName, DnType::OrganizationName);
    check(
        &[(o.clone(), "Plant"), (cn.clone(), "pump")],
        &["10.0.0.1", "pump.example.org"],
        [Some("pump"), Some("CN=pump,O=Plant"), Some("pump.example.org")],
    );
    check(&[(cn.clone(), "pump,O=Plant")], &[], [Some("pump,O=Plant"), Some("CN=pump\\,O=Plant"), None]);
    check(&[(o, "#1 ")], &[], [None, Some("O=\\#1\\ "), None]);
    let second = DnType::CustomDnType(vec![2, 5, 4, 3]);
    check(&[(cn, "admin"), (second, "pump")], &[], [None, Some("CN=pump,CN=admin"), None]);
    check(&[], &[], [None; 3]);
}

#[test]
fn distinguished_name_is_the_one_that_openssl_prints() {
    let folder = Folder::new();
    for (mask, subject, common_name) in [
        ("utf8only", "/O=Müller/postalCode=1/CN=lämp", "lämp"),
        ("utf8only", "/O=P/CN=lamp+UID=7", "lamp"),
        ("default", "/O=Müller/CN=lamp_1", "lamp_1"),
        ("MASK:0x800", "/CN=лампа", "лампа"),
    ] {
        folder.put("req.cnf", format!("[req]\ndistinguished_name = dn\nstring_mask = {mask}\n[dn]\n"));
        let openssl = |arguments: String| {
            let mut command = std::process::Command::new("openssl");
            let output = command.args(arguments.split(' ')).current_dir(folder.0.path()).output();
            let output = output.expect("openssl starts: run scripts/setup-tests first");
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        let key = "-newkey ed25519 -nodes -keyout key.pem";
        let der = openssl(format!(
            "req -x509 -config req.cnf {key} -utf8 -multivalue-rdn -outform DER -subj {subject}"
        ));
        folder.put("cert.der", &der);
        let printed = openssl("x509 -inform DER -in cert.der -noout -subject -nameopt RFC2253".to_owned());
        let name = |field| user_name(&der, field).unwrap();
        assert_eq!(
            format!("subject={}\n", name(UserNameField::DistinguishedName)),
            String::from_utf8(printed).unwrap()
        );
        assert_eq!(name(UserNameField::CommonName), common_name);
    }
}

#[test]
fn watcher_swaps_steady_files_and_keeps_the_old_ones_while_the_new_are_broken() {
    let now = clock::unix_ms() / 1_000 * 1_000;
    let (folder, old, new) = (Folder::new(), server(now - 700 * DAY_MS), server(now));
    let certificates =
        Certificates::new("tls", Loaded::read(&folder.settings(&old.cert, &old.key), &[]).unwrap());
    let metrics = Arc::new(Metrics::new());
    let watcher = Watcher::new(&metrics);
    watcher.add(&certificates);
    let first = certificates.server_config();
    let poll = |at| {
        watcher.poll(at);
        let text = metrics.encode().unwrap();
        let value = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name)).unwrap();
            line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
        };
        (
            value("flockmq_tls_certificate_days_left{"),
            value("flockmq_tls_files_broken{"),
            watcher.alarms().len(),
        )
    };
    assert_eq!(poll(now), (30.0, 0.0, 0));
    assert_eq!(poll(now + 31 * DAY_MS), (-1.0, 0.0, 1), "expired");

    folder.put("server.crt", &new.cert);
    assert_eq!(poll(now), (30.0, 0.0, 0), "the key may follow");
    assert_eq!([poll(now), poll(now)], [(30.0, 1.0, 1); 2]);
    assert!(Arc::ptr_eq(&first, &certificates.server_config()));

    folder.put("server.key", &new.key);
    poll(now);
    assert_eq!(poll(now), (730.0, 0.0, 0));
    assert!(!Arc::ptr_eq(&first, &certificates.server_config()));
}
