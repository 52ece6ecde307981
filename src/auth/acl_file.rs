//! An `acl_file` of mosquitto, turned into access rules: `auth.acl_file`. Sans-io.
//!
//! mosquitto decides in this order: the user's `deny` lines, the user's other lines, the `deny` patterns, the
//! other patterns. `topic` lines before the first `user` line are for clients without a user name. The rules
//! are kept by user, so the number of users does not affect the cost of a CONNECT or a message.

use std::collections::HashMap;
use std::sync::Arc;

use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::FilterError;

use super::rule_list::RuleList;
use super::rules::{Action, Permission, RuleSettings};
use super::scope::{Names, Scope};

/// The lines for one user, or the patterns.
pub(super) type AclRules = Arc<RuleList<AclRule>>;

/// The rules of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFile {
    users: HashMap<Box<str>, AclRules>,
    anonymous: AclRules,
    patterns: AclRules,
}

/// One `topic` or `pattern` line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AclRule {
    /// The line's number, counted from 1.
    pub(super) line: usize,
    pub(super) rule: RuleSettings,
    /// The topic as the line has it.
    topic: Box<str>,
}

/// An error in a line of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AclError {
    /// The first word is unknown, or nothing follows it.
    #[error("expected `user NAME`, `topic [ACCESS] FILTER` or `pattern [ACCESS] FILTER`")]
    Form,
    /// The word before the filter is unknown.
    #[error(
        "expected read, write, readwrite or deny before the filter; a filter with spaces needs one of them"
    )]
    Access,
    /// The filter is invalid.
    #[error(transparent)]
    Filter(#[from] FilterError),
}

impl AclFile {
    /// Reads the file's text.
    ///
    /// # Errors
    /// The first line that is wrong, counted from 1.
    pub fn parse(text: &str) -> Result<Self, (usize, AclError)> {
        let mut users: HashMap<&str, Vec<AclRule>> = HashMap::new();
        let (mut anonymous, mut patterns, mut user) = (Vec::new(), Vec::new(), None);
        for (line, text) in (1..).zip(text.lines().map(str::trim_ascii)) {
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let rule = |rest, scope| AclRule::parse(line, rest, scope).map_err(|error| (line, error));
            match first_word(text) {
                Some(("user", name)) => user = Some(name),
                Some(("pattern", rest)) => patterns.push(rule(rest, Scope::with_names)?),
                Some(("topic", rest)) => {
                    let rules = user.map_or(&mut anonymous, |name| users.entry(name).or_default());
                    rules.push(rule(rest, Scope::literal)?);
                }
                _ => return Err((line, AclError::Form)),
            }
        }
        Ok(Self {
            users: users.into_iter().map(|(name, rules)| (name.into(), denials_first(rules))).collect(),
            anonymous: denials_first(anonymous),
            patterns: denials_first(patterns),
        })
    }

    /// Whether any rule depends on a User Name.
    #[must_use]
    pub fn asks_for_user(&self) -> bool {
        !self.users.is_empty() || self.patterns.iter().any(AclRule::asks_for_user)
    }

    /// The rules for one client, in the order in which they decide: its user's, then the patterns.
    pub(super) fn rules_for(&self, client: &Names) -> [Option<AclRules>; 2] {
        let own = client.user().map_or(Some(&self.anonymous), |user| self.users.get(user));
        let has = |signs: &[char]| {
            client.client_id().contains(signs) || client.user().is_some_and(|user| user.contains(signs))
        };
        let patterns = if has(&['+', '#']) {
            None
        } else if has(&['/']) {
            // A scope compares level by level, but mosquitto lets a name span levels.
            Some(Arc::new(self.patterns.iter().filter_map(|pattern| pattern.filled_in(client)).collect()))
        } else {
            Some(Arc::clone(&self.patterns))
        };
        [own.cloned(), patterns]
    }
}

impl AsRef<RuleSettings> for AclRule {
    fn as_ref(&self) -> &RuleSettings {
        &self.rule
    }
}

