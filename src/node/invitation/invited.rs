//! The new node's side of an invitation: fetches the configuration, and keeps it as an ordinary file.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_cluster::{AccessEntry, InvitationToken, Redemption};
use flockmq_runtime::files::{FileMode, read_whole, replace_file};
use flockmq_storage::DataDir;
use parking_lot::Mutex;

use super::{Contents, node_name};
use crate::config::{self, Config, Heir, Inheritance, InvitationFile, Overrides};

const FOLDER: &str = InvitationFile::FOLDER;
const FILE: &str = InvitationFile::FILE;
/// The file with the id of the invitation that was used.
const ID_FILE: &str = "invitation";
const HEAD: &str =
    "# The settings that this node received with its invitation. You may edit them. They include secrets.\n";
const UNKNOWN_FORM: &str =
    "the inviting node responded in an unknown format: run the same release on both machines";

/// The configuration of a node that was invited.
pub(crate) struct Invited {
    directory: PathBuf,
    /// Whether the directory is removed on drop: the node has no data directory, or the invitation has failed.
    is_temporary: bool,
    access: Mutex<Vec<AccessEntry>>,
    /// Whether the invitation has just been accepted, and no node has started with it.
    is_new: AtomicBool,
    /// Sentences for the operator.
    pub(crate) notes: Vec<String>,
}

impl Invited {
    /// Finds the configuration that an invitation has left in a data directory.
    pub(crate) fn stored(data_dir: &Path) -> Option<Self> {
        let stored = Self::at(data_dir.join(FOLDER), false);
        // A file that cannot be read must fail the start, or the node would serve its data without any guard.
        let is_unreadable = stored.directory.is_dir() && stored.file().try_exists().is_err();
        (is_unreadable || stored.file().exists()).then_some(stored)
    }

    /// Uses the value of `--invitation`, unless the data directory has its outcome already.
    pub(crate) async fn accept(
        invitation: &str,
        data_dir: Option<&Path>,
        environment: Vec<(String, String)>,
        flags: &Overrides,
    ) -> Result<Self, String> {
        let parts = invitation.trim().split_once('@');
        let parts = parts.and_then(|(token, address)| Some((InvitationToken::parse(token)?, address)));
        let (token, address) =
            parts.ok_or("the invitation is malformed: copy the whole output of `flockmq invite`")?;
        if let Some(stored) = data_dir.and_then(Self::stored) {
            if read_whole(&stored.directory.join(ID_FILE)).is_ok_and(|id| id != token.id().as_bytes()) {
                return Err(format!(
                    "{} has the settings of another invitation: start without --invitation, give another --data-dir, \
                     or remove that folder",
                    stored.directory.display()
                ));
            }
            return Ok(stored);
        }
        let redemption = Redemption::begin(address, &token).await?;
        let unused = |problem: String| format!("{problem}; the invitation is still valid");
        let _lock = data_dir.map(DataDir::open).transpose().map_err(|error| unused(error.to_string()))?;
        let mut this = Self::create(data_dir).map_err(unused)?;
        let (own, inviter) = (redemption.own.ip(), redemption.inviter.ip());
        let heir = Heir { name: node_name(&token.id()), own, inviter, flags };
        this.rehearse(&heir, &redemption.outline, environment).map_err(unused)?;
        this.write(ID_FILE, &token.id()).map_err(unused)?;

        let contents: Contents =
            serde_json::from_slice(&redemption.claim().await?).map_err(|_| UNKNOWN_FORM)?;
        let access = STANDARD.decode(contents.access).ok().and_then(|bytes| AccessEntry::decode_all(&bytes));
        this.access = access.ok_or(UNKNOWN_FORM)?.into();
        let (text, notes) = heir.settle(contents.configuration, &this.directory)?;
        this.write(FILE, &format!("{HEAD}{text}"))?;
        this.is_new = true.into();
        (this.notes, this.is_temporary) = (notes, data_dir.is_none());
        Ok(this)
    }

    /// The configuration file.
    pub(crate) fn file(&self) -> PathBuf {
        self.directory.join(FILE)
    }

    /// Takes the users, rules and keys that came with the invitation.
    pub(crate) fn take_access(&self) -> Vec<AccessEntry> {
        std::mem::take(&mut *self.access.lock())
    }

    pub(crate) fn take_is_new(&self) -> bool {
        self.is_new.swap(false, Ordering::Relaxed)
    }

    fn at(directory: PathBuf, is_temporary: bool) -> Self {
        Self { directory, is_temporary, access: Mutex::default(), is_new: false.into(), notes: Vec::new() }
    }

    /// Makes a directory that only this user can enter.
    fn create(data_dir: Option<&Path>) -> Result<Self, String> {
        let temporary = || std::env::temp_dir().join(format!("flockmq-{:016x}", rand::random::<u64>()));
        let directory = data_dir.map_or_else(temporary, |it| it.join(FOLDER));
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700);
        let made = builder.recursive(data_dir.is_some()).create(&directory);
        let absolute = made.and_then(|()| std::path::absolute(&directory));
        Ok(Self::at(
            absolute.map_err(|error| format!("cannot create {}: {error}", directory.display()))?,
            true,
        ))
    }

    /// Checks the flags, the variables, the ports and the needed files against the outline.
    fn rehearse(
        &self,
        heir: &Heir<'_>,
        outline: &[u8],
        mut environment: Vec<(String, String)>,
    ) -> Result<(), String> {
        let outline: Inheritance = serde_json::from_slice(outline).map_err(|_| UNKNOWN_FORM)?;
        for (key, path) in &outline.needed {
            let missing =
                |error| format!("{key} is not copied, and {} cannot be read: {error}", path.display());
            fs::File::open(path).map_err(missing)?;
        }
        // Other variables may refer to sections that the outline lacks.
        let outlined = ["__BIND", "__LISTEN", "__ADVERTISE", "__ALLOW_ANONYMOUS"];
        environment.retain(|(name, _)| outlined.iter().any(|end| name.ends_with(end)));
        let file = self.write("outline", &heir.settle(outline, &self.directory)?.0)?;
        let config = config::load(Some(&file), environment, heir.flags);
        _ = fs::remove_file(file); // A leftover outline is harmless.
        try_ports(&config.map_err(|error| error.to_string())?)
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, String> {
        let path = self.directory.join(name);
        replace_file(&path, &[text.as_bytes()], FileMode::OwnerOnly)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(path)
    }
}

impl Drop for Invited {
    fn drop(&mut self) {
        if self.is_temporary {
            _ = fs::remove_dir_all(&self.directory); // The process is ending, and only its user can read the files.
        }
    }
}

fn try_ports(config: &Config) -> Result<(), String> {
    let mqtt = config.server.listeners.iter().map(|listener| ("--listen", listener.bind, false));
    let cluster = config.cluster.iter().map(|cluster| ("--cluster-listen", cluster.listen, true));
    let mut problems = Vec::new();
    for (flag, address, has_udp) in mqtt.chain(cluster).chain([("--http", config.http.bind, false)]) {
        let of_udp = || has_udp.then(|| UdpSocket::bind(address).err()).flatten();
        if let Some(error) = TcpListener::bind(address).err().or_else(of_udp) {
            problems.push(format!("cannot listen on {address}: {error}: give another with {flag} IP:PORT"));
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}
