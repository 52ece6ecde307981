use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};

use super::*;
use crate::{Authorizer, Rights};

fn rule(permission: Permission, action: Action, topics: &[&str]) -> RuleSettings {
    let topics = topics.iter().map(|topic| RuleSettings::topic(topic).unwrap()).collect();
    RuleSettings { action, topics, ..RuleSettings::new(permission) }
}

fn names(patterns: &[&str]) -> Vec<NamePattern> {
    patterns.iter().map(|pattern| RuleSettings::name(pattern).unwrap()).collect()
}

fn authorizer(rules: impl IntoIterator<Item = RuleSettings>, no_match: Option<Permission>) -> Authorizer {
    let mut settings = RulesSettings { no_match, ..RulesSettings::default() };
    rules.into_iter().for_each(|rule| settings.add(rule).unwrap());
    Authorizer::new(settings)
}

fn rights(authorizer: &Authorizer, client_id: &str, user: Option<&str>, address: &str) -> Rights {
    let client_id = ClientId::parse(client_id, 100).unwrap();
    let user = user.map(Arc::from);
    authorizer.rights(&client_id, user.as_ref(), address.parse().ok()).expect("there are rules")
}

/// The verdict and deciding key for an action written as `pub TOPIC`, `retain TOPIC` or `sub FILTER`.
fn said(rights: &Rights, act: &str, qos: u8) -> String {
    let verdict = match act.split_once(' ').unwrap() {
        ("sub", filter) => rights.to_subscribe(&TopicFilter::parse(filter).unwrap(), qos),
        (word, topic) => rights.to_publish(TopicRef::parse(topic).unwrap(), qos, word == "retain"),
    };
    format!("{} by {verdict}", if verdict.is_allowed { "yes" } else { "no" })
}

use Permission::{Allow, Deny};

#[test]
fn first_matching_acl_rule_decides() {
    let all = authorizer(
        [
            RuleSettings { users: names(&["admin"]), ..RuleSettings::new(Allow) },
            rule(Deny, Action::All, &["secret/#"]),
            rule(Allow, Action::Subscribe, &["secret/of/%c", "news/+"]),
            rule(Allow, Action::Publish, &["d/%c/#", "u/%u"]),
        ],
        None,
    );
    let check = |client_id: &str, user: Option<&str>, act: &str, expected: &str| {
        let rights = rights(&all, client_id, user, "127.0.0.1");
        assert_eq!(said(&rights, act, 0), expected, "{client_id} {user:?} {act}");
    };
    check("c1", Some("admin"), "pub secret/x", "yes by auth.rule.0");
    check("c1", Some("admin"), "sub #", "yes by auth.rule.0");
    check("c1", Some("administrator"), "sub #", "no by auth.rule.1");
    check("c1", None, "pub secret/x", "no by auth.rule.1");
    check("c1", None, "sub secret/of/c1", "no by auth.rule.1");
    check("c1", None, "sub news/+", "yes by auth.rule.2");
    check("c1", None, "sub news/today", "yes by auth.rule.2");
    check("c1", None, "sub news/#", "no by auth.no_match");
    check("c1", None, "sub +/today", "no by auth.rule.1");
    check("c1", None, "pub news/today", "no by auth.no_match");
    check("c1", None, "pub d/c1/x", "yes by auth.rule.3");
    check("c1", None, "pub d/c2/x", "no by auth.no_match");
    check("c1", None, "pub u/fin", "no by auth.no_match");
    check("c1", Some("fin"), "pub u/fin", "yes by auth.rule.3");
}

#[test]
fn denied_topic_denies_every_filter_that_matches_it() {
    let all = authorizer([rule(Deny, Action::All, &["a/secret"])], Some(Allow));
    let rights = rights(&all, "c1", None, "127.0.0.1");
    for (act, expected) in [
        ("sub a/secret", "no by auth.rule.0"),
        ("sub a/+", "no by auth.rule.0"),
        ("sub a/#", "no by auth.rule.0"),
        ("sub +/secret", "no by auth.rule.0"),
        ("sub #", "no by auth.rule.0"),
        ("sub a/public", "yes by auth.no_match"),
        ("sub b/#", "yes by auth.no_match"),
        ("pub a/secret", "no by auth.rule.0"),
        ("pub a/secrets", "yes by auth.no_match"),
    ] {
        assert_eq!(said(&rights, act, 0), expected, "{act}");
    }
}

