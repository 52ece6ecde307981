//! Access rules for publishing and subscribing: those of the API, behind them `[[auth.rule]]`, and behind
//! them those of `auth.acl_file`. Sans-io.
//!
//! The first matching rule decides. An allow rule matches a subscription if it covers the whole filter, and a
//! deny rule if it covers any of its topics. An allowed subscription therefore never delivers a message that
//! an earlier rule denies.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use ipnet::IpNet;

use super::acl_file::{AclError, AclFile, AclRule};
use super::managed::RuleId;
use super::scope::{Names, Overlap, Scope, ScopeError};

/// Most rules on one node, apart from those of an ACL file.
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

    fn is_for(&self, client: &Names, address: Option<IpAddr>) -> bool {
        let is_near = || {
            // Match an IPv4 client of an IPv6 listener by its IPv4 address.
            let address = address.map(|address| address.to_canonical());
            address.is_some_and(|address| self.addresses.iter().any(|network| network.contains(&address)))
        };
        self.is_for_name(client) && (self.addresses.is_empty() || is_near())
    }

    /// Whether the rule matches the client's names, ignoring its address.
    fn is_for_name(&self, client: &Names) -> bool {
        let any = |patterns: &[NamePattern], name: Option<&str>| {
            patterns.is_empty() || name.is_some_and(|name| patterns.iter().any(|it| it.matches(name)))
        };
        any(&self.users, client.user()) && any(&self.client_ids, Some(client.client_id()))
    }

    /// Whether the rule decides on a subscription that may be granted in part. An allow rule needs only to
    /// overlap the filter; a deny rule must cover all of it.
    fn touches(&self, client: &Names, act: &Act<'_>) -> bool {
        let decides = |overlap| match self.permission {
            Permission::Allow => overlap != Overlap::Nothing,
            Permission::Deny => overlap == Overlap::Whole,
        };
        let has_topics = !self.topics.is_empty() || !self.topics_eq.is_empty();
        self.action != Action::Publish
            && (!has_topics
                || self.topics.iter().any(|topic| decides(topic.overlap(act.topic, client)))
                || self.topics_eq.iter().any(|topic| decides(topic.is_same(act.topic, client))))
    }

    /// Whether the rule matches an action on `topic`, which is a Topic Name or a Topic Filter.
    fn fits(&self, client: &Names, act: &Act<'_>) -> bool {
        let is_meant = match act.retain {
            Some(retain) => {
                self.action != Action::Subscribe && self.retain.is_none_or(|wanted| wanted == retain)
            }
            None => self.action != Action::Publish,
        };
        let has_qos = self.qos.is_empty()
            || act.qos.map_or(self.permission == Permission::Allow, |qos| self.qos.contains(&qos));
        if !is_meant || !has_qos {
            return false;
        }
        let decides = |overlap| match self.permission {
            Permission::Allow => overlap == Overlap::Whole,
            Permission::Deny => overlap != Overlap::Nothing,
        };
        self.topics.is_empty() && self.topics_eq.is_empty()
            || self.topics.iter().any(|topic| decides(topic.overlap(act.topic, client)))
            || self.topics_eq.iter().any(|topic| decides(topic.is_same(act.topic, client)))
    }
}

/// An action that a client requests.
struct Act<'a> {
    topic: &'a str,
    /// With `None`, the action is allowed if any QoS would be.
    qos: Option<u8>,
    /// The RETAIN flag of a publish; `None` for a subscription.
    retain: Option<bool>,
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
    rules: Vec<RuleSettings>,
    /// The ids of the rules of the API.
    managed: Vec<RuleId>,
    acl_file: Option<Arc<AclFile>>,
    /// Whether a client with a forbidden Will may connect. The Will is dropped when it is due.
    pub drops_forbidden_will: bool,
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

    /// Puts the rules of an `acl_file` of mosquitto behind all others.
    ///
    /// # Errors
    /// The first line that is wrong, counted from 1.
    pub fn set_acl_file(&mut self, text: &str) -> Result<(), (usize, AclError)> {
        self.acl_file = Some(Arc::new(AclFile::parse(text)?));
        Ok(())
    }

    /// Adds a rule behind the others.
    ///
    /// # Errors
    /// There are too many already.
    pub fn add(&mut self, rule: RuleSettings) -> Result<(), String> {
        if self.rules.len() == RULES_MAX {
            return Err(format!("there are {RULES_MAX} rules already"));
        }
        self.rules.push(rule);
        Ok(())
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

    /// Whether every action is allowed for every client.
    fn is_open(&self) -> bool {
        self.rules.is_empty() && self.acl_file.is_none() && self.allows_unmatched()
    }

    fn decider(&self, number: u16) -> Decider {
        match self.managed.get(usize::from(number)) {
            Some(id) => Decider::Managed(*id),
            None => Decider::Rule(number - self.managed.len() as u16),
        }
    }
}

/// Decides what each client may do.
#[derive(Clone, Debug, Default)]
pub struct Authorizer(Option<Arc<RulesSettings>>);

impl Authorizer {
    /// Creates an authorizer with these rules.
    #[must_use]
    pub fn new(rules: RulesSettings) -> Self {
        Self((!rules.is_open()).then(|| Arc::new(rules)))
    }

    /// Whether authorization checks are needed at all.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// The rights of a client authenticated as `user` and connecting from `address`; `None` if it is
    /// unrestricted.
    #[must_use]
    pub fn rights(
        &self,
        client_id: &ClientId,
        user: Option<&Arc<str>>,
        address: Option<IpAddr>,
    ) -> Option<Rights> {
        self.rights_by(client_id, user, |rule, client| rule.is_for(client, address))
    }

