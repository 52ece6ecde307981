//! Declares each key once: its type, default, scope, reloadability, secrecy, help, and the field that it sets.
//!
//! The parser takes types, ranges and fields from here. The reference `config/flockmq.toml`, the JSON Schema, the
//! masking of secrets, `config diff`, the doctor, invitations and the cluster configuration use the same declarations.
//! `docs/internals/architecture.md` shows how to add a key.

/// Declares a constant of the type [`Keys`], as `CONSTANT in "section" for Settings { … }`. Each key has this form:
///
/// ```text
/// /// The help, in which an empty line begins a new paragraph.
/// name as NAME: Type, default("…").property(…) => method(field, parser);
/// ```
///
/// - `=> method(field)` binds a field of `Settings`. The method is `set`, `set_limit` or `set_optional` of
///   [`super::section::Section`], which parse by the declared type, or `fill` or `fill_optional`, which take a parser.
/// - `as NAME` defines a constant with the key's name, for code that reads the key itself or reports an error at it.
///
/// A key needs at least one of the two. Keys that bind no field need no `for Settings`.
macro_rules! keys {
    ($(#[$doc:meta])* $keys:ident in $section:literal { $($body:tt)* }) => {
        keys! { $(#[$doc])* $keys in $section for () { $($body)* } }
    };
    ($(#[$doc:meta])* $keys:ident in $section:literal for $settings:ty {$(
        $(#[doc = $help:literal])+
        $name:ident $(as $constant:ident)?: $kind:expr, $($property:ident($($argument:expr)?)).+
        $(=> $method:ident($($field:ident).+ $(, $parser:expr)?))?;
    )*}) => {
        $(#[$doc])*
        pub(in crate::config) const $keys: Keys<$settings> = Keys {
            section: $section,
            declared: &[$(Key::new(stringify!($name), $kind, &[$($help),+])$(.$property($($argument)?))+),*],
            fields: &[$($(
                super::Field {
                    key: stringify!($name),
                    read: |section, key, settings| {
                        section.$method(key, $($parser,)? &mut settings.$($field).+)?;
                        Ok(())
                    },
                    copy: |own, new| own.$($field).+.clone_from(&new.$($field).+),
                },
            )?)*],
        };

        $($(pub(in crate::config) const $constant: &str = stringify!($name);)?)*
    };
}

/// Declares the `SECTIONS` of a file. Each is written as for `keys!`, with its help and its properties.
macro_rules! sections {
    ($(
        $(#[doc = $help:literal])*
        $keys:ident in $name:literal $(for $settings:ty)?, $($property:ident($($argument:expr)?)).+ { $($body:tt)* }
    )*) => {
        pub(super) const SECTIONS: &[Section] =
            &[$(Section::new($name, &[$($help),*], $keys.declared)$(.$property($($argument)?))+),*];

        $(keys! { $keys in $name $(for $settings)? { $($body)* } })*
    };
}

pub(super) mod auth;
pub(super) mod bridges;
pub(super) mod cluster;
mod fields;
pub(super) mod limits;
pub(super) mod listeners;
pub(super) mod node;
pub(super) mod operations;
mod reference;
mod schema;
pub(super) mod topics;

use std::time::Duration;

use self::fields::Field;
pub(super) use self::fields::Keys;
pub use self::reference::reference;
pub use self::schema::schema;
use super::section::unnumbered;

const U32_MAX: i64 = u32::MAX as i64;
const PACKET_BYTES_MAX: u64 = flockmq_mqtt::session::Settings::PACKET_SIZE_MAX as u64;

/// The values that a key takes. Ranges include both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Boolean,
    Integer(i64, i64),
    /// A number that may have a fraction.
    Decimal(u32, u32),
    /// A number of bytes.
    Size(u64, u64),
    Duration(Duration, Duration),
    /// Or `"auto"`, which lets the node choose.
    Auto(&'static Self),
    /// Or `"never"`.
    Never(&'static Self),
    /// Or `"forever"`.
    Forever(&'static Self),
    Word(&'static [&'static str]),
    /// A string, whose syntax the module that uses it checks.
    Text,
    Path,
    List,
    Table,
    /// A string or a table.
    Template,
}

/// The nodes that a value describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// All of them, so they should agree.
    Cluster,
    /// One node or its machine.
    Node,
    /// One node, but an invited node gets a value that is derived from it.
    InheritedNode,
}

/// The time at which a changed value takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reload {
    Always,
    /// At a reload, if the node was started with a value of this kind.
    IfSet,
    Restart,
}

/// The part of a value that must not be displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Secrecy {
    Plain,
    /// The path is plain, but the file has a secret that is used with a server.
    Credential,
    /// All but the scheme and the server.
    Url,
    /// The quoted texts of a statement.
    Statement,
    /// A template or a name, into which somebody may have written a secret.
    Private,
    Secret,
}

/// The way in which a section is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// An empty one has no effect.
    Plain,
    /// Its presence turns something on.
    Optional,
    /// In double brackets.
    Repeated,
    /// As the value of a key of its parent.
    Inline,
}

/// One key of a section.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) kind: Type,
    help: &'static [&'static str],
    /// The default or an example, in TOML syntax.
    value: &'static str,
    has_default: bool,
    /// `None` for that of the section, as for `reload`.
    scope: Option<Scope>,
    reload: Option<Reload>,
    pub(super) secrecy: Secrecy,
    /// Whether it names a file whose contents all nodes must agree on.
    pub(super) is_compared: bool,
    /// The values of the section's `type` that have this key; empty for all.
    types: &'static [&'static str],
}

