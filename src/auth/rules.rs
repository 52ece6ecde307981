//! Access rules for publishing and subscribing: those of the API, behind them `[[auth.rule]]`, and behind
//! them those of `auth.acl_file`. Sans-io.
//!
//! The first matching rule decides. An allow rule matches a subscription if it covers the whole filter, and a
//! deny rule if it covers any of its topics. An allowed subscription therefore never delivers a message that
//! an earlier rule denies.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::acl_file::{AclError, AclFile};
use super::managed::RuleId;
use super::scope::{Names, Overlap, Scope, ScopeError};

/// Most rules in one list: `[[auth.rule]]`, the general built-in rules, or those of one user or client.
pub const RULES_MAX: usize = 1_000;

/// The effect of a matching rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The action is allowed.
    Allow,
    /// The action is denied.
    Deny,
}

/// The kind of action that a rule applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Publishing and subscribing.
    #[default]
    All,
    /// PUBLISH, and the Will of a CONNECT.
    Publish,
    /// SUBSCRIBE.
    Subscribe,
    /// SUBSCRIBE, in a grant that decides on each delivery separately. A denial must cover the whole filter.
    SubscribeOnly,
    /// SUBSCRIBE with `+` or `#`, in such a grant.
    SubscribeWildcard,
    /// A delivery, in such a grant.
    Receive,
}

/// One access rule: the clients and actions it matches, and its effect. An empty list matches everything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleSettings {
    /// The rule's effect.
    pub permission: Permission,
    /// The kind of action that the rule applies to.
    pub action: Action,
    /// Patterns for the authenticated User Name.
    pub users: Vec<NamePattern>,
    /// Patterns for the groups that a source has given the user.
    pub groups: Vec<NamePattern>,
    /// Client Identifiers.
    pub client_ids: Vec<NamePattern>,
    /// Client networks.
    pub addresses: Vec<IpNet>,
    /// Topics.
    pub topics: Vec<Scope>,
    /// Topic Filters that are compared as text.
    pub topics_eq: Vec<Scope>,
    /// QoS levels of the publish or the requested subscription.
    pub qos: Vec<u8>,
    /// Whether the message is to be retained.
    pub retain: Option<bool>,
}

