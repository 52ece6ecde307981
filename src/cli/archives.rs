//! Runs `backup create` and `doctor --bundle` inside a node, for the dashboard's downloads.

use std::path::Path;

use tokio::runtime::Handle;

use super::{api, backup, doctor};
use crate::node::{ArchiveKind, LocalApi};

/// The words for the node in errors, where a command has its address.
const ADDRESS: &str = "this node";

/// Writes an archive and returns its warnings. Must run on a blocking thread of the node's runtime.
pub(super) fn write(kind: ArchiveKind, node: LocalApi, path: &Path) -> Result<Vec<String>, String> {
    Handle::current().block_on(api::OWN_NODE.scope(node, async {
        match kind {
            ArchiveKind::Backup => backup::write(ADDRESS, path).await,
            ArchiveKind::Doctor => doctor::write_bundle(ADDRESS, path).await.map(|()| Vec::new()),
        }
    }))
}