/// A section. The one of the top-level keys has no name.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) name: &'static str,
    help: &'static [&'static str],
    own: &'static [Key],
    shared: &'static [&'static [Key]],
    pub(super) form: Form,
    scope: Scope,
    reload: Reload,
    /// Whether the cluster configuration may set its reloadable keys.
    pub(super) is_managed: bool,
}

/// A key with its section.
#[derive(Clone, Copy, Debug)]
pub(super) struct Declared {
    pub(super) section: &'static Section,
    pub(super) key: &'static Key,
}

impl Key {
    const fn new(name: &'static str, kind: Type, help: &'static [&'static str]) -> Self {
        let (scope, reload, secrecy) = (None, None, Secrecy::Plain);
        Self {
            name,
            kind,
            help,
            value: "",
            has_default: false,
            scope,
            reload,
            secrecy,
            is_compared: false,
            types: &[],
        }
    }

    const fn default(self, value: &'static str) -> Self {
        Self { value, has_default: true, ..self }
    }

    const fn example(self, value: &'static str) -> Self {
        Self { value, ..self }
    }

    const fn scope(self, scope: Scope) -> Self {
        Self { scope: Some(scope), ..self }
    }

    const fn reload(self, reload: Reload) -> Self {
        Self { reload: Some(reload), ..self }
    }

    const fn secrecy(self, secrecy: Secrecy) -> Self {
        Self { secrecy, ..self }
    }

    const fn compared(self) -> Self {
        Self { is_compared: true, ..self }
    }

    const fn only(self, types: &'static [&'static str]) -> Self {
        Self { types, ..self }
    }

    /// The default in TOML syntax, if there is one.
    pub(super) fn default_value(&self) -> Option<&'static str> {
        self.has_default.then_some(self.value)
    }

    /// Whether an entry with this `type` has the key.
    pub(super) fn is_of_type(&self, name: &str) -> bool {
        self.types.is_empty() || self.types.contains(&name)
    }
}

impl Section {
    const fn new(name: &'static str, help: &'static [&'static str], own: &'static [Key]) -> Self {
        let (form, scope, reload) = (Form::Plain, Scope::Cluster, Reload::Restart);
        Self { name, help, own, shared: &[], form, scope, reload, is_managed: false }
    }

    const fn form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    const fn scope(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }

    const fn reloadable(self) -> Self {
        Self { reload: Reload::Always, ..self }
    }

    const fn managed(self) -> Self {
        Self { is_managed: true, ..self }
    }

    const fn sharing(self, shared: &'static [&'static [Key]]) -> Self {
        Self { shared, ..self }
    }

    pub(super) fn keys(&'static self) -> impl Iterator<Item = Declared> {
        let all = self.own.iter().chain(self.shared.iter().copied().flatten());
        all.map(move |key| Declared { section: self, key })
    }

    pub(super) fn key(&'static self, name: &str) -> Option<Declared> {
        self.keys().find(|it| it.key.name == name)
    }

    /// Whether it or a section above it is repeated.
    pub(super) fn is_in_list(&self) -> bool {
        sections().any(|it| it.form == Form::Repeated && is_within(self.name, it.name))
    }
}

