//! Environment variables: `FLOCKMQ__SECTION__KEY`, `FLOCKMQ__KEY`, `FLOCKMQ__LISTENER__0__KEY`.

use flockmq_mqtt::sorting::SortCold as _;

use super::error::{ConfigError, Origin};
use super::keys::{self, Form};
use super::tree::{Table, overlay};

const PREFIX: &str = "FLOCKMQ__";

/// Variables that are not keys of the configuration.
const OTHERS: &[&str] = &["FLOCKMQ_PASSWORD", "FLOCKMQ_TOKEN_FILE"];

/// Returns a warning for a variable that would name a key if it had `__` where it has `_`.
pub(super) fn misnamed(name: &str, keys: &[String]) -> Option<String> {
    let rest =
        name.strip_prefix("FLOCKMQ_").filter(|rest| !rest.starts_with('_') && !OTHERS.contains(&name))?;
    let plain = |text: &str| text.replace(['.', '_'], "").to_ascii_lowercase();
    let (numbers, words): (Vec<&str>, Vec<&str>) =
        rest.split('_').partition(|word| word.parse::<usize>().is_ok());
    let written = plain(&words.concat());
    let listener_limits =
        keys.iter().filter(|key| key.starts_with("mqtt.")).map(|key| format!("listener.{key}"));
    let mut key = keys.iter().cloned().chain(listener_limits).find(|key| plain(key) == written)?;
    let mut lists = keys::sections().filter(|it| it.form == Form::Repeated).map(|it| format!("{}.", it.name));
    if let Some(list) = lists.find(|list| key.starts_with(list)) {
        key.insert_str(list.len(), &format!("{}.", numbers.first().unwrap_or(&"0")));
    }
    let meant = format!("{PREFIX}{}", key.replace('.', "__").to_ascii_uppercase());
    Some(format!("{name} is ignored: the variable for {key} is {meant}"))
}

/// Overlays every `FLOCKMQ__` variable on the tree.
pub(super) fn overlay_environment(
    root: &mut Table,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<(), ConfigError> {
    let mut ours = Vec::new();
    for (name, text) in variables {
        let Some(rest) = name.strip_prefix(PREFIX) else {
            continue;
        };
        let path: Vec<String> = rest.split("__").map(str::to_ascii_lowercase).collect();
        let origin = Origin::Environment(name.as_str().into());
        if path.iter().any(String::is_empty) {
            return Err(ConfigError::new(&origin, "", "is not of the form FLOCKMQ__SECTION__KEY"));
        }
        ours.push((path, text, origin));
    }
    // The environment's order is arbitrary, and array entries must be appended in index order.
    ours.sort_cold_by_key(|(path, _, _)| {
        path.iter()
            .map(|segment| (segment.parse::<usize>().unwrap_or(usize::MAX), segment.clone()))
            .collect::<Vec<_>>()
    });
    for (path, text, origin) in ours {
        overlay(root, &path, text, &origin)?;
    }
    Ok(())
}