impl RuleSettings {
    /// The configuration names of the permissions.
    pub const PERMISSIONS: &[(&'static str, Permission)] =
        &[("allow", Permission::Allow), ("deny", Permission::Deny)];
    /// The configuration names of the actions.
    pub const ACTIONS: &[(&'static str, Action)] =
        &[("all", Action::All), ("publish", Action::Publish), ("subscribe", Action::Subscribe)];

    /// Creates a rule that matches everything.
    #[must_use]
    pub fn new(permission: Permission) -> Self {
        Self {
            permission,
            action: Action::All,
            users: Vec::new(),
            groups: Vec::new(),
            client_ids: Vec::new(),
            addresses: Vec::new(),
            topics: Vec::new(),
            topics_eq: Vec::new(),
            qos: Vec::new(),
            retain: None,
        }
    }

    /// Parses a pattern for User Names or Client Identifiers.
    ///
    /// # Errors
    /// The pattern is empty.
    pub fn name(text: &str) -> Result<NamePattern, NamePatternError> {
        NamePattern::parse(text)
    }

    /// Parses a rule's topic.
    ///
    /// # Errors
    /// The text is not a valid Topic Filter for any client.
    pub fn topic(text: &str) -> Result<Scope, ScopeError> {
        Scope::parse(text)
    }

    /// Whether the rule applies only to publishing, the only action with a RETAIN flag.
    #[must_use]
    pub fn is_for_publishing(&self) -> bool {
        self.action == Action::Publish
    }

    pub(super) fn is_for(&self, client: &Names, groups: &[Box<str>], address: Option<IpAddr>) -> bool {
        let is_near = || {
            // Match an IPv4 client of an IPv6 listener by its IPv4 address.
            let address = address.map(|address| address.to_canonical());
            address.is_some_and(|address| self.addresses.iter().any(|network| network.contains(&address)))
        };
        let is_member =
            || self.groups.iter().any(|pattern| groups.iter().any(|group| pattern.matches(group)));
        self.is_for_name(client)
            && (self.groups.is_empty() || is_member())
            && (self.addresses.is_empty() || is_near())
    }

    /// Whether the rule matches the client's names, ignoring its address and groups.
    pub(super) fn is_for_name(&self, client: &Names) -> bool {
        let any = |patterns: &[NamePattern], name: Option<&str>| {
            patterns.is_empty() || name.is_some_and(|name| patterns.iter().any(|it| it.matches(name)))
        };
        any(&self.users, client.user()) && any(&self.client_ids, Some(client.client_id()))
    }

    /// Whether the rule decides on a subscription that may be granted in part. An allow rule needs only to
    /// overlap the filter; a deny rule must cover all of it.
    pub(super) fn touches(&self, client: &Names, act: &Act<'_>) -> bool {
        let needs_whole = self.permission == Permission::Deny;
        self.is_about(act) && self.covers(client, act, needs_whole)
    }

    /// Whether the rule matches an action on `topic`, which is a Topic Name or a Topic Filter.
    pub(super) fn fits(&self, client: &Names, act: &Act<'_>) -> bool {
        let needs_whole = self.permission == Permission::Allow
            || (self.action == Action::SubscribeOnly && client.are_plain());
        self.is_about(act) && self.has_qos(act.qos) && self.covers(client, act, needs_whole)
    }

    /// Whether the rule matches a subscription as in EMQX. `name` is its filter with an ordinary character for each wildcard.
    pub(super) fn fits_as_topic(&self, client: &Names, act: &Act<'_>, name: &str) -> bool {
        let decides =
            |it| it == Overlap::Whole || (it == Overlap::Part && self.permission == Permission::Deny);
        let matches = !self.has_topics()
            || self.topics.iter().any(|topic| decides(topic.overlap(name, client)))
            || self.topics_eq.iter().any(|topic| decides(topic.is_same(act.topic, client)));
        matches && self.is_about(act) && self.has_qos(act.qos)
    }

    fn is_about(&self, &Act { kind, topic, .. }: &Act<'_>) -> bool {
        match (kind, self.action) {
            (ActKind::Publish { retain }, Action::All | Action::Publish) => {
                self.retain.is_none_or(|it| it == retain)
            }
            (ActKind::Publish { .. }, _) | (_, Action::Publish) => false,
            (_, Action::All | Action::Subscribe) => true,
            (_, Action::Receive) => kind == ActKind::Receive,
            (_, Action::SubscribeOnly) => kind != ActKind::Receive,
            (_, Action::SubscribeWildcard) => kind == ActKind::Subscribe && topic.contains(['+', '#']),
        }
    }

    pub(super) fn has_qos(&self, qos: Option<u8>) -> bool {
        self.qos.is_empty() || qos.map_or(self.permission == Permission::Allow, |qos| self.qos.contains(&qos))
    }

    pub(super) fn has_topics(&self) -> bool {
        !self.topics.is_empty() || !self.topics_eq.is_empty()
    }

    /// Whether one of the rule's topics covers the whole of the action's topic, or else any part of it.
    fn covers(&self, client: &Names, act: &Act<'_>, needs_whole: bool) -> bool {
        let decides = |overlap| overlap == Overlap::Whole || (overlap == Overlap::Part && !needs_whole);
        // Allowing a literal filter allows the messages that it matches.
        let is_delivery = matches!(act.kind, ActKind::Receive | ActKind::Reach);
        let compare =
            if is_delivery && self.permission == Permission::Allow { Scope::overlap } else { Scope::is_same };
        !self.has_topics()
            || self.topics.iter().any(|topic| decides(topic.overlap(act.topic, client)))
            || self.topics_eq.iter().any(|topic| decides(compare(topic, act.topic, client)))
    }
}

impl AsRef<Self> for RuleSettings {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// Displays the permission and the conditions on the action, such as `allow publish plant/%u/# qos 0 1`.
impl fmt::Display for RuleSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.permission == Permission::Allow { "allow " } else { "deny " })?;
        f.write_str(match self.action {
            Action::All => "all",
            Action::Publish => "publish",
            Action::Subscribe | Action::SubscribeOnly => "subscribe",
            Action::SubscribeWildcard => "subscribe with a wildcard",
            Action::Receive => "receive",
        })?;
        self.topics.iter().try_for_each(|topic| write!(f, " {topic}"))?;
        self.topics_eq.iter().try_for_each(|topic| write!(f, " eq {topic}"))?;
        if !self.qos.is_empty() {
            f.write_str(" qos")?;
        }
        self.qos.iter().try_for_each(|qos| write!(f, " {qos}"))?;
        self.retain.iter().try_for_each(|retain| write!(f, " retain {retain}"))
    }
}

/// An action that a client requests.
pub(super) struct Act<'a> {
    /// The Topic Filter of a subscription, and otherwise a Topic Name.
    pub(super) topic: &'a str,
    /// With `None`, the action is allowed if any QoS would be.
    pub(super) qos: Option<u8>,
    pub(super) kind: ActKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ActKind {
    Publish {
        retain: bool,
    },
    Subscribe,
    /// Getting a message.
    Receive,
    /// Having any subscription that matches the topic.
    Reach,
}

/// The answer to a subscription that is wider than the rules allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WideSubscription {
    /// A refusal.
    #[default]
    Refused,
    /// A grant, by which the client gets the part that the rules allow.
    Filtered,
    /// A grant as for `Filtered`, even if the rules allow no part.
    Granted,
}

/// All rules of a node, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RulesSettings {
    /// The rules of the API, and behind them those of the configuration.
    pub(super) rules: Vec<RuleSettings>,
    /// The ids of the rules of the API.
    pub(super) managed: Vec<RuleId>,
    /// The number of the last rules that decide only after the identity sources.
    fallbacks: usize,
    /// The value of `emqx.access`.
    pub follows_emqx: bool,
    acl_file: Option<Arc<AclFile>>,
    /// The ACL files that take the place of `acl_file` at a listener, by the listener's name.
    pub listener_acl_files: BTreeMap<String, Arc<AclFile>>,
    /// Whether a client with a forbidden Will may connect. The Will is dropped when it is due.
    pub drops_forbidden_will: bool,
    /// Whether a denied PUBLISH or SUBSCRIBE closes the connection.
    pub disconnects_on_denial: bool,
    /// The permission when no rule matches. If unset, "deny" as soon as any rule exists.
    pub no_match: Option<Permission>,
    /// The answer to a subscription that is wider than they allow.
    pub wide: WideSubscription,
}