#[test]
fn topics_eq_compares_the_filter_literally() {
    let eq = vec![RuleSettings::topic("#").unwrap()];
    let all = authorizer([RuleSettings { topics_eq: eq, ..RuleSettings::new(Deny) }], Some(Allow));
    let rights = rights(&all, "c1", None, "127.0.0.1");
    assert_eq!(said(&rights, "sub #", 0), "no by auth.rule.0");
    assert_eq!(said(&rights, "sub a/#", 0), "yes by auth.no_match");
    assert_eq!(said(&rights, "pub a", 0), "yes by auth.no_match");
}

/// A client chooses its own identifier, and could craft it to exploit the rules.
#[test]
fn client_id_with_wildcards_cannot_exploit_acl_placeholders() {
    let own = authorizer([rule(Allow, Action::All, &["d/%c", "d/%c/#"])], None);
    let others = authorizer([rule(Deny, Action::All, &["d/%c"])], Some(Allow));
    for id in ["+", "#", "a/b", "+/#", "a/#"] {
        let (own, others) = (rights(&own, id, None, "::1"), rights(&others, id, None, "::1"));
        for act in ["sub d/+", "sub d/#", "sub d/a/b", "sub #", "pub d/a/b", "pub d/a"] {
            assert_eq!(said(&own, act, 0), "no by auth.no_match", "{id} {act}");
            assert_eq!(said(&others, act, 0), "no by auth.rule.0", "{id} {act}");
        }
    }
}

#[test]
fn acl_rule_matches_by_address_user_and_client_id() {
    let networks = vec!["10.0.0.0/8".parse().unwrap(), "2001:db8::/32".parse().unwrap()];
    let allowed = |rule: RuleSettings, client_id, user, address, expected| {
        let all = authorizer([rule.clone()], None);
        let said = said(&rights(&all, client_id, user, address), "pub a", 0);
        assert_eq!(said.starts_with("yes"), expected, "{rule:?} {client_id} {user:?} {address}");
    };
    let by_address = RuleSettings { addresses: networks, ..RuleSettings::new(Allow) };
    allowed(by_address.clone(), "c", None, "10.1.2.3", true);
    allowed(by_address.clone(), "c", None, "::ffff:10.1.2.3", true);
    allowed(by_address.clone(), "c", None, "2001:db8::5", true);
    allowed(by_address.clone(), "c", None, "11.1.2.3", false);
    allowed(by_address.clone(), "c", None, "unknown", false);
    let by_user = RuleSettings { users: names(&["fin", "line-*"]), ..RuleSettings::new(Allow) };
    allowed(by_user.clone(), "c", Some("fin"), "::1", true);
    allowed(by_user.clone(), "c", Some("line-7"), "::1", true);
    allowed(by_user.clone(), "c", Some("finn"), "::1", false);
    allowed(by_user.clone(), "fin", None, "::1", false);
    let both = RuleSettings { client_ids: names(&["c*"]), ..by_user };
    allowed(both.clone(), "c7", Some("fin"), "::1", true);
    allowed(both, "d7", Some("fin"), "::1", false);
}

#[test]
fn a_rule_can_ask_for_qos_and_retain() {
    let slow = RuleSettings { qos: vec![0, 1], ..rule(Allow, Action::All, &["a"]) };
    let kept = RuleSettings { retain: Some(true), ..rule(Deny, Action::Publish, &["#"]) };
    let all = authorizer([kept, slow], None);
    let rights = rights(&all, "c", None, "::1");
    for (act, qos, expected) in [
        ("pub a", 0, "yes by auth.rule.1"),
        ("pub a", 1, "yes by auth.rule.1"),
        ("pub a", 2, "no by auth.no_match"),
        ("sub a", 1, "yes by auth.rule.1"),
        ("sub a", 2, "no by auth.no_match"),
        ("retain a", 0, "no by auth.rule.0"),
    ] {
        assert_eq!(said(&rights, act, qos), expected, "{act} {qos}");
    }
}

/// A message may be queued at a different QoS than the subscription requested.
#[test]
fn delivery_is_authorized_if_any_qos_is_allowed() {
    let fast = RuleSettings { qos: vec![2], ..rule(Deny, Action::All, &["a/#"]) };
    let slow = RuleSettings { qos: vec![1], ..rule(Allow, Action::Subscribe, &["a/+"]) };
    let all = authorizer([fast, slow], None);
    let rights = rights(&all, "c", None, "::1");
    let may_have = |topic| rights.to_receive(TopicRef::parse(topic).unwrap()).is_allowed;
    assert_eq!([may_have("a/b"), may_have("a/b/c"), may_have("b")], [true, false, false]);
}

