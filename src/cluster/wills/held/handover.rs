//! Publishes a Will without a delay before its client's next CONNACK, if the Will's owner cannot.
//!
//! The node that accepts the client must do it, because nothing then overtakes the Will. So each holder sends its replica to
//! the claimant before it answers the claim, and treats its own as void from then on. The right to publish thus moves with
//! the claim, also from a claimant whose client gives up and tries another node. An owner that answers publishes the Will
//! itself, and the claimant drops the replica. A mere sign of life is no such answer: a starved owner sends heartbeats long
//! before it gets to the claim.
//!
//! The claimant may be a holder itself, and have missed a revocation because its link to the owner has stalled. So a holder that
//! has seen the revocation passes it on before it answers the claim.

use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Mountpoint};

use super::{Held, of_client};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::wills::frame::{HOLDERS_MAX, Handover};
use crate::wills::{Action, Wills};

/// The time after which an owner that is still alive is assumed to have dealt with a Will that was handed over. Its revocation
/// normally comes much earlier, but can be lost with a holder.
const OWNER_TIME_MAX: Duration = Duration::from_secs(30);

impl Held {
    /// Whether a connection of a client with this mountpoint makes the Will due.
    fn is_due_at_connect(&self, now: Instant, mountpoint: Option<&Mountpoint>) -> bool {
        let is_anothers =
            || mountpoint.is_some() && Mountpoint::differ(mountpoint, self.mountpoint(now).as_ref());
        // The holders publish the Will of a restarted owner too, although its own replica names a later time.
        let is_due =
            self.wait.is_zero() && !self.is_away || self.is_raced && self.due.is_some_and(|due| due <= now);
        is_due && !self.is_back && !is_anothers()
    }

    /// Whether a revocation that the node `from` passes on applies to this replica.
    fn is_retracted_by(&self, from: NodeId, epoch: Stamp) -> bool {
        // Only a holder would know if the owner had replicated the Will again. A restarted owner revokes a Will that is still due.
        let is_reliable = self.holders.contains(&from) && !self.is_orphan && !self.is_raced;
        (self.is_handed_over && self.epoch == epoch) || (is_reliable && self.epoch <= epoch)
    }
}

/// Gives up the client's Wills for the node that claims it under this epoch. A restarted owner gets none, because it
/// has them on its disk.
pub(in crate::wills) fn give(
    wills: &mut Wills,
    now: Instant,
    client: &ClientId,
    epoch: Stamp,
    claimant: NodeId,
    mountpoint: Option<&Mountpoint>,
) -> Vec<Handover> {
    let mut handovers = Vec::new();
    for (&(_, owner), held) in of_client(&mut wills.held, client) {
        let is_older = held.epoch < epoch || held.due.is_some();
        if owner != claimant && is_older && held.is_due_at_connect(now, mountpoint) {
            held.is_back = true;
            held.asked = None;
            held.handed_to = Some(claimant);
            // A Will that was read from a disk has all nodes as its holders, which can be more than a frame allows.
            let holders = held.holders.iter().copied().take(HOLDERS_MAX).collect();
            handovers.push(Handover {
                owner,
                client: client.clone(),
                epoch: held.epoch,
                holders,
                is_orphan: held.is_orphan || held.is_raced,
                bytes: held.bytes.clone(),
            });
        }
    }
    handovers
}

/// The revocations that a claimant needs, in case it holds the client's Wills and has missed their end.
pub(in crate::wills) fn retractions_for(wills: &Wills, client: &ClientId, claimant: NodeId) -> Vec<Handover> {
    let voided = wills.voided.of_client(client).filter(|(owner, _)| *owner != claimant);
    voided.map(|(owner, epoch)| Handover::retraction(owner, client.clone(), epoch)).collect()
}