    /// The rights of an offline client. Its address was not recorded, so it gets the rights of every network.
    #[must_use]
    pub fn rights_from_anywhere(&self, client_id: &ClientId, user: Option<&Arc<str>>) -> Option<Rights> {
        self.rights_by(client_id, user, |rule, client| {
            rule.is_for_name(client) && (rule.addresses.is_empty() || rule.permission == Permission::Allow)
        })
    }

    fn rights_by(
        &self,
        client_id: &ClientId,
        user: Option<&Arc<str>>,
        is_own: impl Fn(&RuleSettings, &Names) -> bool,
    ) -> Option<Rights> {
        let rules = Arc::clone(self.0.as_ref()?);
        let client = Names::new(client_id.unmounted(), user.cloned());
        let own = (0_u16..).zip(&rules.rules).filter(|(_, rule)| is_own(rule, &client));
        let own = own.map(|(number, _)| number).collect();
        let listed = rules.acl_file.as_ref().map(|file| file.rules_for(&client)).unwrap_or_default();
        Some(Rights { rules, client, own, listed })
    }
}

/// One client's rights: the rules that apply to it, selected once.
#[derive(Clone, Debug)]
pub struct Rights {
    rules: Arc<RulesSettings>,
    client: Names,
    /// Indexes of those rules.
    own: Box<[u16]>,
    /// The client's rules in the ACL file, which follow from `rules` and `client`.
    listed: [Option<Arc<[AclRule]>>; 2],
}

/// Rights are equal if they have the same client and the same rules.
impl PartialEq for Rights {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rules, &other.rules) && self.client == other.client && self.own == other.own
    }
}

/// The decision on one action, and the rule that made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the action is allowed.
    pub is_allowed: bool,
    by: Decider,
}

/// The part of the configuration that made a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decider {
    /// The rule with this zero-based index.
    Rule(u16),
    /// This rule of the API.
    Managed(RuleId),
    /// This line of the ACL file.
    AclLine(usize),
    NoMatch,
}

/// Displays the configuration key that decided.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.by {
            Decider::Rule(number) => write!(f, "auth.rule.{number}"),
            Decider::Managed(id) => write!(f, "rule {id} of `flockmq rules`"),
            Decider::AclLine(line) => write!(f, "auth.acl_file line {line}"),
            Decider::NoMatch => f.write_str("auth.no_match"),
        }
    }
}

impl Rights {
    /// Whether the client may publish such a message.
    #[must_use]
    pub fn to_publish(&self, topic: TopicRef<'_>, qos: u8, retain: bool) -> Verdict {
        self.judge(&Act { topic: topic.as_str(), qos: Some(qos), retain: Some(retain) })
    }

    /// Whether the client may subscribe to the filter at this QoS, regardless of a prefix such as `$share`.
    #[must_use]
    pub fn to_subscribe(&self, filter: &TopicFilter, qos: u8) -> Verdict {
        self.judge(&Act { topic: filter.as_str(), qos: Some(qos), retain: None })
    }

    /// Whether a subscription may be granted in part, which requires just one allowed topic, or none
    /// with [`WideSubscription::Granted`].
    #[must_use]
    pub fn to_subscribe_in_part(&self, filter: &TopicFilter) -> Verdict {
        let whole = Act { topic: filter.as_str(), qos: None, retain: None };
        let verdict = self.verdict(|rule| rule.touches(&self.client, &whole));
        Verdict { is_allowed: verdict.is_allowed || self.rules.wide == WideSubscription::Granted, ..verdict }
    }

    /// Whether the client may connect with a Will that it may not publish. Never if a rule names addresses,
    /// because the address is unknown when the Will is due and checked again.
    #[must_use]
    pub fn drops_forbidden_will(&self) -> bool {
        self.rules.drops_forbidden_will && self.rules.rules.iter().all(|rule| rule.addresses.is_empty())
    }

    /// Whether each delivery must be authorized, because a subscription may be wider than the rules allow.
    #[must_use]
    pub fn filters_messages(&self) -> bool {
        self.rules.wide != WideSubscription::Refused
    }

    /// Whether the client may get messages of this topic, at whatever QoS.
    #[must_use]
    pub fn to_receive(&self, topic: TopicRef<'_>) -> Verdict {
        self.judge(&Act { topic: topic.as_str(), qos: None, retain: None })
    }

    fn judge(&self, act: &Act<'_>) -> Verdict {
        self.verdict(|rule| rule.fits(&self.client, act))
    }

    /// The verdict of the first rule that `decides`, or the default verdict if there is none.
    fn verdict(&self, decides: impl Fn(&RuleSettings) -> bool) -> Verdict {
        let own = self
            .own
            .iter()
            .map(|number| (&self.rules.rules[usize::from(*number)], self.rules.decider(*number)));
        let listed = self.listed.iter().flatten().flat_map(|rules| rules.iter());
        let mut rules = own.chain(listed.map(|listed| (&listed.rule, Decider::AclLine(listed.line))));
        match rules.find(|(rule, _)| decides(rule)) {
            Some((rule, by)) => Verdict { is_allowed: rule.permission == Permission::Allow, by },
            None => Verdict { is_allowed: self.rules.allows_unmatched(), by: Decider::NoMatch },
        }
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

impl NamePattern {
    fn parse(text: &str) -> Result<Self, NamePatternError> {
        if text.is_empty() { Err(NamePatternError::Empty) } else { Ok(Self(text.into())) }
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
