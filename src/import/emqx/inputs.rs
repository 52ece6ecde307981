//! Finds EMQX's files and variables, and merges them in its order of precedence.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::draft::{Doubts, Draft, decode};
use super::hocon;
use super::tree::{Node, Place, Room, Value, error};
use crate::mosquitto::ImportError;

/// Size limit of all configuration files together. The output of `emqx ctl conf show` has about 30 KiB.
pub(super) const BYTES_MAX: usize = 8 << 20;

/// The size that a file counts as at least, which limits the number of includes.
const FILE_COST_MIN: usize = 8 << 10;

/// Most values that substitutions copy.
const COPIES_MAX: usize = 100_000;

/// The roots that a variable may set to a list or an object in any form. Other variables without `__` belong to EMQX's
/// start script, unless their value is an object.
const LIST_ROOTS: [&str; 3] = ["authentication", "authorization", "rewrite"];

/// Keys that the output of `emqx ctl conf show` always has, and that people do not write all together.
const OF_WHOLE_OUTPUT: [&str; 4] = ["authorization.sources", "force_gc", "sys_topics", "sysmon"];

pub(super) fn read(draft: &mut Draft<'_>) -> Result<Node, ImportError> {
    let (config, archive) = (draft.request.config, draft.request.archive);
    let (room, tree_room) = (Cell::new(BYTES_MAX), Room::new());
    let empty = RefCell::default();
    let whole: Place = (Arc::from(config), 0);
    let files = Files { draft, room: &room, tree_room: &tree_room, empty: &empty };
    if files.is_empty(config) && !draft.request.variables.iter().any(|(name, _)| name.starts_with("EMQX_")) {
        return Err(error(&whole, "the file is empty"));
    }
    let mut own = Vec::from_iter(files.read(config, true, &whole, 0)?);
    let is_whole = own.iter().any(|main| OF_WHOLE_OUTPUT.iter().all(|key| main.get(key).is_some()));
    own.extend(variables(draft.request.variables, &tree_room));
    let data_dir = own.iter().rev().find_map(|layer| layer.get("node.data_dir")?.peek()).map(str::to_owned);
    let configs = format!("{}/configs", data_dir.as_deref().unwrap_or("data").trim_end_matches('/'));
    let archived = match archive.and_then(|it| Some((it, it.config.as_ref()?))) {
        Some((archive, text)) => Some(files.parse(&archive.path.join("cluster.hocon"), text, 0)?),
        None => None,
    };
    let subject = Node::subject(whole.clone(), "node.data_dir");
    let deprecated = draft.locate(&format!("{configs}/cluster-override.conf"));
    let is_deprecated = draft.exists(&deprecated);
    let stored = match &archived {
        _ if is_deprecated => deprecated,
        Some(_) => draft.locate(&format!("{configs}/cluster.hocon")),
        None => draft.guess(&subject, &format!("{configs}/cluster.hocon")),
    };
    let files = Files { draft, room: &room, tree_room: &tree_room, empty: &empty };
    let cluster = match archived {
        Some(archived) => Some(archived),
        None if files.is_empty(&stored) => None,
        None => files.read(&stored, false, &whole, 0)?,
    };
    let has_cluster = cluster.is_some();
    let is_set = |key| own.iter().any(|layer| layer.get(key).is_some());
    let doubts = Doubts {
        is_installation: true,
        authentication: !is_set("authentication"),
        sources: !is_set("authorization.sources"),
        no_match: !is_set("authorization.no_match"),
    };
    // A node that was upgraded from 5.0 goes on with that release's files, which override all others.
    let layers: Vec<Node> = if is_deprecated {
        let local = files.read(&stored.with_file_name("local-override.conf"), false, &whole, 0)?;
        own.into_iter().chain(cluster).chain(local).collect()
    } else {
        let base = draft.etc.join("base.hocon");
        files.note_if_empty(&base, &whole);
        let base = files.read(&base, false, &whole, 0)?;
        base.into_iter().chain(cluster).chain(own).collect()
    };
    draft.doubts.is_installation = data_dir.is_some() || has_cluster;
    if !has_cluster && !is_whole {
        report_absent(draft, &subject, &stored, doubts);
    }
    let main = draft.etc.join("emqx.conf");
    if config.parent() != Some(&draft.etc) && draft.exists(&main) {
        let text = format!("{} overrides this file, and is not read: import that one", main.display());
        draft.missing(&Node::subject(whole.clone(), ""), text);
    }

    let mut root = Node::new(Value::Object(BTreeMap::new()), whole);
    layers.into_iter().for_each(|layer| root.merge(layer));
    let mut copies = Vec::new();
    copy_targets(&root, &root, &mut { COPIES_MAX }, &mut copies);
    substitute(&mut root, &mut copies.into_iter());
    root.name(String::new(), &tree_room)?;
    report_unknown_access(draft, &root);
    for (file, named_at) in empty.take() {
        let text = format!(
            "{} is empty, so all access is denied: if that is right, add a comment to it, and import again",
            file.display()
        );
        draft.missing(&Node::subject(named_at, ""), text);
        draft.doubts.deny_all();
    }
    Ok(root)
}

