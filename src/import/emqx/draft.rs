//! The configuration, the files and the notes of an import while they are written.

use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::Request;
use super::tree::Node;
use crate::mosquitto::{CopiedFile, Note, Weight};

/// EMQX shows this in place of a secret.
pub(super) const HIDDEN: &str = "******";

/// The keys for secrets, each with the key for a file that has the secret.
const SECRETS: [(&str, &str); 2] = [("password", "password_file"), ("secret", "secret_file")];

/// The installation directories of EMQX's image and packages, each with its place below EMQX's root here.
const INSTALLED: [(&str, &str); 3] = [("/opt/emqx/", ""), ("/etc/emqx/", "etc"), ("/var/lib/emqx/", "data")];

/// The names of the copies that decide whom a node trusts. They are never guessed.
const TRUSTED_FILES: [&str; 4] = ["cacert.pem", "ca.crt", "jwt.pem", "secret"];

/// Builds a table from `key => value` pairs.
macro_rules! table {
    ($($key:literal => $value:expr),* $(,)?) => {
        toml::Table::from_iter([$(($key.to_owned(), toml::Value::from($value))),*])
    };
}
pub(super) use table;

pub(super) struct Draft<'a> {
    pub(super) request: Request<'a>,
    /// EMQX's directory for its configuration.
    pub(super) etc: PathBuf,
    pub(super) config: Table,
    pub(super) notes: Vec<Note>,
    pub(super) files: Vec<CopiedFile>,
    pub(super) absent: Vec<PathBuf>,
    pub(super) doubts: Doubts,
}

/// The decisions that a file which was not found may have changed. The result denies in their place.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Doubts {
    /// Whether the inputs are those of an installation, and not only a text with some settings. The files of an
    /// installation exist somewhere, so the defaults cannot stand in for them.
    pub(super) is_installation: bool,
    pub(super) authentication: bool,
    pub(super) sources: bool,
    pub(super) no_match: bool,
}

impl Doubts {
    pub(super) fn deny_all(&mut self) {
        *self = Self { authentication: true, sources: true, no_match: true, ..*self };
    }
}

impl<'a> Draft<'a> {
    pub(super) fn new(request: Request<'a>) -> Self {
        let folder = request.config.parent().unwrap_or(request.config);
        let root = folder.ancestors().nth(2).filter(|_| folder.ends_with("data/configs"));
        let etc = root.map_or_else(|| folder.to_owned(), |root| root.join("etc"));
        Self {
            request,
            etc,
            config: Table::new(),
            notes: Vec::new(),
            files: Vec::new(),
            absent: Vec::new(),
            doubts: Doubts::default(),
        }
    }

    pub(super) fn missing(&mut self, node: &Node, text: impl Into<String>) {
        self.notes.push(node.note(Weight::Missing, text));
    }

    pub(super) fn remark(&mut self, node: &Node, text: impl Into<String>) {
        self.notes.push(node.note(Weight::Remark, text));
    }

    /// Reports a whole part that is not carried over.
    pub(super) fn leave_out(&mut self, node: &Node, reason: impl std::fmt::Display, part: &str) {
        node.skip();
        self.missing(node, format!("{reason}, so this {part} is omitted"));
    }

    /// Sets a dotted key whose value is known to be valid.
    pub(super) fn put(&mut self, key: &str, value: impl Into<Value>) {
        put(&mut self.config, key, value);
    }

    /// Sets a dotted key to a value from `node`, or reports why a node would refuse it.
    pub(super) fn set(&mut self, node: &Node, key: &str, value: impl Into<Value>) {
        let value = value.into();
        match self.check(key, value.clone()) {
            Ok(()) => self.put(key, value),
            Err(problem) => self.missing(node, problem),
        }
    }

    /// Checks a value alone. Secrets that are yet to be supplied get a stand-in.
    pub(super) fn check(&self, key: &str, mut value: Value) -> Result<(), String> {
        let parts = value.as_array_mut().into_iter().flatten().filter_map(Value::as_table_mut);
        for (part, (inline, file)) in parts.flat_map(|part| {
            let filed = SECRETS.into_iter().find(|(_, file)| part.contains_key(*file));
            filed.map(|keys| (part, keys))
        }) {
            part.remove(file);
            put(part, inline, "x".repeat(32));
        }
        let mut sample =
            table! { "auth" => table! { "allow_anonymous" => false }, "emqx" => table! { "access" => true } };
        put(&mut sample, key, value);
        (self.request.check)(&sample.to_string())
    }