impl Declared {
    /// The name with its section, such as `cluster.listen`.
    pub(super) fn dotted(self) -> String {
        let Self { section, key } = self;
        if section.name.is_empty() { key.name.to_owned() } else { format!("{}.{}", section.name, key.name) }
    }

    pub(super) fn scope(self) -> Scope {
        self.key.scope.unwrap_or(self.section.scope)
    }

    pub(super) fn reload(self) -> Reload {
        self.key.reload.unwrap_or(self.section.reload)
    }

    /// Whether the cluster configuration may set it.
    pub(super) fn is_managed(self) -> bool {
        self.section.is_managed && self.reload() == Reload::Always && self.scope() == Scope::Cluster
    }
}

/// All sections, in the order of the reference.
pub(super) fn sections() -> impl Iterator<Item = &'static Section> {
    [
        node::SECTIONS,
        cluster::SECTIONS,
        listeners::SECTIONS,
        limits::SECTIONS,
        auth::SECTIONS,
        topics::SECTIONS,
        operations::SECTIONS,
        bridges::SECTIONS,
    ]
    .into_iter()
    .flatten()
}

pub(super) fn section(name: &str) -> Option<&'static Section> {
    sections().find(|it| it.name == name)
}

/// The keys of the reference.
pub(super) fn all() -> impl Iterator<Item = Declared> {
    sections().filter(|it| it.form != Form::Inline).flat_map(Section::keys)
}

/// The declaration of a dotted key, which may have the numbers of entries and may name a part of a table.
pub(super) fn find(key: &str) -> Option<Declared> {
    let key = unnumbered(key);
    let key = key.strip_prefix("listener.").filter(|it| it.starts_with("mqtt.")).unwrap_or(&key);
    let above = sections().filter(|it| it.name.is_empty() || (it.name != key && is_within(key, it.name)));
    let section = above.max_by_key(|it| it.name.len())?;
    section.key(key[section.name.len()..].trim_start_matches('.').split('.').next()?)
}

/// Whether a key has a property. A variable can set a whole section, which has it if all its keys do.
fn holds(key: &str, property: impl Fn(Declared) -> bool) -> bool {
    find(key).map_or_else(
        || {
            let name = unnumbered(key);
            let mut below = all().filter(|it| is_within(it.section.name, &name)).peekable();
            below.peek().is_some() && below.all(&property)
        },
        &property,
    )
}

/// Whether a reload always applies a key.
pub(super) fn is_reloadable(key: &str) -> bool {
    holds(key, |it| it.reload() == Reload::Always)
}

/// Whether a key is safe to display. An unknown one is not.
pub(super) fn is_plain(key: &str) -> bool {
    holds(key, |it| matches!(it.key.secrecy, Secrecy::Plain | Secrecy::Credential))
}

/// Whether a key describes one node or its machine, so that nodes are meant to differ in it.
pub(crate) fn is_own_key(key: &str) -> bool {
    holds(key, |it| it.scope() != Scope::Cluster)
}

fn is_within(key: &str, section: &str) -> bool {
    key.strip_prefix(section).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Joins the lines of a doc comment into paragraphs.
fn paragraphs(help: &[&str]) -> Vec<String> {
    let joined = help.split(|line| line.is_empty()).map(|lines| lines.concat().trim().to_owned());
    joined.filter(|it| !it.is_empty()).collect()
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

const fn hours(count: u64) -> Duration {
    Duration::from_secs(3_600 * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_by_any_of_its_names() {
        for (name, expected) in [
            ("data_dir", Some("data_dir")),
            ("listener.2.mqtt.max_qos", Some("mqtt.max_qos")),
            ("listener.2.mqtt", Some("listener.mqtt")),
            ("bridge.0.out.1.headers.a.b", Some("bridge.out.headers")),
            ("bridge.0.will.payload", Some("bridge.will.payload")),
            ("bridge.0.will", Some("bridge.will")),
            ("webhook.0.source", Some("webhook.source")),
            ("cluster.tls", None),
            ("later.key", None),
        ] {
            assert_eq!(find(name).map(Declared::dotted).as_deref(), expected, "{name}");
        }
        assert!(is_reloadable("bridge") && !is_reloadable("listener.0.mqtt.max_packet_size"));
        assert!(is_own_key("store.url") && is_own_key("listener.1.bind") && !is_own_key("listener"));
        assert!(is_plain("stream") && !is_plain("bridge") && !is_plain("later.key"));
    }
}