/// Denies all access if a part of the configuration may decide on it in a way that the import cannot see.
fn report_unknown_access(draft: &mut Draft<'_>, root: &Node) {
    let is_on = |node: &&Node| node.get("enable").and_then(Node::peek) != Some("false");
    let extensions =
        ["exhook.servers", "plugins.states"].into_iter().flat_map(|key| root.items(key)).filter(is_on);
    let sections = ["authentication", "authorization", "authorization.sources"].map(|key| root.get(key));
    let unreadable = sections.into_iter().flatten().filter(|node| {
        !matches!(node.value, Value::Object(_) | Value::List(_)) && !matches!(node.peek(), Some("" | "null"))
    });
    for (node, problem) in extensions
        .map(|node| (node, "this extension may refuse clients"))
        .chain(unreadable.map(|node| (node, "this is neither an object nor a list")))
    {
        node.skip();
        draft.missing(
            node,
            format!("{problem}, so all access is denied: correct or remove it, and import again"),
        );
        draft.doubts.deny_all();
    }
}

/// Whether EMQX has run with this `configs` directory, and has left no trace of a change in its dashboard. It generates
/// `app.*` and `vm.*` there at each start. A change writes `cluster.hocon` with its backups, and rules go to `authz`.
fn is_untouched(draft: &Draft<'_>, configs: &Path) -> bool {
    let files = draft.request.host.list(configs).unwrap_or_default();
    let has = |start: &str| {
        files.iter().filter_map(|file| file.file_name()?.to_str()).any(|name| name.starts_with(start))
    };
    (has("app.") || has("vm."))
        && !has("cluster")
        && !draft.exists(&configs.with_file_name("authz").join("acl.conf"))
}

/// Reports that the file with the settings from EMQX's dashboard was not found. `doubts` are the decisions that it could
/// have made.
fn report_absent(draft: &mut Draft<'_>, subject: &Node, file: &Path, doubts: Doubts) {
    let directory = file.parent().unwrap_or(file);
    draft.doubts.is_installation |= draft.request.host.list(directory).is_ok_and(|files| !files.is_empty());
    if is_untouched(draft, directory) {
        return draft.remark(
            subject,
            format!("{} does not exist, so nothing was set in the dashboard", file.display()),
        );
    }
    let consequence = if draft.doubts.is_installation {
        draft.doubts = doubts;
        "the access that it may have restricted is denied"
    } else {
        "EMQX's defaults are assumed"
    };
    let text = format!(
        "{} is empty or not found, and has everything that was set in EMQX's dashboard, so {consequence}: copy the data \
         directory there or use --archive, and import again",
        file.display()
    );
    draft.missing(subject, text);
}

/// The `EMQX_*` variables, each as a layer. A whole list comes before the variables for its items, and `__2` before `__10`.
fn variables(all: &[(String, String)], room: &Room) -> Vec<Node> {
    let keys = all.iter().filter_map(|(name, value)| {
        let path: Vec<String> = name.strip_prefix("EMQX_")?.split("__").map(str::to_lowercase).collect();
        let is_key = match &path[..] {
            [root] => LIST_ROOTS.contains(&root.as_str()) || value.trim_start().starts_with('{'),
            _ => path.len() < hocon::DEPTH_MAX / 2,
        };
        is_key.then(|| (Vec::from_iter(path.into_iter().map(|key| (key.len(), key))), (name, value)))
    });
    let layer = |(path, (name, value)): (Vec<(usize, String)>, (&String, &String))| {
        hocon::parse_variable(Path::new(name).into(), value, room).below(path.into_iter().map(|(_, key)| key))
    };
    BTreeMap::from_iter(keys).into_iter().map(layer).collect()
}

struct Files<'a> {
    draft: &'a Draft<'a>,
    /// The bytes of text that may still be read.
    room: &'a Cell<usize>,
    tree_room: &'a Room,
    /// The empty files that were read, with the places that name them.
    empty: &'a RefCell<Vec<(PathBuf, Place)>>,
}

