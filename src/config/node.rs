//! `[node]`: the node's name, zone and threads.

use std::time::Duration;

use super::error::ConfigError;
use super::keys::node as key;
use super::kind::path;
use super::section::Reader;

/// The values of the section.
pub(super) struct Draft {
    pub(super) name: Option<String>,
    pub(super) zone: Option<String>,
    pub(super) waits_for_restore: bool,
    pub(super) takes_cluster_config: bool,
    pub(super) threads: Option<usize>,
    pub(super) batch_interval: Duration,
}

pub(super) fn read(reader: &mut Reader) -> Result<Draft, ConfigError> {
    let mut draft = Draft {
        name: None,
        zone: None,
        waits_for_restore: false,
        takes_cluster_config: true,
        threads: None,
        batch_interval: flockmq_runtime::tasks::BATCH_INTERVAL,
    };
    let mut section = reader.section(key::NODE.section)?;
    key::NODE.read(&mut section, &mut draft)?;
    // The value is only checked here, because `managed` reads it from the tree.
    section.take(key::NODE_FILES_DIR, path)?;
    reader.close(section);
    Ok(draft)
}
