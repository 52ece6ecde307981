//! The names that version 0.1.0 had and that have since been renamed or moved. Each forwards to its successor.
//!
//! The package `flockmq` exports them at their old paths. No code of the broker uses them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::Cluster;
use flockmq_mqtt::codec::{Auth, Connect, ReasonCode};
use flockmq_mqtt::session::{self, Negotiated};
use flockmq_mqtt::topic::NameError;
use flockmq_storage::Recovered;

use crate::{
    Admission, Announced, Announcement, Attached, BanListing, Banned, Broker, Burst, Candidate, Claim,
    Client, Drain, Explanation, Generation, Kick, Kicked, Listed, Page, Question, Refused, RetainedListing,
    RetainedQuery, SessionListing, SessionQuery, SubscriptionListing, SubscriptionQuery, TooManyBans,
    UserName, Wire,
};

#[deprecated(since = "0.2.0", note = "use `broker::PublishDurability`")]
pub type Assurance = crate::PublishDurability;

impl Broker {
    #[deprecated(since = "0.2.0", note = "use `gatekeeper().admit`")]
    pub fn admit(
        &self,
        connect: &Connect<'_>,
        settings: &Arc<session::Settings>,
        random: u128,
        address: Option<IpAddr>,
    ) -> Result<Admission, ReasonCode> {
        self.gatekeeper().admit(connect, settings, random, address)
    }

    #[deprecated(since = "0.2.0", note = "use `gatekeeper().on_password_checked`")]
    pub fn on_password_checked(
        &self,
        negotiated: Negotiated,
        user: Option<UserName>,
    ) -> Result<Negotiated, ReasonCode> {
        self.gatekeeper().on_password_checked(negotiated, user)
    }

    #[deprecated(since = "0.2.0", note = "use `gatekeeper().on_auth`")]
    pub fn on_auth(&self, candidate: Candidate, auth: &Auth<'_>) -> Result<Admission, ReasonCode> {
        self.gatekeeper().on_auth(candidate, auth)
    }

    #[deprecated(since = "0.2.0", note = "use `gatekeeper().another_server`")]
    #[must_use]
    pub fn another_server(&self) -> Option<String> {
        self.gatekeeper().another_server()
    }

    #[deprecated(since = "0.2.0", note = "use `connector().connect_here`")]
    pub fn connect_here(
        &self,
        now: Instant,
        negotiated: &Negotiated,
        wire: &Arc<dyn Wire>,
        burst: &mut Burst,
    ) -> Option<Attached> {
        self.connector().connect_here(now, negotiated, wire, burst)
    }

    #[deprecated(since = "0.2.0", note = "use `claims().may_claim`")]
    #[must_use]
    pub fn may_claim(&self, negotiated: &Negotiated) -> bool {
        self.claims().may_claim(negotiated)
    }

    #[deprecated(since = "0.2.0", note = "use `claims().claim`")]
    #[must_use]
    pub fn claim(&self, negotiated: &Negotiated) -> Option<Claim> {
        self.claims().claim(negotiated)
    }

    #[deprecated(since = "0.2.0", note = "use `lifecycle().on_closed`")]
    pub fn on_closed(&self, now: Instant, client: &Arc<Client>, generation: Generation) {
        self.lifecycle().on_closed(now, client, generation);
    }

    #[deprecated(since = "0.2.0", note = "use `lifecycle().kick`")]
    pub fn kick(&self, now: Instant, client_id: &str, kick: Kick) -> Option<Kicked> {
        self.lifecycle().kick(now, client_id, kick)
    }

    #[deprecated(since = "0.2.0", note = "use `clients().refuse`")]
    pub fn refuse(&self, client: &Arc<Client>, generation: Generation, reason: ReasonCode) {
        self.clients().refuse(client, generation, reason);
    }

    #[deprecated(since = "0.2.0", note = "use `bans().ban`")]
    pub fn ban(
        &self,
        now: Instant,
        who: Banned,
        time: Option<Duration>,
        reason: &str,
    ) -> Result<usize, TooManyBans> {
        self.bans().ban(now, who, time, reason)
    }

    #[deprecated(since = "0.2.0", note = "use `bans().lift`")]
    pub fn lift_ban(&self, now: Instant, who: &Banned) -> bool {
        self.bans().lift(now, who)
    }

    #[deprecated(since = "0.2.0", note = "use `bans().list`")]
    #[must_use]
    pub fn list_bans(&self, now: Instant) -> Vec<BanListing> {
        self.bans().list(now)
    }

    #[deprecated(since = "0.2.0", note = "use `recovery().recover`")]
    pub fn recover(&self, now: Instant, recovered: Recovered) {
        self.recovery().recover(now, recovered);
    }

    #[deprecated(since = "0.2.0", note = "use `admin().publisher.publish`")]
    pub fn announce(&self, now: Instant, announcement: &Announcement) -> Result<Announced, Refused> {
        self.admin().publisher.publish(now, announcement)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().explainer.explain`")]
    #[must_use]
    pub fn explain(&self, now: Instant, question: &Question) -> Explanation {
        self.admin().explainer.explain(now, question)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().retained.mirrors_retained`")]
    #[must_use]
    pub fn mirrors_retained(&self) -> bool {
        self.admin().retained.mirrors_retained()
    }

    #[deprecated(since = "0.2.0", note = "use `admin().retained.list_retained`")]
    pub fn list_retained(
        &self,
        now: Instant,
        query: &RetainedQuery,
        page: &Page,
    ) -> Result<Listed<RetainedListing>, NameError> {
        self.admin().retained.list_retained(now, query, page)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().retained.remove_retained`")]
    pub fn remove_retained(&self, now: Instant, topic: &str) -> Result<bool, NameError> {
        self.admin().retained.remove_retained(now, topic)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().listings.list_sessions`")]
    #[must_use]
    pub fn list_sessions(&self, now: Instant, query: &SessionQuery, page: &Page) -> Listed<SessionListing> {
        self.admin().listings.list_sessions(now, query, page)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().listings.find_session`")]
    #[must_use]
    pub fn find_session(&self, now: Instant, client_id: &str) -> Option<SessionListing> {
        self.admin().listings.find_session(now, client_id)
    }

    #[deprecated(since = "0.2.0", note = "use `admin().listings.list_subscriptions`")]
    #[must_use]
    pub fn list_subscriptions(&self, query: &SubscriptionQuery, page: &Page) -> Listed<SubscriptionListing> {
        self.admin().listings.list_subscriptions(query, page)
    }

    #[deprecated(since = "0.2.0", note = "use `Broker::with_store`")]
    #[must_use]
    pub fn with_away_limits(self, limits: session::Settings) -> Self {
        self.clients().set_away_limits(limits);
        self
    }
}

impl Drain {
    #[deprecated(since = "0.2.0", note = "use `Broker::start_drain`")]
    #[must_use]
    pub fn start(broker: Arc<Broker>, cluster: Arc<Cluster>, now: Instant) -> Self {
        broker.start_drain(cluster, now)
    }
}
