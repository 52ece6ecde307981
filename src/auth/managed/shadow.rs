//! Finds the earlier rules that overrule a new one. Sans-io.

use flockmq_mqtt::sorting::SortCold as _;

use super::table_rule::TableRule;
use crate::rules::{Action, NamePattern, Permission, RuleSettings};
use crate::scope::{Overlap, Scope};

/// The rules with the opposite permission that are checked before a new rule, and match some of what it matches.
#[derive(Debug, Default)]
pub struct Shadows {
    /// The rules in their order. Only the last can cover the new rule entirely.
    pub rules: Vec<Shadow>,
    /// False if there were too many rules of other users or clients to compare them all.
    pub is_complete: bool,
}

/// A rule that overrules a later one.
#[derive(Debug)]
pub struct Shadow {
    /// The earlier rule.
    pub rule: TableRule,
    /// Whether it matches all clients, actions and topics of the later one.
    pub is_entire: bool,
}

impl Shadows {
    pub(super) fn among(earlier: Vec<TableRule>, new: &RuleSettings, is_complete: bool) -> Self {
        let overlapping = earlier.into_iter().filter(|rule| !rule.is_skipped()).filter_map(|rule| {
            let overlap = overlap(rule.settings(), new);
            (overlap != Overlap::Nothing).then(|| Shadow { rule, is_entire: overlap == Overlap::Whole })
        });
        let mut rules: Vec<Shadow> = overlapping.collect();
        rules.sort_cold_by(|a, b| a.rule.cmp(&b.rule));
        let entire = rules.iter().position(|it| it.is_entire);
        rules.truncate(entire.map_or(rules.len(), |at| at + 1));
        // A rule without conditions is a default, to which all earlier rules are intended exceptions.
        let is_default = *new == RuleSettings::new(new.permission);
        rules.retain(|it| it.rule.settings().permission != new.permission && (it.is_entire || !is_default));
        Self { rules, is_complete: is_complete || is_default }
    }
}

/// The part of the clients and actions of `new` that `earlier` matches too.
fn overlap(earlier: &RuleSettings, new: &RuleSettings) -> Overlap {
    let action = |rule: &RuleSettings| Some(rule.action).filter(|it| *it != Action::All);
    let conditions = [
        lists(action(earlier).as_slice(), action(new).as_slice(), same),
        lists(&earlier.users, &new.users, NamePattern::overlap),
        lists(&earlier.client_ids, &new.client_ids, NamePattern::overlap),
        lists(&earlier.qos, &new.qos, same),
        lists(earlier.retain.as_slice(), new.retain.as_slice(), same),
        lists(&earlier.addresses, &new.addresses, |earlier, new| {
            match (earlier.contains(new), new.contains(earlier)) {
                (true, _) => Overlap::Whole,
                (false, true) => Overlap::Part,
                (false, false) => Overlap::Nothing,
            }
        }),
    ];
    match conditions.into_iter().max() {
        Some(Overlap::Nothing) | None => Overlap::Nothing,
        Some(found) => found.max(topics(earlier, new)),
    }
}

fn topics(earlier: &RuleSettings, new: &RuleSettings) -> Overlap {
    // The rules meet only at clients that have the names of both.
    let only = |a, b| NamePattern::only_name(a).or_else(|| NamePattern::only_name(b));
    let (user, client) = (only(&new.users, &earlier.users), only(&new.client_ids, &earlier.client_ids));
    let filled = |rule: &RuleSettings| -> Vec<(Scope, bool)> {
        let all = rule.topics.iter().map(|it| (it, false)).chain(rule.topics_eq.iter().map(|it| (it, true)));
        all.map(|(scope, is_literal)| (scope.filled(user, client), is_literal)).collect()
    };
    // A denial matches a filter that it overlaps, and an allowing rule only one that it covers.
    let matches = |rule: &RuleSettings, scope: &Scope, literal: &Scope| match scope.overlap_with(literal) {
        Overlap::Part if rule.permission == Permission::Allow => Overlap::Nothing,
        overlap => overlap,
    };
    lists(&filled(earlier), &filled(new), |(first, first_is_literal), (second, second_is_literal)| {
        match (first_is_literal, second_is_literal) {
            (false, false) => first.overlap_with(second),
            (false, true) => matches(earlier, first, second),
            (true, false) => matches(new, second, first).max(Overlap::Part),
            (true, true) => same(first, second),
        }
    })
}

/// Compares two lists of alternatives. An empty list matches everything.
fn lists<T>(earlier: &[T], new: &[T], compare: impl Fn(&T, &T) -> Overlap) -> Overlap {
    if earlier.is_empty() {
        return Overlap::Whole;
    }
    let best = |new| earlier.iter().map(|earlier| compare(earlier, new)).min().unwrap_or(Overlap::Nothing);
    new.iter().map(best).reduce(|a, b| if a == b { a } else { Overlap::Part }).unwrap_or(Overlap::Part)
}

fn same<T: PartialEq>(earlier: &T, new: &T) -> Overlap {
    if earlier == new { Overlap::Whole } else { Overlap::Nothing }
}
