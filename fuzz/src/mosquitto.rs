//! The files of mosquitto. The input is read as `mosquitto.db`, and as up to four files that form feeds separate:
//! `mosquitto.conf`, `passwd`, `acl` and an included file.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use flockmq::auth::{AclFile, Credentials};
use flockmq::mosquitto::{Contents, Database, Host, Target, Translation};

const NAMES: [&str; 4] = ["mosquitto.conf", "passwd", "acl", "included.conf"];

/// A machine that has only the input's files, in every directory.
struct Files<'a>(&'a [u8]);

impl Host for Files<'_> {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let mut files = NAMES.iter().zip(self.0.split(|byte| *byte == 0x0C));
        let found = files.find(|(name, _)| file.ends_with(name));
        found.map(|(_, bytes)| bytes.to_vec()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(vec![directory.join("included.conf")])
    }

    fn resolve(&self, _: &str) -> Vec<IpAddr> {
        vec![Ipv4Addr::LOCALHOST.into()]
    }

    fn has_ipv6(&self) -> bool {
        true
    }
}

/// Imports the input in every role. It may be refused; if not, the result must be usable.
pub fn check(input: &[u8]) {
    if let Ok(database) = Database::parse(input) {
        let tally = Contents::new(&database, None).tally;
        assert!(tally.sessions != 0 || tally.subscriptions + tally.waiting == 0, "{tally}");
    }
    let http = [SocketAddr::from((Ipv4Addr::LOCALHOST, 8080))];
    let target = Target { directory: Some(Path::new("/new")), http: &http };
    let Ok(translation) = Translation::new(&Files(input), Path::new(NAMES[0]), Path::new("/old"), target)
    else {
        return;
    };
    let config = translation.config.parse::<toml::Table>();
    assert!(
        config.as_ref().is_ok_and(|it| it["listener"].is_array()),
        "{config:?} of\n{}",
        translation.config
    );
    for note in &translation.notes {
        assert!(!note.to_string().contains(char::is_control), "{note:?}");
    }
    for file in &translation.files {
        let name = file.path.to_string_lossy();
        if name.starts_with("/new/acl") {
            AclFile::parse(&file.text).expect("a node reads the copied ACL file");
        } else if name.starts_with("/new/passwords") {
            Credentials::parse(&file.text).expect("a node reads the copied password file");
        }
    }
}
