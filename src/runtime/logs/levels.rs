//! The levels of the log: `log.level`, and the overrides that operators lay over it for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

/// The levels, from silent to verbose.
pub const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Modules of FlockMQ that write to the log; [`modules`] returns all of them.
pub const MODULES: [&str; 11] =
    ["auth", "broker", "cli", "cluster", "http", "incidents", "node", "server", "storage", "tasks", "tls"];
/// The length of [`MODULES`] is part of its released type, so the rest is listed here.
const MORE_MODULES: [&str; 3] = ["bridges", "databases", "redis_store"];
/// The libraries that write to the log.
const LIBRARIES: [&str; 4] = ["chitchat", "fjall", "lsm_tree", "openraft"];

/// Silences the messages of the storage engine and of the Raft library, which mean nothing to operators.
const QUIET: &str = "fjall=warn,lsm_tree=warn,openraft=off";
/// Keeps the audit log at every level that does not name it.
const AUDIT: &str = "flockmq::audit=info";
const AUDIT_TARGET: &str = "flockmq::audit";
const OVERRIDES_MAX: usize = 64;
const MODULE_BYTES_MAX: usize = 128;

static OF_PROCESS: OnceLock<Mutex<Levels>> = OnceLock::new();

/// A level that replaces the configured one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Override {
    /// One of [`LEVELS`].
    pub level: &'static str,
    /// The end of the override; `None` lasts until a reset.
    pub until: Option<Instant>,
}

/// The module that an override is for, as a checked path such as `flockmq::cluster`; `None` for all modules.
pub type Module = Option<String>;

/// The configured level and its overrides.
pub struct Levels {
    configured: String,
    overrides: BTreeMap<Module, Override>,
    /// Puts a list of directives in force.
    apply: Box<dyn Fn(&str) + Send>,
}

/// The levels of this process; `None` if it has not set up a log.
pub fn of_process() -> Option<MutexGuard<'static, Levels>> {
    OF_PROCESS.get().map(Mutex::lock)
}

/// Checks the name of a level.
///
/// # Errors
/// A sentence that lists the levels.
pub fn level(text: &str) -> Result<&'static str, String> {
    let known = LEVELS.into_iter().find(|level| level.eq_ignore_ascii_case(text));
    known.ok_or_else(|| format!("unknown level {text:?}; the levels are: {}", LEVELS.join(", ")))
}

/// Returns the modules of FlockMQ that write to the log, in alphabetical order.
#[doc(hidden)]
#[must_use]
pub fn modules() -> Vec<&'static str> {
    BTreeSet::from_iter(MODULES.into_iter().chain(MORE_MODULES)).into_iter().collect()
}

/// Checks the name of a module, such as `cluster` or `flockmq::cluster::raft`, and returns its full path.
///
/// # Errors
/// A sentence that lists the modules.
pub fn module(text: &str) -> Result<String, String> {
    let path = text.strip_prefix("flockmq::").unwrap_or(text);
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    let is_path = text.len() <= MODULE_BYTES_MAX && path.split("::").all(is_name);
    match path.split("::").next().unwrap_or_default() {
        first if is_path && modules().contains(&first) => Ok(format!("flockmq::{path}")),
        first if is_path && LIBRARIES.contains(&first) => Ok(path.to_owned()),
        "audit" => Err("the level of the audit log is set only in log.level".to_owned()),
        _ => Err(format!("unknown module {text:?}; the modules are: {}", modules().join(", "))),
    }
}

impl Levels {
    /// The directives for a value of `log.level` without overrides.
    #[must_use]
    pub fn directives_of(configured: &str) -> String {
        directives(configured, &BTreeMap::new())
    }

    /// Sets up the levels of this process. Only the first call has an effect.
    pub fn install(configured: &str, apply: Box<dyn Fn(&str) + Send>) {
        OF_PROCESS.get_or_init(|| {
            Mutex::new(Self { configured: configured.to_owned(), overrides: BTreeMap::new(), apply })
        });
    }

    /// The value of `log.level`.
    #[must_use]
    pub fn configured(&self) -> &str {
        &self.configured
    }

