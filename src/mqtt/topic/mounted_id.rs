//! The form `tenant:{mountpoint}+{name}` of a Client Identifier that is known only within its mountpoint. Topics that
//! are made from an identifier get only its name.

/// The beginning of a mounted Client Identifier.
pub const MOUNTED_ID_PREFIX: &str = "tenant:";

/// The identifier as its client knows it. A mountpoint ends in `/` and has no `+`, so the name is unambiguous.
#[must_use]
pub fn unmounted_id(id: &str) -> &str {
    let name = id.strip_prefix(MOUNTED_ID_PREFIX).and_then(|rest| rest.split_once("/+"));
    name.map(|(_, name)| name).filter(|name| !name.is_empty()).unwrap_or(id)
}
