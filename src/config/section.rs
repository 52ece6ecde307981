//! Consumes the tree section by section. Any key left over is an error, with the nearest declared name as a
//! suggestion.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::error::{ConfigError, Origin};
use super::hints::counterpart;
use super::keys::{self, Type};
use super::kind::{Fit, SIZE_MAX, show_bytes, table, text};
use super::tree::{Node, Table, Value, parse_value};
use super::typed::Typed;

/// The part of the tree that has not been consumed yet.
pub(super) struct Reader {
    root: Table,
    /// The declared keys, by their sections.
    known: BTreeMap<String, Vec<&'static str>>,
    unknown: Vec<Unknown>,
    /// The automatic limits, each as `section.key=value`.
    left: Vec<String>,
    /// Warnings about values that are probably unintended.
    warnings: Vec<String>,
    /// Those of the warnings that are about who may do what.
    access_warnings: Vec<String>,
    /// The forms of the keys that are paths or were set as untyped text, by their [`unnumbered`] names.
    forms: BTreeMap<String, KeyForm>,
}

/// The form of a key's value, which is needed to write a configuration for another node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyForm {
    Path,
    /// A value that a file may have as a string.
    Scalar,
    /// An array or a table.
    Compound,
}

/// A dotted key without the numbers of entries: `listener.bind` for `listener.0.bind`.
pub(super) fn unnumbered(key: &str) -> String {
    key.split('.').filter(|part| part.parse::<usize>().is_err()).collect::<Vec<_>>().join(".")
}

struct Unknown {
    section: String,
    /// The section as messages name it: with the number of the array entry.
    path: String,
    key: String,
    origin: Origin,
}

impl Reader {
    pub(super) fn new(root: Table) -> Self {
        Self {
            root,
            known: keys::sections()
                .map(|it| (it.name.to_owned(), it.keys().map(|it| it.key.name).collect()))
                .collect(),
            unknown: Vec::new(),
            left: Vec::new(),
            warnings: Vec::new(),
            access_warnings: Vec::new(),
            forms: BTreeMap::new(),
        }
    }

    pub(super) fn into_forms(self) -> BTreeMap<String, KeyForm> {
        self.forms
    }