/// Takes a Will from the holder `from`, for a client that this node claims. `fresh` is a new stamp.
pub(in crate::wills) fn receive(
    wills: &mut Wills,
    now: Instant,
    fresh: Stamp,
    from: NodeId,
    handover: Handover,
    is_owner_gone: bool,
    out: &mut Vec<Action>,
) {
    let Handover { owner, client, epoch, holders, is_orphan, bytes } = handover;
    if bytes.is_empty() {
        let key = (client, owner);
        if wills.held.get(&key).is_some_and(|held| held.is_retracted_by(from, epoch)) {
            wills.on_revoked(key);
        }
        return;
    }
    let spent = wills.spent.get(&(owner, client.clone()));
    let is_published = spent.is_some_and(|spent| epoch <= spent.epoch && spent.is_sure && spent.by.is_some());
    let key = (client, owner);
    if is_published || wills.held.get(&key).is_some_and(|own| epoch < own.epoch) {
        return;
    }
    let own = wills.drop_held(&key);
    let mut held = Held::new(
        now,
        epoch,
        own.as_ref().map_or(0, |own| own.number),
        holders,
        Duration::ZERO,
        false,
        bytes,
    );
    held.is_handed_over = true;
    held.ended_by = Some(fresh);
    held.is_confirmed =
        from != wills.me || own.as_ref().is_some_and(|own| own.is_confirmed && own.epoch == epoch);
    held.is_orphan = is_orphan || own.is_some_and(|own| own.is_orphan && own.epoch == epoch);
    held.due = (is_owner_gone || held.is_orphan).then_some(now);
    let is_due = held.due.is_some();
    if wills.insert_held(key.clone(), held, out) {
        wills.has_due |= is_due;
        wills.handed_over.insert(key, now);
    }
}

/// Passes the owner's revocation on to the node that has got the Will, which may be no holder.
pub(super) fn retract(wills: &mut Wills, (client, owner): &(ClientId, NodeId), held: &Held) {
    if let Some(claimant) = held.handed_to.filter(|_| !held.is_orphan && !held.is_raced) {
        wills.retractions.push((claimant, Handover::retraction(*owner, client.clone(), held.epoch)));
    }
}

/// Whether any Will of the client is held here.
pub(in crate::wills) fn has_will_of(wills: &mut Wills, client: &ClientId) -> bool {
    of_client(&mut wills.held, client).next().is_some()
}

/// What a claimant knows of a Will's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::wills) enum Reach {
    /// The owner publishes the Will itself.
    Serving,
    /// The owner is running, but has no link to this node. Neither its messages nor its revocations arrive.
    Unlinked,
    /// The owner has ended, is silent, or has not answered the claim.
    Lost,
}

/// Publishes the Wills of a client that is about to be accepted here, if their owners are out of reach.
pub(in crate::wills) fn before_connect(
    wills: &mut Wills,
    now: Instant,
    client: &ClientId,
    mountpoint: Option<&Mountpoint>,
    reach: impl Fn(NodeId) -> Reach,
    out: &mut Vec<Action>,
) {
    let is_out_of_reach = |owner: NodeId, held: &Held| match reach(owner) {
        Reach::Serving => false,
        Reach::Unlinked => held.is_confirmed && !seeded_bugs::has(Bug::UnlinkedOwnerTrusted),
        Reach::Lost => true,
    };
    let due: Vec<(ClientId, NodeId)> = of_client(&mut wills.held, client)
        .filter(|((_, owner), held)| held.is_orphan || held.is_raced || is_out_of_reach(*owner, held))
        .filter(|(_, held)| held.is_due_at_connect(now, mountpoint))
        .map(|(key, _)| key.clone())
        .collect();
    due.iter().for_each(|key| wills.publish_will(key, out));
}

/// Drops the Wills that were handed over to this node long ago, if their owners are still alive.
pub(in crate::wills) fn review(wills: &mut Wills, is_heard_since: impl Fn(NodeId, Instant) -> bool) {
    for (key, at) in std::mem::take(&mut wills.handed_over) {
        let is_outdated = is_heard_since(key.1, at + OWNER_TIME_MAX);
        match wills.held.get(&key).filter(|held| held.is_handed_over) {
            Some(held) if !held.is_orphan && is_outdated => _ = wills.drop_held(&key),
            Some(_) => _ = wills.handed_over.insert(key, at),
            None => {}
        }
    }
}