impl RulesSettings {
    /// The configuration names of the values of `wide`.
    pub const WIDE: &[(&'static str, WideSubscription)] = &[
        ("exact", WideSubscription::Refused),
        ("filter", WideSubscription::Filtered),
        ("grant", WideSubscription::Granted),
    ];
    /// The configuration names of the values of `drops_forbidden_will`.
    pub const FORBIDDEN_WILL: &[(&'static str, bool)] = &[("refuse", false), ("drop", true)];
    /// The configuration names of the values of `disconnects_on_denial`.
    pub const DENY_ACTION: &[(&'static str, bool)] = &[("ignore", false), ("disconnect", true)];

    /// Puts the rules of an `acl_file` of mosquitto behind all others.
    ///
    /// # Errors
    /// The first line that is wrong, counted from 1.
    pub fn set_acl_file(&mut self, text: &str) -> Result<(), (usize, AclError)> {
        self.acl_file = Some(Arc::new(AclFile::parse(text)?));
        Ok(())
    }

    /// Gives a listener the ACL file of `own`, if that has one.
    pub fn set_listener_acl_file(&mut self, listener: &str, own: &Self) {
        self.listener_acl_files.extend(own.acl_file.clone().map(|file| (listener.to_owned(), file)));
    }

    pub(super) fn acl_file_of(&self, listener: Option<&str>) -> Option<&Arc<AclFile>> {
        listener.and_then(|name| self.listener_acl_files.get(name)).or(self.acl_file.as_ref())
    }

    /// Adds a rule behind the others.
    ///
    /// # Errors
    /// There are too many already.
    pub fn add(&mut self, rule: RuleSettings) -> Result<(), String> {
        if self.rules.len() == RULES_MAX {
            return Err(format!("the limit of {RULES_MAX} rules is reached"));
        }
        if 0 < self.fallbacks {
            return Err("the rules with fallback = true must be the last ones".to_owned());
        }
        self.rules.push(rule);
        Ok(())
    }

    /// Adds a rule that decides only if no identity source does.
    ///
    /// # Errors
    /// There are too many already.
    #[doc(hidden)]
    pub fn add_fallback(&mut self, rule: RuleSettings) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.fallbacks);
        let added = self.add(rule);
        self.fallbacks = earlier + usize::from(added.is_ok());
        added
    }

    /// The index of the first fallback rule.
    pub(super) fn fallbacks_from(&self) -> usize {
        self.rules.len() - self.fallbacks
    }

    /// These rules of the configuration with the rules of the API in front of them.
    #[must_use]
    pub fn behind(&self, managed: &[(RuleId, RuleSettings)]) -> Self {
        // Rules are numbered with 16 bits. Only a merge of dozens of full tables could have more.
        let managed = managed.iter().take(usize::from(u16::MAX) - RULES_MAX - 1);
        let (managed, mut rules): (Vec<_>, Vec<_>) = managed.cloned().unzip();
        rules.extend_from_slice(&self.rules[self.managed.len()..]);
        Self { rules, managed, ..self.clone() }
    }

    /// The number of `[[auth.rule]]`.
    #[must_use]
    pub fn configured(&self) -> usize {
        self.rules.len() - self.managed.len()
    }

    /// The index of the first `[[auth.rule]]` that matches every client, and every topic or `#`.
    #[must_use]
    pub fn first_for_everything(&self) -> Option<usize> {
        self.rules[self.managed.len()..self.fallbacks_from()].iter().position(|rule| {
            let RuleSettings { permission, action, topics, .. } = rule.clone();
            (topics.is_empty() || topics.iter().any(|topic| topic.to_string() == "#"))
                && *rule == RuleSettings { action, topics, ..RuleSettings::new(permission) }
        })
    }

    /// Whether there is an ACL file.
    #[must_use]
    pub fn has_acl_file(&self) -> bool {
        self.acl_file.is_some()
    }

    /// Whether an action is allowed if no rule matches. The rules of the API have no say in this, so adding the
    /// first one or removing the last one changes only the actions that it matches.
    #[must_use]
    pub fn allows_unmatched(&self) -> bool {
        match self.no_match {
            Some(permission) => permission == Permission::Allow,
            None => self.configured() == 0 && self.acl_file.is_none(),
        }
    }

    /// Whether the node's own rules allow a client of this listener only what they name.
    #[must_use]
    pub fn denies_unmatched_at(&self, listener: &str) -> bool {
        !self.allows_unmatched() || (self.no_match.is_none() && self.acl_file_of(Some(listener)).is_some())
    }

    /// Whether every action is allowed for every client of a listener.
    pub(super) fn is_open(&self, listener: Option<&str>) -> bool {
        self.rules.is_empty() && self.acl_file_of(listener).is_none() && self.allows_unmatched()
    }
}

/// A name pattern in which `*` matches any text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePattern(Box<str>);

/// The reason a name pattern is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamePatternError {
    /// The pattern is empty.
    #[error("a name cannot be empty")]
    Empty,
}

impl fmt::Display for NamePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl NamePattern {
    fn parse(text: &str) -> Result<Self, NamePatternError> {
        if text.is_empty() { Err(NamePatternError::Empty) } else { Ok(Self(text.into())) }
    }

    /// The name, if the patterns match exactly one.
    pub(super) fn only_name(patterns: &[Self]) -> Option<&str> {
        match patterns {
            [only] if !only.0.contains('*') => Some(&only.0),
            _ => None,
        }
    }

    /// The part of the names of `other` that this pattern matches.
    pub(super) fn overlap(&self, other: &Self) -> Overlap {
        fn ends(pattern: &str) -> Option<(&str, &str)> {
            Some((pattern.split_once('*')?.0, pattern.rsplit_once('*')?.1))
        }
        // Only a `*` of this pattern can match one of the other.
        if self.matches(&other.0) {
            return Overlap::Whole;
        }
        let meets = ends(&self.0).zip(ends(&other.0)).map_or(other.matches(&self.0), |(own, others)| {
            (own.0.starts_with(others.0) || others.0.starts_with(own.0))
                && (own.1.ends_with(others.1) || others.1.ends_with(own.1))
        });
        if meets { Overlap::Part } else { Overlap::Nothing }
    }

    fn matches(&self, name: &str) -> bool {
        let mut parts = self.0.split('*');
        let first = parts.next().unwrap_or_default();
        let Some(mut rest) = name.strip_prefix(first) else { return false };
        let Some(last) = parts.next_back() else { return rest.is_empty() };
        for part in parts {
            let Some(at) = rest.find(part) else { return false };
            rest = &rest[at + part.len()..];
        }
        rest.ends_with(last)
    }
}

#[cfg(test)]
mod tests;
