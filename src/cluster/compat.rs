//! The names that earlier versions had and that have since been renamed or moved. Each forwards to its successor.
//!
//! The package `flockmq` exports them at their old paths. No code of the broker uses them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crdts::Dot;
use flockmq_mqtt::compat::DotOf;
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{DurabilityWait, Message, MessageId, Publication, Qos, Room};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicRef, Walk};

// Enums and traits are re-exported, because an alias can neither name a trait nor import a variant.
#[deprecated(since = "0.2.0", note = "use `cluster::QueryHandler`")]
pub use crate::QueryHandler as Answerer;
#[deprecated(since = "0.2.0", note = "use `cluster::SpoolStore`")]
pub use crate::SpoolStore as Keeper;
#[deprecated(since = "0.2.0", note = "use `cluster::TakeoverReply`")]
pub use crate::TakeoverReply as Yielded;
use crate::frame::feature_bits::FEATURE_GROUPS;
use crate::routing::table::{Routes, Writer};
use crate::shared::States;
use crate::takeover::{self, Takeover};
#[deprecated(since = "0.2.0", note = "use `cluster::wills::WillOutcome`")]
pub use crate::wills::WillOutcome as Fate;
use crate::wills::frame::WillFrame;
use crate::wills::{self, Wills};
use crate::{
    Answer, Applicant, Claim, Cluster, Demand, ForgetError, GroupSnapshot, Hop, JoinError, NodeId, NodeName,
    QueryHandler, Reach, RemoteGroup, RemoteQuery, RouteKey, RouteListing, RoutePage, RouteViews,
    SharedDelivery, SpooledMessage, Stamp, Status, TakeoverReply, TakeoverRequest, Touched, WillReplica,
};
#[deprecated(since = "0.2.0", note = "use `cluster::RouteView`")]
pub type Belief = crate::RouteView;
#[deprecated(since = "0.2.0", note = "use `cluster::RouteViews`")]
pub type Beliefs = crate::RouteViews;
#[deprecated(since = "0.2.0", note = "use `cluster::WillReplica`")]
pub type Bequest = crate::WillReplica;
#[deprecated(since = "0.2.0", note = "use `cluster::takeover::session_registry::SessionRegistry`")]
pub type Directory = crate::takeover::session_registry::SessionRegistry;
#[deprecated(since = "0.2.0", note = "use `cluster::RemoteGroup`")]
pub type Elsewhere = crate::RemoteGroup;
#[deprecated(since = "0.2.0", note = "use `cluster::SpooledMessage`")]
pub type Entrusted = crate::SpooledMessage;
#[deprecated(since = "0.2.0", note = "use `log_position::LogPosition`")]
pub type Mark = flockmq_mqtt::log_position::LogPosition;
#[deprecated(since = "0.2.0", note = "use `cluster::SharedDelivery`")]
pub type Order = crate::SharedDelivery;
#[deprecated(since = "0.2.0", note = "use `cluster::shared::SharedDeliveries`")]
pub type Orders = crate::shared::SharedDeliveries;
#[deprecated(since = "0.2.0", note = "use `log_position::LogPosition`")]
pub type Position = flockmq_mqtt::log_position::LogPosition;
#[deprecated(since = "0.2.0", note = "use `cluster::RemoteQuery`")]
pub type Question = crate::RemoteQuery;
#[deprecated(since = "0.2.0", note = "use `cluster::GroupSnapshot`")]
pub type Roll = crate::GroupSnapshot;
#[deprecated(since = "0.2.0", note = "use `cluster::Rejections`")]
pub type Tried = crate::Rejections;
#[deprecated(since = "0.2.0", note = "use `cluster::NodeLoad`")]
pub type View = crate::NodeLoad;
#[deprecated(since = "0.2.0", note = "use `cluster::TakeoverRequest`")]
pub type Wish = crate::TakeoverRequest;

impl Cluster {
    #[deprecated(since = "0.2.0", note = "use `context().name_message`")]
    #[must_use]
    pub fn name_message(&self) -> MessageId {
        self.context().name_message()
    }