    /// The overrides, the one for all modules first.
    pub fn overrides(&self) -> impl Iterator<Item = (&Module, &Override)> {
        self.overrides.iter()
    }

    /// Takes a new value of `log.level`. The overrides stay.
    pub fn configure(&mut self, configured: &str) {
        configured.clone_into(&mut self.configured);
        self.put_in_force();
    }

    /// Adds or replaces the override of a module.
    ///
    /// # Errors
    /// There are too many overrides.
    pub fn set(&mut self, module: Module, level: Override) -> Result<(), String> {
        if OVERRIDES_MAX <= self.overrides.len() && !self.overrides.contains_key(&module) {
            return Err(format!(
                "{OVERRIDES_MAX} modules have their own level: run `flockmq log reset` first"
            ));
        }
        self.overrides.insert(module, level);
        self.put_in_force();
        Ok(())
    }

    /// Removes the override of this module, or all overrides.
    pub fn reset(&mut self, module: &Module) {
        self.overrides.retain(|own, _| module.is_some() && own != module);
        self.put_in_force();
    }

    /// Removes the overrides whose time is over. Returns whether there were any.
    pub fn expire(&mut self, now: Instant) -> bool {
        let before = self.overrides.len();
        self.overrides.retain(|_, it| it.until.is_none_or(|until| now < until));
        let has_expired = self.overrides.len() < before;
        if has_expired {
            self.put_in_force();
        }
        has_expired
    }

    /// The levels in force as a value of `log.level`; `None` without an override.
    #[must_use]
    pub fn overridden(&self) -> Option<String> {
        (!self.overrides.is_empty()).then(|| chosen(&self.configured, &self.overrides))
    }

    fn put_in_force(&self) {
        (self.apply)(&directives(&self.configured, &self.overrides));
    }
}

/// Lists the directives in force.
fn directives(configured: &str, overrides: &BTreeMap<Module, Override>) -> String {
    format!("{QUIET},{AUDIT},{}", chosen(configured, overrides))
}

/// Lists the operator's directives. A later one replaces an earlier one for the same module, but the longest path
/// wins, so the configured directives below an overridden module are left out.
fn chosen(configured: &str, overrides: &BTreeMap<Module, Override>) -> String {
    let is_overridden = |directive: &str| {
        let target = directive.split_once('=').map_or("", |(target, _)| target.trim());
        let covers = |module: &Module| module.as_ref().is_none_or(|module| target.starts_with(module));
        target != AUDIT_TARGET && overrides.keys().any(covers)
    };
    let kept = configured.split(',').filter(|directive| !is_overridden(directive)).map(str::to_owned);
    let added = overrides.iter().map(|(module, Override { level, .. })| match module {
        Some(module) => format!("{module}={level}"),
        None => (*level).to_owned(),
    });
    kept.chain(added).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_covers_the_configured_levels_below_it() {
        let check = |module: Option<&str>, expected: &str| {
            let overrides = [(module.map(str::to_owned), Override { level: "debug", until: None })].into();
            let configured = "warn,flockmq::cluster::raft=error,flockmq::audit=off";
            assert_eq!(directives(configured, &overrides), format!("{QUIET},{AUDIT},{expected}"));
        };
        check(None, "flockmq::audit=off,debug");
        check(Some("flockmq::cluster"), "warn,flockmq::audit=off,flockmq::cluster=debug");
        check(
            Some("flockmq::http"),
            "warn,flockmq::cluster::raft=error,flockmq::audit=off,flockmq::http=debug",
        );
    }

    #[test]
    fn a_module_name_cannot_add_directives() {
        assert_eq!(module("cluster::raft").as_deref(), Ok("flockmq::cluster::raft"));
        assert_eq!(module("flockmq::http").as_deref(), Ok("flockmq::http"));
        assert_eq!(module("bridges::health").as_deref(), Ok("flockmq::bridges::health"));
        assert_eq!(module("openraft").as_deref(), Ok("openraft"));
        for wrong in
            ["", "clutser", "audit", "flockmq", "cluster::", "cluster::a,flockmq::audit", "cluster::a[b]"]
        {
            assert!(module(wrong).is_err(), "{wrong}");
        }
    }
}
