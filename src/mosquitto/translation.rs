//! Writes the configuration that does the same as one of mosquitto. Reads files only through [`Host`].

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use flockmq_auth::AclFile;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::visible::visible;

use super::host::Host;
use super::lines::{self, ImportError, Note, Weight};
use super::passwords;
use super::setup::{Keys, Listener, Named, Setup, quoted, quoted_path};

/// The choices that mosquitto's files do not make.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The directory for the data and for copies of the password and ACL files. Without one, the configuration
    /// names mosquitto's own files.
    pub directory: Option<&'a Path>,
    /// Candidates for `http.bind`. The first whose port no listener has is taken.
    pub http: &'a [SocketAddr],
}

/// A file that the configuration names and the caller has to write.
#[derive(Clone)]
pub struct CopiedFile {
    /// The path in the target directory.
    pub path: PathBuf,
    /// The contents.
    pub text: String,
}

/// A configuration of mosquitto, translated.
pub struct Translation {
    /// The text of `flockmq.toml`.
    pub config: String,
    /// The lines that the text does not express, by file and line.
    pub notes: Vec<Note>,
    /// The password and ACL files for the target directory.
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
        let mut setup = Setup::new(&lines::read(host, file, working_directory)?, working_directory)?;
        let mut draft = Draft {
            host,
            working_directory,
            target,
            notes: std::mem::take(&mut setup.notes),
            files: Vec::new(),
            password_files: BTreeMap::new(),
            text: String::new(),
        };
        let database = setup.database();
        let data_dir = database.as_ref().map(|database| match target.directory {
            Some(directory) => directory.join("data"),
            None => database.with_file_name("flockmq"),
        });
        draft.write(&mut setup)?;
        let Draft { mut notes, files, text, .. } = draft;
        notes.sort_cold_by(|a, b| (&a.place, &a.text).cmp(&(&b.place, &b.text)));
        notes.dedup();
        let mut config =
            format!("# Written by `flockmq import mosquitto` from {}\n", visible(&file.to_string_lossy()));
        config.extend(notes.iter().map(|note| format!("# {note}\n")));
        config.extend(data_dir.iter().map(|path| format!("\ndata_dir = {}\n", quoted_path(path))));
        config.push_str(&text);
        let session_expiry_seconds_max = setup.session_expiry_seconds_max;
        Ok(Self { config, notes, files, database, data_dir, session_expiry_seconds_max })
    }
}

/// The configuration while it is written.
struct Draft<'a> {
    host: &'a dyn Host,
    working_directory: &'a Path,
    target: Target<'a>,
    notes: Vec<Note>,
    files: Vec<CopiedFile>,
    /// The configured path for each of mosquitto's password files.
    password_files: BTreeMap<PathBuf, PathBuf>,
    text: String,
}