    #[deprecated(since = "0.2.0", note = "use `context().stamp`")]
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.context().stamp()
    }

    #[deprecated(since = "0.2.0", note = "use `membership().is_draining`")]
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.membership().is_draining()
    }

    #[deprecated(since = "0.2.0", note = "use `membership().heirs`")]
    #[must_use]
    pub fn heirs(&self) -> Vec<NodeId> {
        self.membership().heirs()
    }

    #[deprecated(since = "0.2.0", note = "use `membership().server_references`")]
    #[must_use]
    pub fn server_references(&self) -> Vec<String> {
        self.membership().server_references()
    }

    #[deprecated(since = "0.2.0", note = "use `membership().forget`")]
    pub fn forget(&self, word: &str, force: bool) -> Result<NodeName, ForgetError> {
        self.membership().forget(word, force)
    }

    #[deprecated(since = "0.2.0", note = "use `membership().join`")]
    pub async fn join(&self, address: &str) -> Result<NodeName, JoinError> {
        self.membership().join(address).await
    }

    #[deprecated(since = "0.2.0", note = "use `membership().is_forgotten`")]
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        self.membership().is_forgotten()
    }

    #[deprecated(since = "0.2.0", note = "use `routing().advertise`")]
    pub fn advertise(&self, key: &RouteKey) -> LogPosition {
        self.routing().advertise(key)
    }

    #[deprecated(since = "0.2.0", note = "use `routing().position`")]
    #[must_use]
    pub fn position(&self) -> LogPosition {
        self.routing().position()
    }

    #[deprecated(since = "0.2.0", note = "use `routing().withdraw`")]
    pub fn withdraw(&self, key: &RouteKey) {
        self.routing().withdraw(key);
    }

    #[deprecated(since = "0.2.0", note = "use `routing().reach`")]
    pub fn reach(self: &Arc<Self>, position: LogPosition, done: Box<dyn FnOnce(Reach) + Send>) {
        self.routing().reach(position, done);
    }

    #[deprecated(since = "0.2.0", note = "use `routing().recover_wanted`")]
    pub fn recover_wanted(&self, wanted: BTreeMap<NodeId, Vec<SubscriptionFilter>>) {
        self.routing().recover_wanted(wanted);
    }

    #[deprecated(since = "0.2.0", note = "use `routing().remote_groups`")]
    #[must_use]
    pub fn groups(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<RemoteGroup> {
        self.routing().remote_groups(topic, qos)
    }

    #[deprecated(since = "0.2.0", note = "use `routing().remote_group`")]
    #[must_use]
    pub fn elsewhere(&self, share: &Arc<SubscriptionFilter>) -> RemoteGroup {
        self.routing().remote_group(share)
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().forward`")]
    pub fn forward(&self, id: MessageId, publication: &Publication<'_>, touched: &mut Touched) -> usize {
        self.forwarding().forward(id, publication, touched)
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().forward_retained`")]
    pub fn forward_retained(
        &self,
        id: MessageId,
        publication: &Publication<'_>,
        stamp: Stamp,
        touched: &mut Touched,
    ) -> usize {
        self.forwarding().forward_retained(id, publication, stamp, touched)
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().flush`")]
    pub fn flush(&self, touched: &mut Touched) {
        self.forwarding().flush(touched);
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().hand_over`")]
    #[must_use]
    pub fn hand_over(&self, to: NodeId, publication: &Publication<'_>) -> bool {
        self.forwarding().hand_over(to, publication)
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().unacknowledged`")]
    #[must_use]
    pub fn unacknowledged(&self) -> u64 {
        self.forwarding().unacknowledged()
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().recover_spool`")]
    pub fn recover_spool(&self, messages: Vec<(NodeId, SpooledMessage)>) {
        self.forwarding().recover_spool(messages);
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().recover_taken`")]
    pub fn recover_taken(&self, peer: NodeId, taken: LogPosition) {
        self.forwarding().recover_taken(peer, taken);
    }

    #[deprecated(since = "0.2.0", note = "use `forwarding().needs_disk`")]
    #[must_use]
    pub fn needs_disk(&self, topic: TopicRef<'_>, qos: Qos) -> bool {
        self.forwarding().needs_disk(topic, qos)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().spool_for_group`")]
    pub fn keep_for_group(
        &self,
        node: NodeId,
        share: &Arc<SubscriptionFilter>,
        message: &Arc<Message>,
        touched: &mut Touched,
    ) -> bool {
        self.shared().spool_for_group(node, share, message, touched)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().has_ready`")]
    #[must_use]
    pub fn has_ready(&self, share: &SubscriptionFilter) -> bool {
        self.shared().has_ready(share)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().next_snapshot`")]
    #[must_use]
    pub fn roll(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.shared().next_snapshot(group, has_own, lane)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().peek_snapshot`")]
    #[must_use]
    pub fn look_at_group(&self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.shared().peek_snapshot(group, has_own, lane)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().has_connected`")]
    #[must_use]
    pub fn has_connected(&self, group: &RemoteGroup) -> bool {
        self.shared().has_connected(group)
    }

    #[deprecated(since = "0.2.0", note = "use `shared().retell`")]
    pub fn retell(&self, share: &SubscriptionFilter) {
        self.shared().retell(share);
    }

    #[deprecated(since = "0.2.0", note = "use `shared().deliver`")]
    pub fn give_order(
        &self,
        now: Instant,
        to: NodeId,
        least: Room,
        order: SharedDelivery,
        touched: &mut Touched,
    ) -> Result<(), SharedDelivery> {
        self.shared().deliver(now, to, least, order, touched)
    }

    #[deprecated(since = "0.2.0", note = "use `retained().retained_is_elsewhere`")]
    #[must_use]
    pub fn retained_is_elsewhere(&self) -> bool {
        self.retained().retained_is_elsewhere()
    }

    #[deprecated(since = "0.2.0", note = "use `retained().fetch_retained`")]
    pub fn fetch_retained(&self, filter: &TopicFilter, begun: impl FnOnce(u64)) -> BTreeSet<NodeId> {
        self.retained().fetch_retained(filter, begun)
    }

    #[deprecated(since = "0.2.0", note = "use `retained().keeps_own_retained`")]
    #[must_use]
    pub fn keeps_own_retained(&self, peer: NodeId) -> bool {
        self.retained().keeps_own_retained(peer)
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().start_draining`")]
    pub fn start_draining(&self) {
        self.takeover().start_draining();
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().offer_sessions`")]
    pub fn offer_sessions(&self, to: NodeId, sessions: Vec<(ClientId, Stamp)>) {
        self.takeover().offer_sessions(to, sessions);
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().is_moving_sessions`")]
    #[must_use]
    pub fn is_moving_sessions(&self) -> bool {
        self.takeover().is_moving_sessions()
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().moves_sessions`")]
    #[must_use]
    pub fn moves_sessions(&self) -> bool {
        self.takeover().moves_sessions()
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().hears_everybody`")]
    #[must_use]
    pub fn hears_everybody(&self, now: Instant) -> bool {
        self.takeover().hears_everybody(now)
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().announce_session`")]
    pub fn announce_session(&self, client: &ClientId) {
        self.takeover().announce_session(client);
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().send_late_messages`")]
    pub fn strand(&self, client: ClientId, epoch: Stamp, messages: Snapshot) {
        self.takeover().send_late_messages(client, epoch, messages);
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().note_connected`")]
    pub fn note_connected(&self, client: &ClientId, epoch: Stamp) {
        self.takeover().note_connected(client, epoch);
    }

    #[deprecated(since = "0.2.0", note = "use `session_registry().note_session`")]
    pub fn note_session(&self, client: &ClientId, epoch: Stamp) {
        self.session_registry().note_session(client, epoch);
    }

    #[deprecated(since = "0.2.0", note = "use `publish_order().forget_session`")]
    pub fn forget_session(&self, client: &ClientId, epoch: Stamp) {
        self.publish_order().forget_session(client, epoch);
    }

    #[deprecated(since = "0.2.0", note = "use `wills().replicate`")]
    pub fn bequeath(&self, client: &ClientId, bequest: Option<WillReplica>) {
        self.wills().replicate(client, bequest);
    }

    #[deprecated(since = "0.2.0", note = "use `bans().tell_bans`")]
    pub fn tell_bans(&self) {
        self.bans().tell_bans();
    }

    #[deprecated(since = "0.2.0", note = "use `queries().set_handler`")]
    pub fn set_answerer(&self, answerer: Arc<dyn QueryHandler>) {
        self.queries().set_handler(answerer);
    }

    #[deprecated(since = "0.2.0", note = "use `queries().can_ask`")]
    #[must_use]
    pub fn can_ask(&self, peer: NodeId) -> bool {
        self.queries().can_ask(peer)
    }

    #[deprecated(since = "0.2.0", note = "use `queries().ask`")]
    pub async fn ask(&self, peer: NodeId, question: RemoteQuery) -> Option<Answer> {
        self.queries().ask(peer, question).await
    }

    #[deprecated(since = "0.2.0", note = "use `admin().status`")]
    #[must_use]
    pub fn status(&self) -> Status {
        self.admin().status()
    }

    #[deprecated(since = "0.2.0", note = "use `admin().explain`")]
    #[must_use]
    pub fn explain(&self, topic: TopicRef<'_>, qos: Qos) -> Vec<Hop> {
        self.admin().explain(topic, qos)
    }

    #[deprecated(since = "0.2.0", note = "use `route_inspector().route_views`")]
    #[must_use]
    pub fn beliefs(&self) -> RouteViews {
        self.route_inspector().route_views()
    }

    #[deprecated(since = "0.2.0", note = "use `route_inspector().routes_of`")]
    #[must_use]
    pub fn routes_of(&self, owner: NodeId, after: usize) -> Option<RoutePage> {
        self.route_inspector().routes_of(owner, after)
    }

    #[deprecated(since = "0.2.0", note = "use `route_inspector().routes`")]
    #[must_use]
    pub fn routes(&self) -> Vec<RouteListing> {
        self.route_inspector().routes()
    }

    #[deprecated(since = "0.2.0", note = "use `takeover().claim`")]
    #[must_use]
    pub fn claim(&self, client: &ClientId, clean: bool) -> Option<Claim> {
        self.takeover().claim(client, Demand { clean, by: Applicant::Unsaid })
    }

    #[deprecated(since = "0.2.0", note = "use `context().recover_stamp`")]
    pub fn observe(&self, stamp: Stamp) {
        _ = self.context().recover_stamp(stamp);
    }

    /// Whether a peer has said that it takes a message for single members of a shared subscription.
    #[deprecated(since = "0.2.0", note = "leave the check out: every released node takes such messages")]
    #[must_use]
    pub fn gives_orders(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| link.has(FEATURE_GROUPS))
    }
}

impl Takeover {
    #[deprecated(since = "0.2.0", note = "use `on_takeover_reply`")]
    pub fn on_yielded(
        &mut self,
        now: Instant,
        request: TakeoverRequest,
        reply: TakeoverReply,
        out: &mut Vec<takeover::Action>,
    ) {
        self.on_takeover_reply(now, request, reply, out);
    }

    #[deprecated(since = "0.2.0", note = "use `on_late_messages`")]
    pub fn on_stranded(&mut self, now: Instant, client: ClientId, epoch: Stamp, messages: Snapshot) {
        self.on_late_messages(now, client, epoch, messages);
    }
}

impl Wills {
    #[deprecated(since = "0.2.0", note = "use `replicate`")]
    pub fn bequeath(
        &mut self,
        client: &ClientId,
        bequest: Option<WillReplica>,
        out: &mut Vec<wills::Action>,
    ) {
        self.replicate(client, bequest, out);
    }

    #[deprecated(since = "0.2.0", note = "use `replica_frame`")]
    #[must_use]
    pub fn entrust(&self, to: NodeId, client: &ClientId, bequest: WillReplica) -> Option<WillFrame> {
        self.replica_frame(to, client, bequest)
    }
}

impl Touched {
    #[deprecated(since = "0.2.0", note = "use `take_durability_wait`")]
    #[must_use]
    pub fn take_pledge(&mut self) -> DurabilityWait {
        self.take_durability_wait()
    }
}

impl States {
    #[deprecated(since = "0.2.0", note = "use `next_snapshot`")]
    pub fn roll(&mut self, group: &RemoteGroup, has_own: bool, lane: usize) -> GroupSnapshot {
        self.next_snapshot(group, has_own, lane)
    }
}

impl Routes {
    #[deprecated(since = "0.2.0", note = "use `mark_diverged`")]
    pub fn doubt(&mut self, owner: NodeId) {
        self.mark_diverged(owner);
    }

    #[deprecated(since = "0.2.0", note = "use `list`")]
    pub fn listing(&self) -> impl Iterator<Item = (RouteKey, Vec<NodeId>)> {
        let (mut walk, mut listing) = (Walk::default(), BTreeMap::new());
        while self.list(&mut walk, |key, owners| _ = listing.insert(key, owners)) {}
        listing.into_iter()
    }
}

impl DotOf<NodeId> for LogPosition {
    type Dot = Dot<Writer>;

    fn dot_of(self, node: NodeId) -> Dot<Writer> {
        Dot::new(Writer { node, incarnation: self.incarnation }, self.seq)
    }
}

/// The names that have moved from `membership` to `membership::gossip`.
pub mod membership {
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::GossipError`")]
    pub use crate::membership::gossip::GossipError;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::Membership`")]
    pub use crate::membership::gossip::Membership;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::ADDRESS_BYTES_MAX`")]
    pub const ADDRESS_BYTES_MAX: usize = crate::membership::gossip::ADDRESS_BYTES_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::Advertised`")]
    pub type Advertised = crate::membership::gossip::Advertised;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::Gossip`")]
    pub type Gossip = crate::membership::gossip::Gossip;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::GossipSettings`")]
    pub type GossipSettings = crate::membership::gossip::GossipSettings;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::JOINED_MAX`")]
    pub const JOINED_MAX: usize = crate::membership::gossip::JOINED_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::Member`")]
    pub type Member = crate::membership::gossip::Member;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::NAME_BYTES_MAX`")]
    pub const NAME_BYTES_MAX: usize = crate::membership::gossip::NAME_BYTES_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::RECENT_BYTES_MAX`")]
    pub const RECENT_BYTES_MAX: usize = crate::membership::gossip::RECENT_BYTES_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::RECENT_MAX`")]
    pub const RECENT_MAX: usize = crate::membership::gossip::RECENT_MAX;
}

/// The frames that have moved from `frame` to their features, and the two enums that held them all.
#[allow(deprecated, reason = "defines the deprecated enums")]
pub mod frame {
    use flockmq_mqtt::log_position::LogPosition;

    #[deprecated(since = "0.2.0", note = "use `cluster::admin::remote_query::frame::QueryFrame`")]
    pub use crate::admin::remote_query::frame::QueryFrame as QuestionFrame;
    use crate::bans::frame::BanFrame;
    use crate::forwarding::frame::ForwardData;
    use crate::frame::heartbeat::Heartbeat;
    use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, DATA_FRAME_LEN_MAX, FrameError, open};
    use crate::membership::forgotten::Floor;
    use crate::membership::frame::MemberFrame;
    use crate::retained::frame::{RetainedData, RetainedFrame};
    use crate::routing::frame::RouteFrame;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::AssemblyError`")]
    pub use crate::routing::snapshot::AssemblyError;
    use crate::routing::table::{Delta, Digest};
    use crate::shared::frame::{SharedData, SharedFrame};
    #[deprecated(since = "0.2.0", note = "use `cluster::takeover::frame::SessionFrame`")]
    pub use crate::takeover::frame::SessionFrame;
    #[deprecated(
        since = "0.2.0",
        note = "use `cluster::takeover::session_registry::frame::RegistryFrame`"
    )]
    pub use crate::takeover::session_registry::frame::RegistryFrame as DirectoryFrame;
    #[deprecated(since = "0.2.0", note = "use `cluster::wills::frame::PublishVote`")]
    pub use crate::wills::frame::PublishVote as FireStep;
    #[deprecated(since = "0.2.0", note = "use `cluster::wills::frame::WillFrame`")]
    pub use crate::wills::frame::WillFrame;
    use crate::{Ban, NodeId};
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::Assembly`")]
    pub type Assembly = crate::routing::snapshot::Assembly;
    #[deprecated(since = "0.2.0", note = "use `cluster::forwarding::frame::Entrust`")]
    pub type Entrust<'a> = crate::forwarding::frame::Entrust<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::forwarding::frame::EntrustShared`")]
    pub type EntrustShared<'a> = crate::forwarding::frame::EntrustShared<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::FINGERPRINTS_MAX`")]
    pub const FINGERPRINTS_MAX: usize = crate::retained::frame::FINGERPRINTS_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::shared::frame::GroupStates`")]
    pub type GroupStates = crate::shared::frame::GroupStates;
    #[deprecated(since = "0.2.0", note = "use `cluster::forwarding::frame::Kept`")]
    pub type Kept = crate::forwarding::frame::Kept;
    #[deprecated(since = "0.2.0", note = "use `cluster::shared::frame::Order`")]
    pub type Order<'a> = crate::shared::frame::Order<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::PrivateFetch`")]
    pub type PrivateFetch = crate::retained::frame::PrivateFetch;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::PrivateSubscribe`")]
    pub type PrivateSubscribe = crate::retained::frame::PrivateSubscribe;
    #[deprecated(since = "0.2.0", note = "use `cluster::frame::publish::Publish`")]
    pub type Publish<'a> = crate::frame::publish::Publish<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::Retain`")]
    pub type Retain<'a> = crate::retained::frame::Retain<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::RetainMoved`")]
    pub type RetainMoved<'a> = crate::retained::frame::RetainMoved<'a>;
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::RetainedDigest`")]
    pub type RetainedDigest = crate::retained::frame::RetainedDigest;
    #[deprecated(since = "0.2.0", note = "use `cluster::shared::frame::SETTLED_MAX`")]
    pub const SETTLED_MAX: usize = crate::shared::frame::SETTLED_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::SNAPSHOT_KEYS_MAX`")]
    pub const SNAPSHOT_KEYS_MAX: u64 = crate::routing::snapshot::SNAPSHOT_KEYS_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::shared::frame::STATES_MAX`")]
    pub const STATES_MAX: usize = crate::shared::frame::STATES_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::shared::frame::SettledOrders`")]
    pub type SettledOrders = crate::shared::frame::SettledOrders;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::SnapshotBegin`")]
    pub type SnapshotBegin = crate::routing::snapshot::SnapshotBegin;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::SnapshotChunk`")]
    pub type SnapshotChunk = crate::routing::snapshot::SnapshotChunk;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::SnapshotFrames`")]
    pub type SnapshotFrames = crate::routing::snapshot::SnapshotFrames;
    #[deprecated(since = "0.2.0", note = "use `cluster::routing::snapshot::SnapshotResume`")]
    pub type SnapshotResume = crate::routing::snapshot::SnapshotResume;
    #[deprecated(since = "0.2.0", note = "use `cluster::wills::frame::WILL_BYTES_MAX`")]
    pub const WILL_BYTES_MAX: usize = crate::wills::frame::WILL_BYTES_MAX;
    #[deprecated(since = "0.2.0", note = "use `cluster::forwarding::frame::encode_data_ack`")]
    pub fn encode_data_ack(count: u64, out: &mut Vec<u8>) {
        crate::forwarding::frame::encode_data_ack(count, out);
    }
    #[deprecated(since = "0.2.0", note = "use `cluster::retained::frame::encode_retain_done`")]
    pub fn encode_retain_done(ask: u64, out: &mut Vec<u8>) {
        crate::retained::frame::encode_retain_done(ask, out);
    }

    impl QuestionFrame {
        /// Appends the frame. The method was inherent before it became part of [`ControlFrame`].
        pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
            ControlFrame::encode(self, out)
        }
    }

    /// A control frame of version 0.1.0.
    #[deprecated(since = "0.2.0", note = "use the `ControlFrame` of each feature, such as `RouteFrame`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Control {
        Hello { own: Digest },
        HelloReply { own: Digest, have: Option<Digest> },
        Delta(Delta),
        Ack(LogPosition),
        SnapshotBegin(SnapshotBegin),
        SnapshotChunk(SnapshotChunk),
        SnapshotEnd { owner: NodeId },
        SnapshotResume(SnapshotResume),
        Ping(u64),
        Pong(u64),
        Pull { owner: NodeId, since: Option<LogPosition> },
        PullRefused { owner: NodeId },
        Bye,
        Forgotten(Vec<Floor>),
        Session(SessionFrame),
        RetainedDigest(RetainedDigest),
        PrivateSubscribe(PrivateSubscribe),
        Directory(DirectoryFrame),
        GroupStates(GroupStates),
        PrivateFetch(PrivateFetch),
        Will(WillFrame),
        Question(QuestionFrame),
        Bans(Vec<Ban>),
    }

    impl Control {
        /// Appends the frame.
        pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
            match self.clone() {
                Self::Hello { own } => RouteFrame::Hello { own }.encode(out),
                Self::HelloReply { own, have } => RouteFrame::HelloReply { own, have }.encode(out),
                Self::Delta(delta) => RouteFrame::Delta(delta).encode(out),
                Self::Ack(position) => RouteFrame::Ack(position).encode(out),
                Self::SnapshotBegin(begin) => RouteFrame::SnapshotBegin(begin).encode(out),
                Self::SnapshotChunk(chunk) => RouteFrame::SnapshotChunk(chunk).encode(out),
                Self::SnapshotEnd { owner } => RouteFrame::SnapshotEnd { owner }.encode(out),
                Self::SnapshotResume(resume) => RouteFrame::SnapshotResume(resume).encode(out),
                Self::Pull { owner, since } => RouteFrame::Pull { owner, since }.encode(out),
                Self::PullRefused { owner } => RouteFrame::PullRefused { owner }.encode(out),
                Self::Ping(number) => Heartbeat::Ping(number).encode(out),
                Self::Pong(number) => Heartbeat::Pong(number).encode(out),
                Self::Bye => MemberFrame::Bye.encode(out),
                Self::Forgotten(floors) => MemberFrame::Forgotten(floors).encode(out),
                Self::RetainedDigest(digest) => RetainedFrame::RetainedDigest(digest).encode(out),
                Self::PrivateSubscribe(ask) => RetainedFrame::PrivateSubscribe(ask).encode(out),
                Self::PrivateFetch(ask) => RetainedFrame::PrivateFetch(ask).encode(out),
                Self::GroupStates(states) => SharedFrame::GroupStates(states).encode(out),
                Self::Bans(bans) => BanFrame::Bans(bans).encode(out),
                Self::Session(frame) => frame.encode(out),
                Self::Directory(frame) => frame.encode(out),
                Self::Will(frame) => frame.encode(out),
                Self::Question(frame) => frame.encode(out),
            }
        }
    }

    /// Decodes one whole control frame. The kinds of later features are unknown to it.
    #[deprecated(since = "0.2.0", note = "use `ControlFrame::from_bytes`")]
    pub fn decode_control(frame: &[u8]) -> Result<Control, FrameError> {
        let (kind, body) = open(frame, CONTROL_FRAME_LEN_MAX)?;
        let route = RouteFrame::decode(kind, body).map(|frame| match frame {
            RouteFrame::Hello { own } => Control::Hello { own },
            RouteFrame::HelloReply { own, have } => Control::HelloReply { own, have },
            RouteFrame::Delta(delta) => Control::Delta(delta),
            RouteFrame::Ack(position) => Control::Ack(position),
            RouteFrame::SnapshotBegin(begin) => Control::SnapshotBegin(begin),
            RouteFrame::SnapshotChunk(chunk) => Control::SnapshotChunk(chunk),
            RouteFrame::SnapshotEnd { owner } => Control::SnapshotEnd { owner },
            RouteFrame::SnapshotResume(resume) => Control::SnapshotResume(resume),
            RouteFrame::Pull { owner, since } => Control::Pull { owner, since },
            RouteFrame::PullRefused { owner } => Control::PullRefused { owner },
        });
        let heartbeat = Heartbeat::decode(kind, body).map(|frame| match frame {
            Heartbeat::Ping(number) => Control::Ping(number),
            Heartbeat::Pong(number) => Control::Pong(number),
        });
        let member = MemberFrame::decode(kind, body).and_then(|frame| match frame {
            MemberFrame::Bye => Ok(Control::Bye),
            MemberFrame::Forgotten(floors) => Ok(Control::Forgotten(floors)),
            MemberFrame::EarlierLife(_)
            | MemberFrame::Facts(_)
            | MemberFrame::Vote { .. }
            | MemberFrame::CrashReport(_) => Err(FrameError::Kind(kind)),
        });
        let retained = RetainedFrame::decode(kind, body).map(|frame| match frame {
            RetainedFrame::RetainedDigest(digest) => Control::RetainedDigest(digest),
            RetainedFrame::PrivateSubscribe(ask) => Control::PrivateSubscribe(ask),
            RetainedFrame::PrivateFetch(ask) => Control::PrivateFetch(ask),
        });
        let results = [
            route,
            heartbeat,
            member,
            retained,
            SharedFrame::decode(kind, body)
                .map(|SharedFrame::GroupStates(states)| Control::GroupStates(states)),
            BanFrame::decode(kind, body).map(|BanFrame::Bans(bans)| Control::Bans(bans)),
            SessionFrame::decode(kind, body).map(Control::Session),
            DirectoryFrame::decode(kind, body).map(Control::Directory),
            WillFrame::decode(kind, body).map(Control::Will),
            QuestionFrame::decode(kind, body).map(Control::Question),
        ];
        result_for(kind, results)
    }

    /// A data frame of version 0.1.0.
    #[deprecated(since = "0.2.0", note = "use `ForwardData`, `RetainedData` and `SharedData`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Data<'a> {
        Publish(Publish<'a>),
        Ack(u64),
        Retain(Retain<'a>),
        RetainDone(u64),
        Order(Order<'a>),
        Settled(SettledOrders),
        Entrust(Entrust<'a>),
        EntrustShared(EntrustShared<'a>),
        Kept(Kept),
        RetainMoved(RetainMoved<'a>),
    }

    /// Decodes one whole data frame.
    #[deprecated(since = "0.2.0", note = "use `decode` of `ForwardData`, `RetainedData` and `SharedData`")]
    pub fn decode_data(frame: &[u8]) -> Result<Data<'_>, FrameError> {
        let (kind, body) = open(frame, DATA_FRAME_LEN_MAX)?;
        let forward = ForwardData::decode(kind, body).map(|frame| match frame {
            ForwardData::Publish(publish) => Data::Publish(publish),
            ForwardData::Ack(count) => Data::Ack(count),
            ForwardData::Entrust(entrust) => Data::Entrust(entrust),
            ForwardData::EntrustShared(entrust) => Data::EntrustShared(entrust),
            ForwardData::Kept(kept) => Data::Kept(kept),
        });
        let retained = RetainedData::decode(kind, body).map(|frame| match frame {
            RetainedData::Retain(retain) => Data::Retain(retain),
            RetainedData::RetainDone(ask) => Data::RetainDone(ask),
            RetainedData::RetainMoved(moved) => Data::RetainMoved(moved),
        });
        let shared = SharedData::decode(kind, body).map(|frame| match frame {
            SharedData::Order(order) => Data::Order(order),
            SharedData::Settled(settled) => Data::Settled(settled),
        });
        result_for(kind, [forward, retained, shared])
    }

    /// Picks the result of the one feature that knows `kind`. The others refuse it without reading the body.
    fn result_for<T>(
        kind: u8,
        results: impl IntoIterator<Item = Result<T, FrameError>>,
    ) -> Result<T, FrameError> {
        let mut known = results.into_iter().filter(|result| !matches!(result, Err(FrameError::Kind(_))));
        known.next().unwrap_or(Err(FrameError::Kind(kind)))
    }
}