    /// Takes the warnings collected so far.
    pub(super) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Takes those of the warnings so far that are about who may do what.
    pub(super) fn take_access_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.access_warnings)
    }

    /// Takes the top-level keys as a section.
    pub(super) fn root(&mut self) -> Section {
        let table = self.known[""].iter().filter_map(|key| self.root.remove_entry(*key)).collect();
        Section::new("", String::new(), table, Origin::Default)
    }

    /// `[name]`, empty when it is not there.
    pub(super) fn section(&mut self, name: &'static str) -> Result<Section, ConfigError> {
        match self.root.remove(name) {
            None => Ok(self.stand_in(name, name.to_owned())),
            Some(Node { value: Value::Table(table), origin }) => {
                Ok(Section::new(name, name.into(), table, origin))
            }
            Some(node) => {
                let problem = format!("expected a section [{name}], found {}", node.value.kind());
                Err(ConfigError::new(&node.origin, name, problem))
            }
        }
    }

    /// Every `[[name]]`, in order; `None` when there is none.
    pub(super) fn sections(&mut self, name: &'static str) -> Result<Option<Vec<Section>>, ConfigError> {
        let Some(node) = self.root.remove(name) else {
            return Ok(None);
        };
        split(name, node).map(Some)
    }

    /// An empty placeholder for a section that no source has.
    pub(super) fn stand_in(&self, name: &'static str, path: String) -> Section {
        Section { present: false, ..Section::new(name, path, Table::new(), Origin::Default) }
    }

    /// The automatic limits, formatted for display.
    pub(super) fn left_to_node(&self) -> &[String] {
        &self.left
    }

    /// Records a section's leftover keys as unknown.
    pub(super) fn close(&mut self, mut section: Section) {
        self.warnings.append(&mut section.warnings);
        self.access_warnings.append(&mut section.access_warnings);
        self.forms.append(&mut section.forms);
        // A listener's unset limits are the node-wide ones, so they are not listed again.
        if section.path == section.name {
            self.left.append(&mut section.left);
        }
        for (key, node) in section.table {
            let (section, path) = (section.name.to_owned(), section.path.clone());
            self.unknown.push(Unknown { section, path, key, origin: node.origin });
        }
    }

    /// Records the undeclared keys of these sections as unknown. Returns whether there are none.
    pub(super) fn screen(&mut self, sections: &[Section]) -> bool {
        let unknown_before = self.unknown.len();
        for section in sections {
            let mut rest = section.table.clone();
            rest.retain(|key, _| section.declared(key).is_none());
            self.close(Section::new(section.name, section.path.clone(), rest, Origin::Default));
        }
        self.unknown.len() == unknown_before
    }

    /// # Errors
    /// The first unknown key, in line order.
    pub(super) fn finish(mut self) -> Result<(), ConfigError> {
        for (key, node) in std::mem::take(&mut self.root) {
            let (section, path) = (String::new(), String::new());
            self.unknown.push(Unknown { section, path, key, origin: node.origin });
        }
        let line = |unknown: &Unknown| match &unknown.origin {
            Origin::File { line, .. } => line.unwrap_or(0),
            Origin::Default | Origin::Cluster(_) | Origin::Environment(_) | Origin::Flag(_) => usize::MAX,
        };
        if let Some(unknown) = self.unknown.iter().min_by_key(|unknown| line(unknown)) {
            let problem = format!("unknown key{}", self.remedy(unknown).unwrap_or_default());
            return Err(ConfigError::new(&unknown.origin, join(&unknown.path, &unknown.key), problem));
        }
        Ok(())
    }

    /// The text that follows "unknown key", if the likely mistake is known.
    fn remedy(&self, unknown: &Unknown) -> Option<String> {
        let Unknown { section, key, origin, .. } = unknown;
        if let Some(setting) = counterpart(section, key) {
            return Some(format!(", use {setting}"));
        }
        let is_in_file = matches!(origin, Origin::File { .. } | Origin::Cluster(_));
        if let Some(nearest) = self.nearest(unknown) {
            let belongs_on_top = is_in_file && nearest == *key && self.known.get("")?.contains(&key.as_str());
            return Some(match belongs_on_top {
                true => " in this section: move the line above the first section".to_owned(),
                false => format!(", did you mean \"{nearest}\"?"),
            });
        }
        if !is_in_file {
            // A variable with one underscore between its section and its key.
            let (section, key) = key.split_once('_').filter(|_| section.is_empty())?;
            let name = format!("FLOCKMQ__{section}__{key}").to_uppercase();
            return self.known.get(section)?.contains(&key).then(|| format!(", did you mean {name}?"));
        }
        if self.known.contains_key(key) {
            return Some(format!(
                " in this section: move the line into the section {key}, without \"{key}.\""
            ));
        }
        let is_part_of_address =
            matches!(key.as_str(), "host" | "port") && self.known.get(section)?.contains(&"bind");
        is_part_of_address.then(|| ": address and port are one value, bind = \"IP:port\"".to_owned())
    }

    /// Suggests a similar name in the same section, or else the same name in another section.
    fn nearest(&self, unknown: &Unknown) -> Option<String> {
        let mut candidates: Vec<&str> = self.known.get(&unknown.section)?.clone();
        let inner = |name| str::strip_prefix(name, &unknown.section)?.strip_prefix('.');
        candidates.extend(self.known.keys().filter_map(|name| inner(name.as_str())));
        if unknown.section.is_empty() {
            candidates.extend(self.known.keys().map(String::as_str).filter(|name| !name.is_empty()));
        }
        let nearest = candidates
            .into_iter()
            .map(|candidate| (strsim::damerau_levenshtein(candidate, &unknown.key), candidate))
            .min();
        let distance_max = (unknown.key.chars().count() / 3).clamp(1, 4);
        if let Some((distance, candidate)) = nearest
            && distance <= distance_max
        {
            return Some(candidate.to_owned());
        }
        // Bridges repeat the names of many keys, so their sections are preferred only within a bridge.
        let elsewhere = self.known.iter().filter(|(_, keys)| keys.contains(&unknown.key.as_str()));
        let elsewhere = elsewhere.min_by_key(|(section, _)| {
            section.starts_with("bridge") != unknown.section.starts_with("bridge")
        });
        elsewhere.map(|(section, _)| join(section, &unknown.key))
    }
}

fn is_time<T: 'static>() -> bool {
    [TypeId::of::<Duration>(), TypeId::of::<Option<Duration>>()].contains(&TypeId::of::<T>())
}