#[test]
fn without_rules_everything_is_allowed_unless_no_match_denies() {
    let check = |no_match, expected: Option<&str>| {
        let all = authorizer([], no_match);
        assert_eq!(all.is_on(), expected.is_some(), "{no_match:?}");
        let client_id = ClientId::parse("c", 9).unwrap();
        let said = all.rights(&client_id, None, None).map(|rights| said(&rights, "sub a", 0));
        assert_eq!(said.as_deref(), expected, "{no_match:?}");
    };
    check(None, None);
    check(Some(Allow), None);
    check(Some(Deny), Some("no by auth.no_match"));
}

#[test]
fn a_star_stands_for_any_text() {
    for (pattern, name, expected) in [
        ("a", "a", true),
        ("a", "ab", false),
        ("*", "anything", true),
        ("a*", "a", true),
        ("a*", "ba", false),
        ("*a", "ba", true),
        ("a*a", "a", false),
        ("a*a", "aa", true),
        ("a*b*c", "a-b-b-c", true),
        ("a*b*c", "a-c-b", false),
        ("é*", "é1", true),
    ] {
        assert_eq!(RuleSettings::name(pattern).unwrap().matches(name), expected, "{pattern} {name}");
    }
    assert_eq!(RuleSettings::name(""), Err(NamePatternError::Empty));
}

/// For any rules, an allowed subscription matches only allowed topics.
#[test]
fn an_allowed_filter_matches_no_refused_topic() {
    let words = ["a", "b", "%c", "+"];
    let mut seed = 7_u64;
    let mut pick = |len: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % len
    };
    let topics: Vec<String> =
        ["a", "b", "c1"].iter().flat_map(|x| ["a", "b", "c1"].map(|y| format!("{x}/{y}"))).collect();
    let mut allowed = 0;
    for _ in 0..5_000 {
        let mut filter = |ends_open: bool| {
            let levels: Vec<&str> = (0..=pick(2)).map(|_| words[pick(words.len())]).collect();
            let end = if ends_open && pick(2) == 0 { "/#" } else { "" };
            format!("{}{end}", levels.join("/"))
        };
        let scopes = [filter(true), filter(true), filter(true)];
        let asked = filter(true).replace("%c", "c1");
        let rules = scopes.iter().map(|scope| {
            let permission = if pick(2) == 0 { Allow } else { Deny };
            rule(permission, Action::All, &[scope])
        });
        let all = authorizer(rules.collect::<Vec<_>>(), if pick(2) == 0 { Some(Allow) } else { None });
        let rights = rights(&all, "c1", None, "::1");
        let asked = TopicFilter::parse(&asked).unwrap();
        if !rights.to_subscribe(&asked, 0).is_allowed {
            continue;
        }
        allowed += 1;
        for topic in topics.iter().map(|topic| TopicRef::parse(topic).unwrap()) {
            let may = !asked.matches(topic) || rights.to_receive(topic).is_allowed;
            assert!(may, "{asked} brings {topic}: {scopes:?} {all:?}");
        }
    }
    assert!(allowed > 500, "{allowed}");
}

/// An offline client's address is not recorded, so it is assumed to be in any network that has permission.
#[test]
fn offline_client_has_the_rights_of_every_network() {
    let near = |rule: RuleSettings| RuleSettings { addresses: vec!["10.0.0.0/8".parse().unwrap()], ..rule };
    let all = authorizer(
        [
            near(rule(Deny, Action::Publish, &["a"])),
            rule(Deny, Action::Publish, &["b"]),
            near(rule(Allow, Action::All, &["#"])),
        ],
        None,
    );
    let client_id = ClientId::parse("c1", 100).unwrap();
    let rights = all.rights_from_anywhere(&client_id, None).expect("there are rules");
    assert_eq!(said(&rights, "pub a", 0), "yes by auth.rule.2");
    assert_eq!(said(&rights, "pub b", 0), "no by auth.rule.1");
}

#[test]
fn a_partly_denied_subscription_is_kept_unless_the_denial_names_its_qos() {
    for (qos, is_kept) in [(vec![], true), (vec![1], false), (vec![2], true)] {
        let denial = RuleSettings { qos, ..rule(Deny, Action::Subscribe, &["payroll/#"]) };
        let all = authorizer([rule(Allow, Action::All, &["a"]), denial], Some(Allow));
        let verdict = rights(&all, "c", None, "").to_keep_subscription(&TopicFilter::parse("#").unwrap(), 1);
        assert_eq!(verdict.is_allowed, is_kept);
    }
}