    /// Appends a repeated section, such as `auth.source`.
    ///
    /// # Errors
    /// The reason for which a node would refuse it.
    pub(super) fn append(&mut self, section: &str, part: Table) -> Result<(), String> {
        self.check(section, vec![part.clone()].into())?;
        let (table, name) = parent(&mut self.config, section);
        let list = table.entry(name).or_insert_with(|| Value::Array(Vec::new()));
        list.as_array_mut().into_iter().for_each(|list| list.push(part.clone().into()));
        Ok(())
    }

    /// The repeated sections with this name.
    pub(super) fn sections(&self, section: &str) -> impl Iterator<Item = &Value> {
        let (first, rest) = section.split_once('.').unwrap_or((section, ""));
        let found =
            self.config.get(first).and_then(|it| if rest.is_empty() { Some(it) } else { it.get(rest) });
        found.and_then(Value::as_array).into_iter().flatten()
    }

    /// The place of one of EMQX's paths. The files of a container may have been copied to another directory.
    pub(super) fn locate(&self, path: &str) -> PathBuf {
        let root = self.etc.parent().unwrap_or(&self.etc);
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        let variable = first.strip_prefix('$').map(|name| name.trim_start_matches('{').trim_end_matches('}'));
        // EMQX's start script sets this variable, whatever the environment has.
        if variable == Some("EMQX_ETC_DIR") || first == "etc" {
            return self.etc.join(rest.trim_start_matches('/'));
        }
        let value = self.request.variables.iter().rfind(|(name, _)| Some(name.as_str()) == variable);
        let path = &value.map_or_else(|| path.to_owned(), |(_, value)| format!("{value}/{rest}"));
        let named = root.join(path);
        let moved = INSTALLED.iter().filter_map(|(from, to)| {
            let (to, rest) =
                (if *to == "etc" { self.etc.clone() } else { root.join(to) }, path.strip_prefix(from)?);
            Some(rest.strip_prefix("etc/").map_or_else(|| to.join(rest), |rest| self.etc.join(rest)))
        });
        [named.clone()].into_iter().chain(moved).find(|it| self.exists(it)).unwrap_or(named)
    }

    /// A file beside the configuration that has the name of one which is not at its place. It may be another one: EMQX
    /// installs an `acl.conf` that allows nearly everything, example users, and an example CA.
    pub(super) fn namesake(&self, absent: &Path) -> Option<PathBuf> {
        Some(self.etc.join(absent.file_name()?)).filter(|beside| !self.exists(absent) && self.exists(beside))
    }

    /// Like [`Draft::locate`], but takes a namesake in place of an absent file, and reports that.
    pub(super) fn guess(&mut self, node: &Node, path: &str) -> PathBuf {
        let file = self.locate(path);
        let Some(beside) = self.namesake(&file) else { return file };
        self.missing(
            node,
            format!("{} does not exist, so {} is guessed to be that file", file.display(), beside.display()),
        );
        beside
    }

    pub(super) fn exists(&self, file: &Path) -> bool {
        self.request.host.has_file(file)
    }

    pub(super) fn read(&self, path: &str) -> Result<(PathBuf, String), String> {
        self.read_file(self.locate(path))
    }

    fn read_file(&self, file: PathBuf) -> Result<(PathBuf, String), String> {
        let error = match self.request.host.read(&file) {
            Ok(bytes) => return Ok((file, decode(&bytes))),
            Err(error) => error,
        };
        let hint = self.namesake(&file).map(|beside| format!(" ({} may be another file)", beside.display()));
        Err(format!("cannot read {}: {error}{}", file.display(), hint.unwrap_or_default()))
    }

    /// Copies a certificate or a key, which an archive has in place of its path. Returns the path to configure.
    pub(super) fn copy(&mut self, node: &Node, path: &str, name: &str) -> String {
        if path.trim_start().starts_with("-----BEGIN") {
            return self.create(name, path.to_owned());
        }
        let file = if TRUSTED_FILES.contains(&name) { self.locate(path) } else { self.guess(node, path) };
        match self.read_file(file) {
            Ok((_, text)) => self.create(name, text),
            Err(problem) => self.demand(node, name, &problem),
        }
    }