/// `5M` is five months, and people who write it mean minutes.
fn means_months(value: &Value) -> bool {
    let (Value::Text(text) | Value::String(text)) = value else { return false };
    text.split_whitespace().any(|part| {
        part.strip_suffix('M')
            .is_some_and(|part| part.is_empty() || part.ends_with(|c: char| c.is_ascii_digit()))
    })
}

/// The sections of an array.
fn split(name: &'static str, node: Node) -> Result<Vec<Section>, ConfigError> {
    let value = match node.value {
        Value::Text(text) => parse_value(text.trim(), &node.origin)
            .map_err(|problem| ConfigError::new(&node.origin, name, problem))?,
        value => value,
    };
    let Value::Array(items) = value else {
        let problem = format!("expected sections [[{name}]] in double brackets, found {}", value.kind());
        return Err(ConfigError::new(&node.origin, name, problem));
    };
    let mut sections = Vec::with_capacity(items.len());
    for (n, item) in items.into_iter().enumerate() {
        let path = format!("{name}.{n}");
        let Value::Table(table) = item.value else {
            let problem = format!("expected a section, found {}", item.value.kind());
            return Err(ConfigError::new(&item.origin, path, problem));
        };
        sections.push(Section::new(name, path, table, item.origin));
    }
    Ok(sections)
}

fn join(section: &str, key: &str) -> String {
    if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") }
}

/// The part of one section that has not been consumed yet.
pub(super) struct Section {
    name: &'static str,
    path: String,
    table: Table,
    origin: Origin,
    present: bool,
    /// The sources of the keys that have been taken.
    taken: BTreeMap<&'static str, Origin>,
    /// As in [`Reader`].
    left: Vec<String>,
    warnings: Vec<String>,
    access_warnings: Vec<String>,
    forms: BTreeMap<String, KeyForm>,
}

impl Section {
    fn new(name: &'static str, path: String, table: Table, origin: Origin) -> Self {
        Self {
            name,
            path,
            table,
            origin,
            present: true,
            taken: BTreeMap::new(),
            left: Vec::new(),
            warnings: Vec::new(),
            access_warnings: Vec::new(),
            forms: BTreeMap::new(),
        }
    }

    /// Whether any unconsumed keys remain.
    pub(super) fn has_rest(&self) -> bool {
        !self.table.is_empty()
    }

    fn declared(&self, key: &str) -> Option<keys::Declared> {
        keys::section(self.name)?.key(key)
    }

    /// The source location of each declared key, which for an unset one is that of the section.
    pub(super) fn places(&self) -> Vec<Place> {
        keys::section(self.name)
            .into_iter()
            .flat_map(keys::Section::keys)
            .map(|it| self.place_of(it.key.name))
            .collect()
    }

    /// Fails with this sentence if a key is set that an entry of this `type` does not have.
    pub(super) fn refuse_other_types(&self, own: &str, sentence: &str) -> Result<(), ConfigError> {
        self.refuse(|key| !self.declared(key).is_some_and(|it| it.key.is_of_type(own)), sentence)
    }

    /// Fails with this sentence if a key is set that is not declared.
    pub(super) fn refuse_undeclared(&self, sentence: &str) -> Result<(), ConfigError> {
        self.refuse(|key| self.declared(key).is_none(), sentence)
    }

    /// Whether any source has the section, even if empty.
    pub(super) fn is_present(&self) -> bool {
        self.present
    }