impl AclRule {
    fn parse(
        line: usize,
        text: &str,
        scope: fn(&str) -> Result<Scope, FilterError>,
    ) -> Result<Self, AclError> {
        let (permission, action, topic) = match first_word(text) {
            None => (Permission::Allow, Action::All, text),
            Some(("readwrite", topic)) => (Permission::Allow, Action::All, topic),
            Some(("read", topic)) => (Permission::Allow, Action::Subscribe, topic),
            Some(("write", topic)) => (Permission::Allow, Action::Publish, topic),
            Some(("deny", topic)) => (Permission::Deny, Action::All, topic),
            Some(_) => return Err(AclError::Access),
        };
        let rule = RuleSettings { action, topics: vec![scope(topic)?], ..RuleSettings::new(permission) };
        Ok(Self { line, rule, topic: topic.into() })
    }

    fn asks_for_user(&self) -> bool {
        self.rule.topics.iter().any(Scope::asks_for_user)
    }

    /// The pattern with the client's names in place; `None` if it does not apply to the client.
    fn filled_in(&self, client: &Names) -> Option<Self> {
        let user = if self.asks_for_user() { client.user()? } else { "" };
        let parts: Vec<String> = self.topic.split("%c").map(|part| part.replace("%u", user)).collect();
        let topic = parts.join(client.client_id());
        // A name never opens the node's own topics.
        let is_forged = topic.starts_with('$') && !self.topic.starts_with('$');
        let scope = Scope::literal(&topic).ok().filter(|_| !is_forged);
        Some(match scope {
            Some(scope) => {
                Self { rule: RuleSettings { topics: vec![scope], ..self.rule.clone() }, ..self.clone() }
            }
            None => self.clone(),
        })
    }
}

/// Splits off the first word; `None` if nothing follows it.
fn first_word(text: &str) -> Option<(&str, &str)> {
    text.split_once([' ', '\t']).map(|(word, rest)| (word, rest.trim_ascii_start()))
}