    /// Adds a file to the target directory, and returns its path.
    pub(super) fn create(&mut self, name: &str, text: String) -> String {
        let is_same = |file: &&CopiedFile| file.text == text && file.path.to_string_lossy().ends_with(name);
        let path = self.files.iter().find(is_same).map(|file| file.path.clone()).unwrap_or_else(|| {
            let path = self.free_path(name);
            self.files.push(CopiedFile { path: path.clone(), text });
            path
        });
        path.to_string_lossy().into_owned()
    }

    /// Names a file that the operator has to supply, and returns its path.
    pub(super) fn demand(&mut self, node: &Node, name: &str, reason: &str) -> String {
        let path = self.free_path(name);
        self.missing(node, format!("{reason}; supply it as {}", path.display()));
        self.absent.push(path.clone());
        path.to_string_lossy().into_owned()
    }

    fn free_path(&self, name: &str) -> PathBuf {
        let is_free =
            |path: &PathBuf| self.files.iter().all(|it| it.path != *path) && !self.absent.contains(path);
        let names = (1..).map(|n| if n == 1 { name.to_owned() } else { format!("{n}-{name}") });
        names.map(|name| self.request.directory.join(name)).find(is_free).unwrap_or_default()
    }

    /// Gives a part the `password` or the `secret` that `from` has under the same key.
    pub(super) fn secret(&mut self, part: &mut Table, from: &Node, key: &str) {
        let Some((node, text)) =
            from.get(key).and_then(|it| Some((it, it.as_text()?))).filter(|(_, it)| !it.is_empty())
        else {
            return;
        };
        match text.strip_prefix("file://") {
            Some(path) => put(part, &format!("{key}_file"), self.copy(node, path, key)),
            None if text == HIDDEN => {
                put(part, &format!("{key}_file"), self.demand(node, key, "EMQX hides this secret"))
            }
            None => put(part, key, text),
        }
    }

    /// Gives a part the files of EMQX's `ssl` for an outgoing connection, if that has TLS.
    pub(super) fn client_tls(&mut self, part: &mut Table, from: &Node, has_tls: bool) {
        from.get("ssl").inspect(|ssl| ssl.skip());
        if !has_tls {
            return;
        }
        for (key, own, name) in [
            ("ssl.cacertfile", "cafile", "ca.crt"),
            ("ssl.certfile", "cert", "client.crt"),
            ("ssl.keyfile", "key", "client.key"),
        ] {
            if let Some(path) = from.text(key).filter(|it| !it.is_empty()) {
                put(part, own, self.copy(from.nearest(key), path, name));
            }
        }
        if from.text("ssl.verify") != Some("verify_peer") {
            let text = "unlike EMQX here, FlockMQ verifies the server's certificate and name: check them, and set \
                 cafile for a private CA";
            self.missing(from.nearest("ssl"), text);
        }
    }
}

/// Sets a dotted key of a table.
pub(super) fn put(table: &mut Table, key: &str, value: impl Into<Value>) {
    let (table, name) = parent(table, key);
    table.insert(name.to_owned(), value.into());
}

fn parent<'a, 'k>(table: &'a mut Table, key: &'k str) -> (&'a mut Table, &'k str) {
    let Some((first, rest)) = key.split_once('.') else { return (table, key) };
    match table.entry(first).or_insert_with(|| Table::new().into()) {
        Value::Table(inner) => parent(inner, rest),
        _ => unreachable!("{first} is only ever used as a section"),
    }
}

/// Decodes a text file as editors save it.
pub(super) fn decode(bytes: &[u8]) -> String {
    let text = flockmq_runtime::files::decode_utf16(bytes).and_then(Result::ok);
    let text = text.unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned());
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

/// One of EMQX's durations, in which a bare number means milliseconds.
pub(super) fn duration(text: &str) -> String {
    if text.bytes().all(|it| it.is_ascii_digit()) { format!("{text}ms") } else { text.to_lowercase() }
}
