//! A configuration file that has only `data_dir` and `invitation`. It stands for the file that the invitation has left in
//! that directory, so a service with a fixed command line can join a cluster.

use std::path::{Path, PathBuf};

use super::error::ConfigError;
use super::tree::{self, Table};
use super::{kind, read_text};

const KEY: &str = "invitation";

/// The contents of such a file.
pub(crate) struct InvitationFile {
    pub(crate) invitation: String,
    pub(crate) data_dir: PathBuf,
}

impl InvitationFile {
    /// The folder of a data directory that has the inherited files, and the configuration in it.
    pub(crate) const FOLDER: &str = "invited";
    pub(crate) const FILE: &str = "flockmq.toml";

    /// Returns `None` for any other file, and for one with an error.
    pub(crate) fn read(file: &Path) -> Option<Self> {
        // A pipe can be read only once.
        file.is_file().then(|| Self::of(&parse(file).ok()?))?
    }

    fn of(root: &Table) -> Option<Self> {
        let (invitation, data_dir) =
            (kind::text(root.get(KEY)?).ok()?, kind::path(root.get("data_dir")?).ok()?);
        (root.len() == 2).then_some(Self { invitation, data_dir })
    }
}

/// Reads a configuration file, or the one that it stands for.
pub(super) fn read_file(file: &Path) -> Result<Table, ConfigError> {
    let root = parse(file)?;
    let Some(node) = root.get(KEY) else { return Ok(root) };
    let refused = |problem: &str| ConfigError::new(&node.origin, KEY, problem);
    let alone =
        "needs data_dir, and no other key: the settings are in invited/flockmq.toml of that directory";
    let folder =
        InvitationFile::of(&root).ok_or_else(|| refused(alone))?.data_dir.join(InvitationFile::FOLDER);
    if folder.join(InvitationFile::FILE).try_exists().is_ok_and(|exists| !exists) {
        return Err(refused("has not been used yet: start the node"));
    }
    parse(&folder.join(InvitationFile::FILE))
}

fn parse(file: &Path) -> Result<Table, ConfigError> {
    tree::parse_file(&file.display().to_string(), &read_text(file)?)
}
