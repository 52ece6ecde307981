//! Writes the configuration that does the same as one of mosquitto. Reads files only through [`Host`].

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::visible::visible;

use super::bridge::{self, BridgeSession};
use super::draft::{CopiedFile, Draft, quoted, quoted_path};
use super::host::Host;
use super::launch::Launch;
use super::lines::{self, ImportError, Note, Weight};
use super::listener::Carried;
use super::setup::Setup;
use super::{access, addresses, cluster, general};

/// The choices that mosquitto's files do not make.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The directory for the data and for copies of the password and ACL files. Without one, the configuration
    /// names mosquitto's own files.
    pub directory: Option<&'a Path>,
    /// Candidates for `http.bind`. The first whose port no listener has is taken.
    pub http: &'a [SocketAddr],
}

/// A configuration of mosquitto, translated.
pub struct Translation {
    /// The text of `flockmq.toml`.
    pub config: String,
    /// The lines that the text does not express, by file and line.
    pub notes: Vec<Note>,
    /// The files of users, rules and authorities for the target directory.
    pub files: Vec<CopiedFile>,
    /// mosquitto's persistence file, if it keeps one.
    pub database: Option<PathBuf>,
    /// The configured `data_dir`, if there is one.
    pub data_dir: Option<PathBuf>,
    /// The value of `persistent_client_expiration`.
    pub session_expiry_seconds_max: Option<u32>,
}

impl Translation {
    /// Translates the configuration in `file`. Its relative paths begin at `working_directory`.
    ///
    /// # Errors
    /// A file is unreadable, a line is one that mosquitto refuses too, or no listener is left.
    pub fn new(
        host: &dyn Host,
        file: &Path,
        working_directory: &Path,
        target: Target<'_>,
    ) -> Result<Self, ImportError> {
        Self::of_launch(host, file, working_directory, target, &Launch::default())
    }

    /// Like [`Translation::new`], for a mosquitto whose version, flags or open ports are known.
    ///
    /// # Errors
    /// As for `new`.
    pub fn of_launch(
        host: &dyn Host,
        file: &Path,
        working_directory: &Path,
        target: Target<'_>,
        launch: &Launch,
    ) -> Result<Self, ImportError> {
        Import::new(host, file, working_directory, target, launch).map(|import| import.translation)
    }
}

/// A translation with the sessions whose messages its bridges take over.
pub struct Import {
    /// The configuration.
    pub translation: Translation,
    /// The local sessions of its bridges.
    pub bridges: Vec<BridgeSession>,
}

impl Import {
    /// Translates a configuration.
    ///
    /// # Errors
    /// As for [`Translation::of_launch`].
    pub fn new(
        host: &dyn Host,
        file: &Path,
        working_directory: &Path,
        target: Target<'_>,
        launch: &Launch,
    ) -> Result<Self, ImportError> {
        let mut setup = Setup::new(file, &lines::read(host, file, working_directory)?, launch)?;
        let mut draft = Draft {
            host,
            version: setup.version,
            directory: working_directory,
            target: target.directory,
            notes: std::mem::take(&mut setup.notes),
            files: Vec::new(),
            text: String::new(),
        };
        let database = general::database(&draft, &setup.general)?;
        let data_dir = database.as_ref().map(|database| match target.directory {
            Some(directory) => directory.join("data"),
            None => database.with_file_name("flockmq"),
        });
        write(&mut draft, &setup, launch, target.http)?;
        cluster::write(&mut draft, &setup)?;
        let bridges = bridge::write_all(&mut draft, &setup)?;
        let Draft { mut notes, files, text, .. } = draft;
        notes.sort_cold_by(|a, b| (&a.place, &a.text).cmp(&(&b.place, &b.text)));
        notes.dedup();
        let mut config = format!(
            "# Written by `flockmq import mosquitto` from {}, as mosquitto {} reads it\n",
            visible(&file.to_string_lossy()),
            setup.version
        );
        config.extend(notes.iter().map(|note| format!("# {note}\n")));
        config.extend(data_dir.iter().map(|path| format!("\ndata_dir = {}\n", quoted_path(path))));
        config.push_str(&text);
        let session_expiry_seconds_max = general::session_expiry_seconds_max(&setup.general)?;
        let translation =
            Translation { config, notes, files, database, data_dir, session_expiry_seconds_max };
        Ok(Self { translation, bridges })
    }
}

fn write(
    draft: &mut Draft<'_>,
    setup: &Setup,
    launch: &Launch,
    http: &[SocketAddr],
) -> Result<(), ImportError> {
    let mut sections = general::sections(draft, &setup.general, launch)?;
    let mut listeners = Vec::new();
    for (number, listener) in (1..).zip(&setup.listeners) {
        let carried = Carried::new(draft, setup, listener, number, launch);
        listeners.extend(draft.keep(carried, "listener")?);
    }
    if listeners.is_empty() {
        let reasons = draft.notes.iter().filter(|note| note.weight == Weight::Missing);
        let reasons: String = reasons.map(|note| format!("; {note}")).collect();
        return Err(ImportError(format!("no listener can be converted{reasons}")));
    }
    let binds: Vec<_> = listeners.iter().flat_map(|it| &it.binds).collect();
    addresses::compare(draft, setup, &binds, launch);
    let (auth, sources) = access::translate(draft, setup, &mut listeners)?;
    listeners.iter().for_each(|listener| listener.write(draft));
    draft.write_section("[auth]", &auth);
    sources.iter().for_each(|source| draft.write_section("[[auth.source]]", source));
    let http = http.iter().find(|address| listeners.iter().all(|it| it.origin.port != address.port()));
    let http =
        http.ok_or_else(|| ImportError("the HTTP port is in use: choose another with --http".to_owned()))?;
    sections.entry("http").or_default().insert("bind", quoted(&http.to_string()));
    for (name, keys) in &sections {
        draft.write_section(&format!("[{name}]"), keys);
    }
    Ok(())
}