impl Draft<'_> {
    fn write(&mut self, setup: &mut Setup) -> Result<(), ImportError> {
        let mut listeners = std::mem::take(&mut setup.listeners);
        listeners.iter_mut().for_each(|listener| self.settle_tls(listener));
        listeners.retain(|listener| !listener.is_left_out);
        let acl_file = self.choose_acl_file(&mut listeners);
        let logins = listeners.iter().map(|listener| self.login(listener)).collect::<Result<Vec<_>, _>>()?;
        let Some(first) = logins.first() else {
            let reasons = self.notes.iter().filter(|note| note.weight == Weight::Missing);
            let reasons: String = reasons.map(|note| format!("; {note}")).collect();
            return Err(ImportError(format!("no listener can be carried over{reasons}")));
        };
        let is_uniform = logins.iter().all(|login| login == first);
        for (listener, login) in listeners.iter().zip(&logins) {
            self.write_listener(listener, if is_uniform { None } else { Some(login) })?;
        }
        let mut auth =
            if is_uniform { first.clone() } else { Keys::from([("allow_anonymous", false.to_string())]) };
        // mosquitto lets any user resume any session.
        auth.insert("bind_sessions", false.to_string());
        if let Some(file) = acl_file {
            auth.insert("acl_file", quoted_path(&self.take_acl_file(&file, &listeners)?));
            auth.extend([("subscribe", quoted("grant")), ("forbidden_will", quoted("drop"))]);
        } else if setup.has_unknown_plugin {
            auth.insert("no_match", quoted("deny"));
        }
        self.write_section("[auth]", &auth);
        let is_free =
            |address: &&SocketAddr| listeners.iter().all(|listener| listener.port != address.port());
        let http = self.target.http.iter().find(is_free);
        let http =
            http.ok_or_else(|| ImportError("the HTTP port is taken: choose another with --http".to_owned()))?;
        setup.sections.entry("http").or_default().insert("bind", quoted(&http.to_string()));
        for (name, keys) in &setup.sections {
            self.write_section(&format!("[{name}]"), keys);
        }
        Ok(())
    }

    fn write_section(&mut self, header: &str, keys: &Keys) {
        if !keys.is_empty() {
            self.text.push_str(&format!("\n{header}\n"));
            self.text.extend(keys.iter().map(|(key, value)| format!("{key} = {value}\n")));
        }
    }

    fn note(&mut self, listener: &Listener, weight: Weight, text: &str) {
        self.notes.extend(listener.line.as_ref().map(|line| line.note(weight, text)));
    }

    /// Completes the keys of `[listener.tls]`, or clears them for a listener without TLS.
    fn settle_tls(&mut self, listener: &mut Listener) {
        if listener.is_left_out {
            return;
        }
        let asks_clients = listener.requires_certificate || listener.tls.contains_key("user_name");
        let parts = ["cert", "key"].iter().filter(|key| listener.tls.contains_key(*key)).count();
        let obstacle = match (parts, &listener.ca_file) {
            (0, _) if !asks_clients => return listener.tls.clear(),
            (0 | 1, _) => "TLS needs both certfile and keyfile",
            _ if listener.port == 0 => "a Unix socket has no TLS",
            (_, None) if asks_clients => "client certificates need their authorities in one cafile",
            (_, Some(file)) if asks_clients => {
                let text = "client certificates of X.509 version 1 are refused; `openssl x509 -text -in FILE` shows the version";
                self.notes.push(file.line.note(Weight::Remark, text));
                return listener
                    .tls
                    .extend([("client_ca", quoted_path(&file.path)), ("client_cert", quoted("required"))]);
            }
            (_, file) => {
                let text = "clients are not asked for certificates; intermediate certificates of the server belong in certfile";
                self.notes.extend(file.as_ref().map(|file| file.line.note(Weight::Remark, text)));
                listener.tls.remove("crl");
                return;
            }
        };
        listener.is_left_out = true;
        self.note(listener, Weight::Missing, &format!("{obstacle}, so this listener is left out"));
    }

    /// Picks the first ACL file, because rules apply to the whole node. Removes the listeners that have another
    /// one, whose clients might gain rights.
    fn choose_acl_file(&mut self, listeners: &mut Vec<Listener>) -> Option<Named> {
        let chosen = listeners.iter().find_map(|listener| listener.security.acl_file.clone())?;
        listeners.retain(|listener| match &listener.security.acl_file {
            Some(own) if own.path == chosen.path => true,
            Some(own) => {
                let text = "a node has one acl_file for all listeners, so this listener is left out";
                self.notes.push(own.line.note(Weight::Missing, text));
                false
            }
            None => {
                self.note(
                    listener,
                    Weight::Missing,
                    "the acl_file of another listener restricts this one too",
                );
                true
            }
        });
        Some(chosen)
    }

    fn read(&self, file: &Named) -> Result<String, ImportError> {
        let unreadable = |error| file.line.error(format!("cannot read {}: {error}", file.path.display()));
        Ok(lines::text_of(&self.host.read(&file.path).map_err(unreadable)?))
    }

    /// Returns the path to configure for a file: that of its copy, if there is a target directory.
    fn place(&mut self, file: &Named, name: &str, text: String) -> PathBuf {
        let Some(directory) = self.target.directory else { return file.path.clone() };
        self.files.push(CopiedFile { path: directory.join(name), text });
        directory.join(name)
    }

    fn take_acl_file(&mut self, file: &Named, listeners: &[Listener]) -> Result<PathBuf, ImportError> {
        let text = self.read(file)?;
        let wrong = |(line, error)| ImportError(format!("{}:{line}: {error}", file.path.display()));
        let is_unproven =
            |it: &Listener| it.security.password_file.is_none() && !it.tls.contains_key("user_name");
        if AclFile::parse(&text).map_err(wrong)?.asks_for_user() && listeners.iter().any(is_unproven) {
            let text = "on a listener without a password_file, a client counts as anonymous whatever user name it gives";
            self.notes.push(file.line.note(Weight::Missing, text));
        }
        Ok(self.place(file, "acl", text))
    }

    /// The keys that decide who may connect to a listener.
    fn login(&mut self, listener: &Listener) -> Result<Keys, ImportError> {
        let allow_anonymous = listener.security.allow_anonymous.unwrap_or(false);
        let mut keys = Keys::from([("allow_anonymous", allow_anonymous.to_string())]);
        let Some(file) = &listener.security.password_file else { return Ok(keys) };
        if !self.password_files.contains_key(&file.path) {
            let (text, notes) = passwords::usable(&file.path, &self.read(file)?);
            self.notes.extend(notes);
            let name = match self.password_files.len() {
                0 => "passwords".to_owned(),
                earlier => format!("passwords-{}", earlier + 1),
            };
            let path = self.place(file, &name, text);
            self.password_files.insert(file.path.clone(), path);
        }
        keys.insert("password_file", quoted_path(&self.password_files[&file.path]));
        Ok(keys)
    }

    /// Writes one `[[listener]]` for each of the listener's addresses.
    fn write_listener(&mut self, listener: &Listener, login: Option<&Keys>) -> Result<(), ImportError> {
        let mut keys = listener.keys.clone();
        let transport = match (listener.is_websocket, listener.tls.is_empty()) {
            _ if listener.port == 0 => "unix",
            (false, true) => "tcp",
            (false, false) => "tls",
            (true, true) => "ws",
            (true, false) => "wss",
        };
        if listener.is_websocket && listener.port == 0 {
            self.note(listener, Weight::Missing, "a Unix socket serves MQTT without WebSocket");
        } else if listener.is_websocket {
            keys.insert("path", quoted("*"));
            if !listener.origins.is_empty() {
                keys.insert("allowed_origins", format!("[{}]", listener.origins.join(", ")));
            }
        }
        keys.insert("type", quoted(transport));
        for bind in self.binds(listener)? {
            keys.insert("bind", bind);
            self.write_section("[[listener]]", &keys);
            self.write_section("[listener.tls]", &listener.tls);
            self.write_section("[listener.auth]", login.unwrap_or(&Keys::new()));
            self.write_section("[listener.mqtt]", &listener.mqtt);
        }
        Ok(())
    }

    /// The listener's addresses, as TOML text.
    fn binds(&self, listener: &Listener) -> Result<Vec<String>, ImportError> {
        let mut addresses: Vec<IpAddr> = match listener.host.as_deref() {
            Some(path) if listener.port == 0 => {
                return Ok(vec![quoted_path(&self.working_directory.join(path))]);
            }
            None => vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()],
            Some("localhost") => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            Some(name) => name.parse().map_or_else(|_| self.host.resolve(name), |address| vec![address]),
        };
        addresses.sort_cold();
        addresses.dedup();
        addresses.retain(|address| listener.is_ipv6.is_none_or(|is_ipv6| is_ipv6 == address.is_ipv6()));
        if addresses.iter().any(IpAddr::is_ipv4) && !self.host.has_ipv6() {
            addresses.retain(IpAddr::is_ipv4);
        }
        match &listener.line {
            Some(line) if addresses.is_empty() => Err(line.error("the host has no address")),
            _ => Ok(addresses
                .into_iter()
                .map(|it| quoted(&SocketAddr::new(it, listener.port).to_string()))
                .collect()),
        }
    }
}
