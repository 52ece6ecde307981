//! The earlier rules that overrule a new one, as the response to its addition names them.

use flockmq_api::access::rules::ShadowingRule;
use flockmq_auth::managed::{RuleOrder, RuleOrigin, Shadow, Shadows};

/// Most rules that are named.
const NAMED_MAX: usize = 5;

pub(crate) fn rows(shadows: &Shadows) -> Vec<ShadowingRule> {
    let row = |Shadow { rule, is_entire }: &Shadow| ShadowingRule {
        id: rule.order().id(),
        priority: rule.order().priority,
        entirely: *is_entire,
    };
    named(shadows).map(row).collect()
}

pub(crate) fn warnings(shadows: &Shadows) -> Vec<String> {
    let mut warnings: Vec<String> = named(shadows).map(sentence).collect();
    let more = shadows.rules.len() - warnings.len();
    warnings.extend((0 < more).then(|| format!("{more} more rules shadow the new rule in part")));
    if !shadows.is_complete {
        warnings
            .push("many rules of single users or clients come first, and not all were compared".to_owned());
    }
    warnings.extend(shadows.rules.first().map(|first| remedy(first.rule.order())));
    warnings
}

/// The first rules, and the one that covers the new rule entirely.
fn named(shadows: &Shadows) -> impl Iterator<Item = &Shadow> {
    shadows.rules.iter().enumerate().filter(|(at, it)| *at < NAMED_MAX || it.is_entire).map(|(_, it)| it)
}

fn sentence(Shadow { rule, is_entire }: &Shadow) -> String {
    fn list(label: &str, values: &[impl ToString]) -> String {
        let values: Vec<String> = values.iter().map(ToString::to_string).collect();
        if values.is_empty() { String::new() } else { format!(", {label} {}", values.join(" ")) }
    }
    let (order, it) = (rule.order(), rule.settings());
    let clients = list("user", &it.users) + &list("client", &it.client_ids) + &list("address", &it.addresses);
    let extent = if *is_entire { "entirely" } else { "in part" };
    format!(
        "rule {} ({it}{clients}; priority {}) comes first, and shadows the new rule {extent}",
        order.id(),
        order.priority
    )
}

fn remedy(first: &RuleOrder) -> String {
    let priority = match first.origin {
        RuleOrigin::Added(..) => first.priority.checked_sub(1),
        RuleOrigin::Imported(..) => Some(first.priority),
    };
    match priority {
        Some(priority) => {
            format!("to put the new rule first, remove it and add it with a priority of at most {priority}")
        }
        None => format!(
            "to put the new rule first, remove rule {} and add it with a higher priority number",
            first.id()
        ),
    }
}
