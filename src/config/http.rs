//! `[http]`: the node's HTTP server. `[cli]`: the way in which commands reach one.

use std::path::{Path, PathBuf};

use flockmq_http::Settings;

use super::error::ConfigError;
use super::keys::operations as key;
use super::kind::{boolean, path};
use super::section::{Place, Placed, Reader};
use super::tree::{Table, Value};
use super::{Overrides, read_sources, text_file, tls};

/// The section that only commands read.
pub(super) const CLI: &str = key::CLI.section;

/// The values of `[http]` and their source locations.
pub(super) struct Draft {
    pub(super) settings: Settings,
    pub(super) bind: Place,
    /// The source locations of the files that are opened at the start.
    pub(super) files: Vec<Place>,
}

pub(super) fn read(reader: &mut Reader) -> Result<Draft, ConfigError> {
    let mut settings = Settings::default();
    let mut section = reader.section("http")?;
    key::HTTP.read(&mut section, &mut settings)?;
    let bind = section.place_of(key::HTTP_BIND);
    let allow_changes = section.take(key::HTTP_ALLOW_CHANGES, boolean)?;
    if let Some(Placed { value: file, place }) = section.take(key::HTTP_TOKEN_FILE, path)? {
        let text = text_file::read_secret(&file).map_err(|problem| place.error(problem))?;
        settings.set_token(text_file::trim_token(&text)).map_err(|problem| place.error(problem))?;
    }
    let users_file = section.take(key::HTTP_USERS_FILE, path)?;
    let tls = tls::read_http(reader, &mut section)?;
    if let Some(users_file) = &users_file {
        if let Some(allow_changes) = &allow_changes {
            section.warn(&allow_changes.place, "has no effect with http.users_file: the user's role decides");
        }
        if tls.is_none() && !settings.bind.ip().is_loopback() {
            let problem = "passwords and tokens are sent unencrypted: set cert and key in [http.tls]";
            section.warn(&users_file.place, problem);
        }
    } else if !settings.bind.ip().is_loopback() {
        let rights = match allow_changes.as_ref().is_some_and(|it| it.value) {
            true => "read messages, add users and stop this node",
            false => "see clients, topics and settings",
        };
        let problem =
            format!("anyone who reaches this port can {rights} without a login: set http.users_file");
        section.warn_about_access(&bind, &problem);
    }
    reader.close(section);
    let files =
        users_file.iter().map(|it| &it.place).chain(tls.iter().map(|it| &it.place)).cloned().collect();
    settings.allow_changes = allow_changes.map(|placed| placed.value);
    settings.users_file = users_file.map(|placed| placed.value);
    settings.tls = tls.map(|placed| placed.value);
    Ok(Draft { settings, bind, files })
}

/// The defaults of commands that contact a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CliSettings {
    /// The node's address, as for `--node`.
    pub node: Option<String>,
    /// The user to log in as.
    pub user: Option<String>,
    /// The file with that user's password.
    pub password_file: Option<PathBuf>,
    /// The file with a token.
    pub token_file: Option<PathBuf>,
    /// The authorities that the node's certificate is checked against.
    pub cafile: Option<PathBuf>,
    /// Whether the same configuration has `[http.tls]`.
    pub node_has_tls: bool,
}

pub(super) fn read_cli(reader: &mut Reader) -> Result<CliSettings, ConfigError> {
    let mut settings = CliSettings::default();
    key::CLI.read_section(reader, &mut settings)?;
    Ok(settings)
}

/// Reads `[cli]`. The rest of the configuration may be invalid or meant for another machine.
///
/// # Errors
/// The outer error is for a configuration that cannot be read at all, the inner one for a fault in `[cli]`.
pub fn cli_settings(
    file: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Result<CliSettings, ConfigError>, ConfigError> {
    let (mut root, _) = read_sources(file, environment, &Overrides::default())?;
    let http = root.get("http").map(|http| &http.value);
    let node_has_tls = matches!(http, Some(Value::Table(http)) if http.contains_key("tls"));
    let mut reader = Reader::new(root.remove_entry(CLI).into_iter().collect::<Table>());
    Ok(read_cli(&mut reader).and_then(|cli| reader.finish().map(|_| CliSettings { node_has_tls, ..cli })))
}