impl Files<'_> {
    /// An empty file is more likely a failed copy than a configuration.
    fn is_empty(&self, file: &Path) -> bool {
        self.draft.request.host.is_empty(file)
    }

    fn note_if_empty(&self, file: &Path, named_at: &Place) {
        if self.is_empty(file) {
            self.empty.borrow_mut().push((file.to_owned(), named_at.clone()));
        }
    }

    /// Whether the file's directory has its name. A file that still cannot be found is a broken link.
    fn is_listed(&self, file: &Path) -> bool {
        let listed = file.parent().and_then(|directory| self.draft.request.host.list(directory).ok());
        listed.is_some_and(|files| files.iter().any(|other| other.file_name() == file.file_name()))
    }

    fn read(
        &self,
        file: &Path,
        is_required: bool,
        named_at: &Place,
        depth: usize,
    ) -> Result<Option<Node>, ImportError> {
        match self.draft.request.host.read(file) {
            Ok(bytes) => self.parse(file, &decode(&bytes), depth).map(Some),
            Err(problem)
                if !is_required
                    && matches!(problem.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                    && !self.is_listed(file) =>
            {
                Ok(None)
            }
            Err(problem) if *named_at.0 == *file => Err(error(named_at, format!("cannot read: {problem}"))),
            Err(problem) => Err(error(named_at, format!("cannot read {}: {problem}", file.display()))),
        }
    }

    fn parse(&self, file: &Path, text: &str, depth: usize) -> Result<Node, ImportError> {
        let whole = (Arc::from(file), 0);
        let room = self.room.get().checked_sub(text.len().max(FILE_COST_MIN));
        self.room
            .set(room.ok_or_else(|| error(&whole, "the configuration has more than 8 MiB or 1,000 files"))?);
        let has_line = |starts: &[&str]| {
            text.lines().any(|line| starts.iter().any(|it| line.trim_start().starts_with(it)))
        };
        if has_line(&["listener.tcp.", "listener.ssl.", "listener.ws.", "zone.external.", "allow_anonymous"])
            && !text.contains("listeners")
        {
            return Err(error(&whole, "this is an EMQX 4 configuration, and only EMQX 5 can be imported"));
        }
        if has_line(&["kind: EMQX"]) {
            return Err(error(
                &whole,
                "this is a Kubernetes resource: save its spec.config.data as a file, and import that",
            ));
        }
        let include = |name: &str, is_required, place: &Place, depth| {
            let beside = file.with_file_name("").join(name);
            let file = if self.draft.exists(&beside) { beside } else { self.draft.locate(name) };
            self.note_if_empty(&file, place);
            // EMQX goes on without an optional file, but its settings would be lost here without a word.
            self.read(&file, true, place, depth).map_err(|problem| {
                match is_required || self.draft.exists(&file) {
                    true => problem,
                    false => ImportError(format!("{problem}; copy the file there, or remove the include")),
                }
            })
        };
        hocon::parse(whole.0, text, depth, &include, self.tree_room)
    }
}

/// Copies the value that each substitution names, in the order of the tree. The copy is `None` if it names nothing, or
/// if there is no room.
fn copy_targets(node: &Node, root: &Node, room: &mut usize, copies: &mut Vec<Option<Value>>) {
    if let Value::Reference(path) = &node.value {
        let mut target = root.get(path).filter(|_| 0 < *room);
        if let Some(size) = target.map(size) {
            target = target.filter(|_| size <= *room);
            *room = room.saturating_sub(size);
        }
        copies.push(target.map(|target| target.value.clone()));
    }
    for child in node.children() {
        copy_targets(child, root, room, copies);
    }
}

/// The memory of a value, as a number of plain values.
fn size(node: &Node) -> usize {
    let own = match &node.value {
        Value::Object(fields) => {
            Room::OBJECT_BYTES / Room::VALUE_BYTES + fields.keys().map(|key| key.len() / 64).sum::<usize>()
        }
        Value::Bare(text) | Value::Quoted(text) | Value::Reference(text) => text.len() / 64,
        Value::List(_) => 0,
    };
    1 + own + node.children().into_iter().map(size).sum::<usize>()
}

/// Replaces each substitution by its copy. One that has none stays, and is reported as unread.
fn substitute(node: &mut Node, copies: &mut impl Iterator<Item = Option<Value>>) {
    match &mut node.value {
        Value::Object(fields) => fields.values_mut().for_each(|field| substitute(field, copies)),
        Value::List(items) => items.iter_mut().for_each(|item| substitute(item, copies)),
        Value::Reference(_) => {
            if let Some(copy) = copies.next().flatten() {
                node.value = copy;
            }
        }
        Value::Bare(_) | Value::Quoted(_) => {}
    }
}
