//! The index changes no verdict, and the search for shadowing rules agrees with the verdicts.

use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, Strategy, any, prop_assert, prop_assert_eq, proptest};
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::{RuleId, RuleOrder, RuleSelection, RuleSetId, RuleTable, TableRule};
use crate::{Authorizer, Permission, Rights, RuleSettings, RulesSettings, Subject};

const NAMES: [&str; 3] = ["a", "b", "ab"];
const TOPICS: [&str; 8] = ["a", "b", "ab", "a/a", "a/b", "b/a", "b/ab", "$x/a"];

/// Parses `PERMISSION [FIELD=VALUE,VALUE]...`.
fn rule(number: usize, line: &str) -> TableRule {
    let mut words = line.split_whitespace();
    let mut rule = json!({ "permission": words.next() });
    for (field, value) in words.filter_map(|word| word.split_once('=')) {
        rule[field] = match field {
            "action" => json!(value),
            "priority" | "retain" | "qos" => serde_json::from_str(value).unwrap(),
            _ => value.split(',').collect(),
        };
    }
    let rule = TableRule::added(RuleId(number as u32), (number as u64, 0), &rule.to_string());
    assert!(rule.is_readable(), "{line}");
    rule
}

fn table(lines: &[impl AsRef<str>]) -> Arc<RuleTable> {
    let table = RuleTable::default();
    for (number, line) in lines.iter().enumerate() {
        table.set_rule(RuleId(number as u32), Some(rule(number, line.as_ref())));
    }
    Arc::new(table)
}

fn set(id: &str) -> RuleSetId {
    id.parse().unwrap()
}

fn rights(authorizer: &Authorizer, client: &str, user: Option<&str>) -> Option<Rights> {
    authorizer.rights(&ClientId::parse(client, 99).unwrap(), user.map(Arc::from).as_ref(), None)
}

fn line() -> impl Strategy<Value = String> {
    let names =
        |field| select(vec!["", "", "a", "a", "b", "a*", "*b", "a,b"]).prop_map(move |it| (field, it));
    let topics = select(vec!["", "#", "a", "a/#", "+/a", "%u", "%c/#", "b/a%u", "$x/#", "a,b/#"]);
    let action = select(vec!["", "publish", "subscribe"]);
    let priority = select(vec!["40", "50", "100"]);
    (any::<bool>(), names("user"), names("client_id"), topics, action, priority).prop_map(
        |(allows, user, client, topics, action, priority)| {
            let fields = [user, client, ("topic", topics), ("action", action), ("priority", priority)];
            let fields =
                fields.iter().filter(|it| !it.1.is_empty()).map(|(name, value)| format!(" {name}={value}"));
            format!("{}{}", if allows { "allow" } else { "deny" }, String::from_iter(fields))
        },
    )
}

/// For each client and each publish and subscription without a wildcard, whether it is allowed, and by which rule.
fn verdicts(authorizer: &Authorizer) -> Vec<(bool, String)> {
    let mut verdicts = Vec::new();
    for (client, user) in
        NAMES.into_iter().flat_map(|it| [None, Some("a"), Some("b"), Some("ab")].map(|user| (it, user)))
    {
        let rights = rights(authorizer, client, user).unwrap();
        for topic in TOPICS {
            let publish = rights.to_publish(TopicRef::parse(topic).unwrap(), 0, false);
            let subscribe = rights.to_subscribe(&TopicFilter::parse(topic).unwrap(), 0);
            verdicts.extend([publish, subscribe].map(|it| (it.is_allowed, it.to_string())));
        }
    }
    verdicts
}

fn closed() -> RulesSettings {
    let mut settings = RulesSettings::default();
    settings
        .add(RuleSettings {
            topics: vec![RuleSettings::topic("b/#").unwrap()],
            ..RuleSettings::new(Permission::Allow)
        })
        .unwrap();
    settings
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(63), cases: 500, ..Default::default() })]

    #[test]
    fn indexed_and_general_rules_decide_as_one_list(lines in vec(line(), 0..24), removed in vec(0..24_usize, 0..4)) {
        let table = table(&lines);
        removed.iter().for_each(|number| table.set_rule(RuleId(*number as u32), None));
        let kept = lines.iter().enumerate().filter(|(number, _)| !removed.contains(number));
        let mut flat: Vec<_> = kept.map(|(number, line)| (rule(number, line), RuleId(number as u32))).collect();
        flat.sort_by_key(|(rule, id)| (rule.order().priority, *id));
        let flat: Vec<_> = flat.into_iter().map(|(rule, id)| (id, rule.settings().clone())).collect();
        let indexed = Authorizer::with_table(&closed(), &table, None);
        prop_assert_eq!(verdicts(&indexed), verdicts(&Authorizer::new(closed().behind(&flat))));
        prop_assert_eq!(table.total(), flat.len());
    }

    #[test]
    fn a_rule_that_overrules_a_later_one_is_named(first in line(), second in line()) {
        let (earlier, new) = (format!("{first} priority=1"), rule(1, &second));
        let shadows = table(&[&earlier]).shadows(&new).rules;
        let alone = |line: &str| verdicts(&Authorizer::with_table(&closed(), &table(&[line]), None));
        let is_by_rule = |verdict: &(bool, String)| verdict.1.starts_with("rule");
        let matched: Vec<_> = alone(&earlier).into_iter().zip(alone(&second)).filter(|it| is_by_rule(&it.1)).collect();
        let is_overruled = matched.iter().any(|(earlier, new)| is_by_rule(earlier) && earlier.0 != new.0);
        let is_default = *new.settings() == RuleSettings::new(new.settings().permission);
        prop_assert!(!is_overruled || is_default || !shadows.is_empty());
        prop_assert!(!shadows.iter().any(|it| it.is_entire) || matched.iter().all(|it| is_by_rule(&it.0)));
    }
}

