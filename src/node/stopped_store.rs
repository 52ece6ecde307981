//! The store of a stopped node, wherever it is, for `flockmq store`.

use std::io::{BufRead, Write};
use std::path::PathBuf;

use flockmq_storage::{self as storage, EngineError, Findings};

use super::backing::{Purpose, open_remote};
use super::{check_store, export_store, import_store, moment};
use crate::config::{Config, StoreSettings};

/// The place of a store that no node is using.
pub(crate) enum StoppedStore {
    Directory(PathBuf),
    Remote(Box<Config>, Box<StoreSettings>),
}

impl StoppedStore {
    /// The store that a configuration names, if any.
    pub(crate) fn of(config: Config) -> Option<Self> {
        match config.store.clone() {
            Some(store) => Some(Self::Remote(Box::new(config), Box::new(store))),
            None => config.data_dir.map(Self::Directory),
        }
    }

    pub(crate) fn check(&self) -> Result<Findings, EngineError> {
        match self {
            Self::Directory(path) => check_store(path),
            Self::Remote(config, store) => {
                storage::check_remote(&*open_remote(config, store, Purpose::Inspect)?, moment())
            }
        }
    }

    pub(crate) fn export(&self, out: &mut dyn Write) -> Result<Findings, EngineError> {
        match self {
            Self::Directory(path) => export_store(path, out),
            Self::Remote(config, store) => {
                storage::export_remote(&*open_remote(config, store, Purpose::Inspect)?, moment(), out)
            }
        }
    }

    pub(crate) fn import(&self, text: &mut dyn BufRead) -> Result<usize, EngineError> {
        match self {
            Self::Directory(path) => import_store(path, text),
            Self::Remote(config, store) => {
                storage::import_remote(&*open_remote(config, store, Purpose::Own)?, moment(), text)
            }
        }
    }
}