fn denials_first(mut rules: Vec<AclRule>) -> AclRules {
    rules.sort_cold_by_key(|it| it.rule.permission == Permission::Allow);
    Arc::new(rules.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use flockmq_mqtt::session::ClientId;
    use flockmq_mqtt::topic::{TopicFilter, TopicRef};
    use proptest::prelude::{ProptestConfig, Strategy, prop_assert_eq, proptest};
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;
    use proptest::{collection, option};

    use super::*;
    use crate::{Authorizer, Rights, RulesSettings};

    fn authorizer(text: &str) -> Authorizer {
        let mut settings = RulesSettings::default();
        settings.set_acl_file(text).unwrap();
        Authorizer::new(settings)
    }

    fn rights(authorizer: &Authorizer, client_id: &str, user: Option<&str>) -> Rights {
        let client_id = ClientId::parse(client_id, 100).unwrap();
        authorizer.rights(&client_id, user.map(Arc::from).as_ref(), None).unwrap()
    }

    fn topic(text: &str) -> TopicRef<'_> {
        TopicRef::parse(text).unwrap()
    }

    #[test]
    fn the_deciding_line_is_named() {
        let all = authorizer(
            "topic lobby\r\n\nuser ann b\n\ttopic  write  a/#\ntopic deny a/x y\ntopic %c/${username}\n\
             pattern deny a/%c\npattern d/%c/%u\n# user bob\n",
        );
        let check = |client_id, user, name, is_allowed, by: &str| {
            let verdict = rights(&all, client_id, user).to_publish(topic(name), 0, false);
            assert_eq!((verdict.is_allowed, verdict.to_string()), (is_allowed, by.to_owned()), "{name}");
        };
        check("c", None, "lobby", true, "auth.acl_file line 1");
        check("c", Some("ann b"), "lobby", false, "auth.no_match");
        check("c", Some("ann b"), "a/c", true, "auth.acl_file line 4");
        check("c", Some("ann b"), "a/x y", false, "auth.acl_file line 5");
        check("c", Some("ann b"), "%c/${username}", true, "auth.acl_file line 6");
        check("c", Some("ann b"), "c/ann b", false, "auth.no_match");
        check("c", Some("bob"), "a/c", false, "auth.acl_file line 7");
        check("c/1", Some("bob"), "d/c/1/bob", true, "auth.acl_file line 8");
    }

    #[test]
    fn a_wrong_line_is_reported() {
        let check = |text, expected| assert_eq!(AclFile::parse(text), Err(expected), "{text}");
        check("\nuser", (2, AclError::Form));
        check("topic", (1, AclError::Form));
        check("topics a", (1, AclError::Form));
        check("topic living room", (1, AclError::Access));
        assert!(matches!(AclFile::parse("pattern read a/#/b"), Err((1, AclError::Filter(_)))));
    }

    #[test]
    fn an_empty_file_denies_everything() {
        assert!(!rights(&authorizer(""), "c", None).to_receive(topic("a")).is_allowed);
    }

    #[test]
    fn a_name_does_not_open_the_topics_of_the_node() {
        let all = authorizer("pattern read %c/#");
        for client_id in ["$SYS", "$SYS/broker"] {
            assert!(!rights(&all, client_id, None).to_receive(topic("$SYS/broker/uptime")).is_allowed);
        }
    }

    #[test]
    fn a_client_among_many_users_gets_only_its_own_rules() {
        let mut text = String::new();
        (0..50_000)
            .for_each(|n| writeln!(text, "user u{n}\ntopic write up/{n}\ntopic read down/{n}").unwrap());
        let names = Names::new(ClientId::parse("c", 9).unwrap(), Some("u49999".into()));
        let rules = AclFile::parse(&text).unwrap().rules_for(&names);
        let lines: Vec<usize> = rules.iter().flatten().flat_map(|it| it.iter()).map(|it| it.line).collect();
        assert_eq!(lines, [149_999, 150_000]);
    }

    /// A line of a file: the `user` that it stands under, whether it is a pattern, its access and its filter.
    type Entry = (Option<&'static str>, bool, &'static str, String);

    fn path(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
        collection::vec(select(levels), 1..4).prop_map(|levels| levels.join("/"))
    }

    fn entry() -> impl Strategy<Value = Entry> {
        let filter = (path(&["a", "b", "+", "+", "%c", "%u", "$x"]), select(&["", "/#"][..]));
        let access = select(&["read", "write", "readwrite", "deny"][..]);
        let filter = filter.prop_map(|(levels, end)| levels + end);
        (option::of(select(&["a", "b"][..])), proptest::bool::ANY, access, filter)
    }

    /// The decision as mosquitto's manual describes it, by a search through all lines.
    fn allows(entries: &[Entry], client_id: &str, user: Option<&str>, access: &str, name: &str) -> bool {
        let matches = |filter: &str| TopicFilter::parse(filter).unwrap().matches(topic(name));
        let own = entries.iter().filter(|it| !it.1 && it.0 == user && matches(&it.3));
        let is_plain = !client_id.contains(['+', '#']);
        let patterns =
            entries.iter().filter(|it| it.1 && is_plain && (user.is_some() || !it.3.contains("%u")));
        let patterns =
            patterns.filter(|it| matches(&it.3.replace("%c", client_id).replace("%u", user.unwrap_or(""))));
        for found in [own.collect::<Vec<_>>(), patterns.collect()] {
            if found.iter().any(|it| it.2 == "deny") {
                return false;
            }
            if found.iter().any(|it| it.2.contains(access)) {
                return true;
            }
        }
        false
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

        #[test]
        fn rules_decide_as_the_lines_say(
            mut entries in collection::vec(entry(), 0..16),
            client_id in select(&["a", "b", "a/b", "+"][..]),
            user in option::of(select(&["a", "b", "b/a"][..])),
            names in collection::vec(path(&["a", "a", "b", "b", "%c", "$x"]), 8),
        ) {
            entries.sort_by_key(|entry| entry.0.is_some());
            let mut text = String::new();
            for (user, is_pattern, access, filter) in &entries {
                user.iter().for_each(|user| writeln!(text, "user {user}").unwrap());
                writeln!(text, "{} {access} {filter}", if *is_pattern { "pattern" } else { "topic" }).unwrap();
            }
            let rights = rights(&authorizer(&text), client_id, user);
            for name in &names {
                let decided = [rights.to_publish(topic(name), 1, false), rights.to_receive(topic(name))];
                let expected = ["write", "read"].map(|access| allows(&entries, client_id, user, access, name));
                prop_assert_eq!(decided.map(|it| it.is_allowed), expected, "{} in\n{}", name, text);
            }
        }
    }
}
