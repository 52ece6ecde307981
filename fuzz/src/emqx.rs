//! The files of EMQX. Each target puts the input in one place of an otherwise valid installation.

use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use flockmq_import::emqx::{Archive, Request, Translation};
use flockmq_import::mosquitto::Host;

const TABLES: [&str; 7] = [
    "emqx_authn_mnesia",
    "emqx_authn_scram_mnesia",
    "emqx_acl",
    "emqx_banned",
    "emqx_app",
    "emqx_admin",
    "emqx_retainer_message",
];

/// A machine with `emqx.conf`, on which every other file has the second contents.
struct Files<'a>(&'a [u8], Option<&'a [u8]>);

impl Host for Files<'_> {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let found = if file.ends_with("emqx.conf") { Some(self.0) } else { self.1 };
        let found = found.filter(|_| file.extension().is_none_or(|it| it != "hocon"));
        found.map(<[u8]>::to_vec).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn resolve(&self, _: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    fn has_ipv6(&self) -> bool {
        true
    }
}

/// HOCON. A form feed may start the contents of the files that it names, such as a bootstrap file.
pub fn config(input: &[u8]) {
    let mut files = input.splitn(2, |byte| *byte == 0x0C);
    import(&Files(files.next().unwrap_or_default(), files.next()), None);
}

/// `acl.conf`.
pub fn acl(input: &[u8]) {
    import(&Files(b"", Some(input)), None);
}

/// A rule's statement. A form feed may start the payload template of its action.
pub fn sql(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let (sql, payload) = text.split_once('\x0c').unwrap_or((&text, ""));
    let action = serde_json::json!({ "function": "republish", "args": { "topic": "out/${topic}", "payload": payload } });
    let config =
        serde_json::json!({ "rule_engine": { "rules": { "r": { "sql": sql, "actions": [action] } } } });
    import(&Files(config.to_string().as_bytes(), None), None);
}

/// An archive, and a table within one. The table is the first whose name the input has.
pub fn archive(input: &[u8]) {
    const CONFIG: &[u8] = b"authorization.sources = [{type = built_in_database}], authentication = [\
        {mechanism = password_based, backend = built_in_database}, {mechanism = scram, backend = built_in_database}]";
    let text = String::from_utf8_lossy(input);
    let table = TABLES.into_iter().find(|it| text.contains(it)).unwrap_or(TABLES[0]);
    let mut files = tar::Builder::new(Vec::new());
    for (name, contents) in
        [("export/META.hocon".to_owned(), &[][..]), (format!("export/mnesia/{table}"), input)]
    {
        let mut header = tar::Header::new_gnu();
        header.set_size(contents.len() as u64);
        files.append_data(&mut header, name, contents).expect("memory takes it");
    }
    for unpacked in [input, &files.into_inner().expect("memory takes it")] {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        packed.write_all(unpacked).expect("memory takes it");
        if let Ok(archive) =
            Archive::read(Path::new("export"), &packed.finish().expect("memory takes it")[..])
        {
            import(&Files(CONFIG, None), Some(&archive));
        }
    }
}

/// The input may be refused. Otherwise the result is TOML with a listener, and no note has a control character.
fn import(host: &Files<'_>, archive: Option<&Archive>) {
    let request = Request {
        host,
        config: Path::new("/old/etc/emqx.conf"),
        variables: &[],
        archive,
        directory: Path::new("/new"),
        http: None,
        check: &|text| text.parse::<toml::Table>().map(drop).map_err(|error| error.to_string()),
    };
    let Ok(Translation { config, notes, .. }) = Translation::new(request) else { return };
    let parsed = config.parse::<toml::Table>();
    assert!(parsed.as_ref().is_ok_and(|it| it["listener"].is_array()), "{parsed:?} of\n{config}");
    assert!(notes.iter().all(|note| !note.to_string().contains(char::is_control)), "{notes:?}");
}