#[test]
fn only_rules_that_can_overrule_a_new_one_are_named() {
    #[track_caller]
    fn check(earlier: &[&str], new: &str, expected: &[(u32, bool)]) {
        let found = table(earlier).shadows(&rule(99, new)).rules;
        let found: Vec<_> = found.iter().map(|it| (it.rule.order().id(), it.is_entire)).collect();
        assert_eq!(found, Vec::from_iter(expected.iter().map(|it| (RuleId(it.0).to_string(), it.1))));
    }
    let first_day =
        ["allow action=publish topic=plant/%u/#", "allow action=subscribe user=app topic=plant/#"];
    check(&first_day, "deny topic=plant/payroll/#", &[(0, false), (1, false)]);
    check(&first_day, "deny topic=plant/payroll/# priority=10", &[]);
    check(&first_day, "deny topic=office/#", &[]);
    check(&first_day, "deny user=fin topic=plant/payroll/#", &[]);
    check(&first_day, "deny user=fin action=publish topic=plant/fin/x", &[(0, true)]);
    check(&first_day, "deny priority=1000", &[]);
    check(&["deny", "deny topic=a"], "allow topic=a", &[(0, true)]);
    check(&["deny topic=#", "allow"], "deny topic=a", &[]);
    check(&["allow topic=#"], "deny topic=$SYS/#", &[]);
    check(&["allow user=meter-*"], "deny user=lamp-*", &[]);
    check(&["allow client_id=lamp"], "deny user=fin", &[(0, false)]);
    check(&["allow address=10.0.0.0/8"], "deny address=10.1.0.0/16", &[(0, true)]);
    check(&["allow address=10.0.0.0/8"], "deny address=11.0.0.1", &[]);
    check(&["allow qos=[0]"], "deny qos=[1,2]", &[]);
    check(&["deny topic_eq=#"], "allow topic=a/b", &[]);
    check(&["deny topic_eq=#"], "allow topic=#", &[(0, false)]);
}

#[test]
fn imported_rules_stand_between_single_ones_and_are_replaced_as_a_whole() {
    let table = table(&["deny topic=first priority=40", "deny priority=51"]);
    let authorizer = Authorizer::with_table(&RulesSettings::default(), &table, None);
    let said = |client, topic| {
        let rights = rights(&authorizer, client, Some("fin")).unwrap();
        let verdict = rights.to_publish(TopicRef::parse(topic).unwrap(), 0, false);
        format!("{} by {verdict}", verdict.is_allowed)
    };
    let text = r##"[{"permission":"deny","topic":["a"]},{"permission":"allow","topic":["#"]}]"##;
    table.set_imported(&set("user:fin"), Some(text));
    table.set_imported(&set("client:lamp"), Some(r#"[{"permission":"allow"}]"#));
    assert_eq!(said("other", "a"), "false by imported rule 1 of its user");
    assert_eq!(said("other", "b"), "true by imported rule 2 of its user");
    assert_eq!(said("lamp", "a"), "true by imported rule 1 of its client");
    assert_eq!(said("lamp", "first"), "false by rule 00000000 of `flockmq rules`");

    let (mut after, mut ids) = (None::<RuleOrder>, Vec::new());
    while let [rule] = &table.page(RuleSelection::All, after.as_ref(), 1)[..] {
        ids.push(rule.order().id());
        after = Some(rule.order().to_string().parse().unwrap());
    }
    assert_eq!(ids, ["00000000", "client:lamp", "user:fin", "user:fin", "00000001"]);

    table.set_imported(&set("user:fin"), Some(r#"[{"permission":"allow","weekday":1}]"#));
    assert_eq!(said("other", "b"), "false by imported rule 1 of its user");
    table.set_imported(&set("user:fin"), None);
    assert_eq!(
        (said("other", "b").as_str(), table.indexed()),
        ("false by rule 00000001 of `flockmq rules`", 1)
    );
}

#[test]
fn a_change_for_one_user_leaves_the_rights_of_all_others_alone() {
    let table = table(&["deny user=ann topic=a", "deny user=fin topic=a"]);
    let authorizer = Authorizer::with_table(&RulesSettings::default(), &table, None);
    let users = ["ann", "fin", "new", "other"];
    let before = users.map(|user| rights(&authorizer, "c", Some(user)));
    assert_eq!(before.each_ref().map(Option::is_some), [true, true, false, false]);
    table.set_rule(RuleId(1), None);
    table.set_imported(&set("user:new"), Some(r#"[{"permission":"deny"}]"#));
    let client_id = &ClientId::parse("c", 9).unwrap();
    for ((user, before), expected) in users.into_iter().zip(before).zip([false, true, true, false]) {
        let subject =
            Subject { client_id, user: Some(&user.into()), address: None, listener: None, grant: None };
        assert_eq!(authorizer.has_new_rules_for(subject, before.as_ref()), expected, "{user}");
        assert_eq!(before != authorizer.rights_of(subject), expected, "{user}");
    }
}