    /// Takes a key's value and source location; `None` if it is not set.
    pub(super) fn take<T: 'static>(
        &mut self,
        key: &'static str,
        fit: impl Fn(&Node) -> Fit<T>,
    ) -> Result<Option<Placed<T>>, ConfigError> {
        debug_assert!(self.declared(key).is_some(), "{}.{key} is not declared", self.name);
        let Some(node) = self.table.remove(key) else {
            return Ok(None);
        };
        self.taken.insert(key, node.origin.clone());
        self.note_form(key, &node, TypeId::of::<T>(), &|node| fit(node).is_ok());
        match fit(&node) {
            Ok(value) => {
                if is_time::<T>() && means_months(&node.value) {
                    let place = Place { key: join(&self.path, key), origin: node.origin.clone() };
                    self.warn(&place, "M means months: use m for minutes");
                }
                Ok(Some(Placed { value, place: Place { key: join(&self.path, key), origin: node.origin } }))
            }
            Err(misfit) => {
                let key = join(&self.path, key);
                Err(match misfit.entry {
                    None => ConfigError::new(&node.origin, key, misfit.problem),
                    Some((n, origin)) => ConfigError::new(&origin, format!("{key}.{n}"), misfit.problem),
                })
            }
        }
    }

    fn note_form(&mut self, key: &str, node: &Node, wanted: TypeId, fits: &dyn Fn(&Node) -> bool) {
        let quoted = |text: &str| Node { value: Value::String(text.to_owned()), origin: Origin::Default };
        // Some keys yield the contents of their file instead of its path.
        let is_path = key.ends_with("_file")
            || [TypeId::of::<PathBuf>(), TypeId::of::<Option<PathBuf>>()].contains(&wanted);
        let form = match &node.value {
            _ if is_path => KeyForm::Path,
            Value::Text(text) if fits(&quoted(text)) => KeyForm::Scalar,
            Value::Text(_) => KeyForm::Compound,
            _ => return,
        };
        self.forms.insert(unnumbered(&join(&self.path, key)), form);
    }

    /// Overwrites `setting` if the key is set. Returns the setting's source location.
    pub(super) fn fill<T: 'static>(
        &mut self,
        key: &'static str,
        fit: impl Fn(&Node) -> Fit<T>,
        setting: &mut T,
    ) -> Result<Place, ConfigError> {
        match self.take(key, fit)? {
            Some(placed) => {
                *setting = placed.value;
                Ok(placed.place)
            }
            None => Ok(self.place(key)),
        }
    }

    /// Like `take`, with the declared type and range.
    pub(super) fn get<T: Typed>(&mut self, key: &'static str) -> Result<Option<Placed<T>>, ConfigError> {
        let kind = self.type_of(key);
        self.take(key, |node| T::parse(kind, node))
    }

    /// Like `fill`, with the declared type and range.
    pub(super) fn set<T: Typed>(&mut self, key: &'static str, setting: &mut T) -> Result<Place, ConfigError> {
        let kind = self.type_of(key);
        self.fill(key, |node| T::parse(kind, node), setting)
    }

    /// Like `fill`, for a setting that is `None` if the key is not set.
    pub(super) fn fill_optional<T: 'static>(
        &mut self,
        key: &'static str,
        fit: impl Fn(&Node) -> Fit<T>,
        setting: &mut Option<T>,
    ) -> Result<(), ConfigError> {
        *setting = self.take(key, fit)?.map(|placed| placed.value);
        Ok(())
    }

    /// Like `set`, for a setting that is `None` if the key is not set.
    pub(super) fn set_optional<T: Typed>(
        &mut self,
        key: &'static str,
        setting: &mut Option<T>,
    ) -> Result<(), ConfigError> {
        *setting = self.get(key)?.map(|placed| placed.value);
        Ok(())
    }

    fn type_of(&self, key: &str) -> Type {
        self.declared(key).map_or(Type::Text, |it| it.key.kind)
    }

    /// Like `set`, for a count or a size that the node chooses if it is unset or `"auto"`.
    pub(super) fn set_limit(&mut self, key: &'static str, setting: &mut usize) -> Result<(), ConfigError> {
        let is_size = matches!(self.type_of(key), Type::Auto(Type::Size(..)));
        let Some(limit) = self.get::<Option<usize>>(key)?.and_then(|placed| placed.value) else {
            let shown = if is_size { show_bytes(*setting as u64) } else { setting.to_string() };
            self.left.push(format!("{}={shown}", join(&self.path, key)));
            return Ok(());
        };
        if is_size && limit == SIZE_MAX {
            let problem =
                format!("is lowered to {SIZE_MAX} bytes, the maximum on a {}-bit system", usize::BITS);
            self.warn(&self.place(key), &problem);
        }
        *setting = limit;
        Ok(())
    }

    /// Whether `set_limit` has left the limit with this key to the node.
    pub(super) fn is_automatic(&self, key: &str) -> bool {
        self.position_of_automatic(key).is_some()
    }

    /// Exchanges two limits in the list of automatic limits, if it has both.
    pub(super) fn swap_automatic(&mut self, one: &str, other: &str) {
        if let Some(one) = self.position_of_automatic(one)
            && let Some(other) = self.position_of_automatic(other)
        {
            self.left.swap(one, other);
        }
    }

    fn position_of_automatic(&self, key: &str) -> Option<usize> {
        let start = format!("{}=", join(&self.path, key));
        self.left.iter().position(|limit| limit.starts_with(&start))
    }

    /// Takes the table of the key `inner`, with the keys of the section `name`; `None` if it is absent or empty.
    pub(super) fn inner(
        &mut self,
        inner: &'static str,
        name: &'static str,
    ) -> Result<Option<Self>, ConfigError> {
        let Some(Placed { value: table, place }) = self.take(inner, table)? else {
            return Ok(None);
        };
        Ok((!table.is_empty()).then(|| Self::new(name, place.key, table, place.origin)))
    }

    /// Takes `[name.inner]`, which has keys of its own; empty if it is absent. The argument `name` is the full
    /// dotted name.
    pub(super) fn subsection(&mut self, inner: &str, name: &'static str) -> Result<Self, ConfigError> {
        let path = join(&self.path, inner);
        let Some(node) = self.table.remove(inner) else {
            return Ok(Self { present: false, ..Self::new(name, path, Table::new(), self.origin.clone()) });
        };
        let table = table(&node).map_err(|misfit| ConfigError::new(&node.origin, &*path, misfit.problem))?;
        Ok(Self::new(name, path, table, node.origin))
    }

    /// Takes every `[[name.inner]]`; `None` if there is none. The argument `name` is the full dotted name.
    pub(super) fn sections(
        &mut self,
        inner: &str,
        name: &'static str,
    ) -> Result<Option<Vec<Self>>, ConfigError> {
        self.table.remove(inner).map(|node| split(name, node)).transpose()
    }

    /// Like `sections`, for an entry of an array, so that messages have the numbers of both entries.
    pub(super) fn numbered_sections(
        &mut self,
        inner: &str,
        name: &'static str,
    ) -> Result<Vec<Self>, ConfigError> {
        let sections = self.sections(inner, name)?.into_iter().flatten().enumerate();
        Ok(sections
            .map(|(n, section)| Self { path: format!("{}.{inner}.{n}", self.path), ..section })
            .collect())
    }

    /// Whether the key is set and has not been taken.
    pub(super) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// The location of a key, taken or not, or that of the section if it is not set.
    pub(super) fn place_of(&self, key: &str) -> Place {
        let untaken = self.table.get(key).map(|node| &node.origin);
        let origin = untaken.or_else(|| self.taken.get(key)).unwrap_or(&self.origin);
        Place { key: join(&self.path, key), origin: origin.clone() }
    }

    /// Fails with this sentence if a key is set that `fits`.
    pub(super) fn refuse(&self, fits: impl Fn(&str) -> bool, sentence: &str) -> Result<(), ConfigError> {
        let found = self.table.iter().find(|(key, _)| fits(key));
        found.map_or(Ok(()), |(key, node)| {
            Err(ConfigError::new(&node.origin, join(&self.path, key), sentence))
        })
    }

    /// Adds a warning about a value that is probably unintended.
    pub(super) fn warn(&mut self, place: &Place, problem: &str) {
        self.warnings.push(place.error(problem).to_string());
    }

    /// Adds a warning about a value with which clients may get other permissions than intended.
    pub(super) fn warn_about_access(&mut self, place: &Place, problem: &str) {
        self.warn(place, problem);
        self.access_warnings.push(place.error(problem).to_string());
    }

    /// The warnings so far, for a function that adds to them.
    pub(super) fn warnings(&mut self) -> &mut Vec<String> {
        &mut self.warnings
    }

    /// The location to report for an unset key: that of its section.
    pub(super) fn place(&self, key: &str) -> Place {
        Place { key: join(&self.path, key), origin: self.origin.clone() }
    }

    /// Takes a string key that must not be shown in any message.
    pub(super) fn take_secret(&mut self, key: &'static str) -> Result<Option<Placed<String>>, ConfigError> {
        self.take(key, text)
    }
}

/// A value and its source location, for checks that involve several keys.
#[derive(Clone, Debug)]
pub(super) struct Placed<T> {
    pub(super) value: T,
    pub(super) place: Place,
}

/// A key and where it was set.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) key: String,
    pub(super) origin: Origin,
}

impl Place {
    pub(super) fn error(&self, problem: impl Into<String>) -> ConfigError {
        ConfigError::new(&self.origin, self.key.clone(), problem)
    }
}
