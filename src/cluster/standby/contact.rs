//! This node's contact with one peer: its handshakes, its incarnations, and whether it may have taken this node for dead. Sans-io.

use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;

/// The state of one link. `limit` is the silence after which the peer may take this node for dead.
#[derive(Debug, Default)]
pub(super) struct Contact {
    /// The peer's last sign of life while it had a link; `None` once it may have taken this node for dead.
    heard_at: Option<Instant>,
    /// The last time at which the clock showed that the contact was lost.
    missed_at: Option<Instant>,
    /// The last position taken from the peer's spool before the contact was last renewed.
    pub(super) watermark: LogPosition,
    /// The time of the last handshake.
    met_at: Option<Instant>,
    /// The last entry of the peer's queue at that time; 0 if nothing was spooled.
    backlog_through: u64,
    /// The peer's current incarnation, and the one before it; 0 if unknown.
    incarnation: u64,
    previous_incarnation: u64,
    /// A task is finding out which of the messages for the previous incarnation have reached a member of their group.
    pub(super) is_resolving_doubts: bool,
}

impl Contact {
    /// Takes the peer's last sign of life, if it has a link. The check comes first, so that it sees a pause of this node.
    pub(super) fn on_tick(&mut self, now: Instant, last_sign: Option<Instant>, limit: Duration) {
        self.expire(now, limit);
        self.heard_at = self.heard_at.map(|at| at.max(last_sign.unwrap_or(at)));
    }

    /// Notes that the peer may have taken this node for dead, whatever the clock says.
    pub(super) fn on_lost(&mut self) {
        self.heard_at = None;
    }

    /// Records a handshake, and the last entry that was spooled for the peer by then.
    pub(super) fn on_handshake(&mut self, now: Instant, backlog_through: u64) {
        (self.met_at, self.backlog_through) = (Some(now), backlog_through);
    }

    /// Begins the contact again after a handshake. Returns true if it had been lost.
    pub(super) fn renew(&mut self, now: Instant, limit: Duration) -> bool {
        self.expire(now, limit);
        self.heard_at.replace(now).is_none()
    }

    /// Records the peer's new incarnation. Returns true if it had an earlier one.
    pub(super) fn on_restarted(&mut self, incarnation: u64) -> bool {
        self.previous_incarnation = std::mem::replace(&mut self.incarnation, incarnation);
        self.previous_incarnation != 0
    }

    /// The peer's current incarnation, and the one before it.
    pub(super) fn incarnations(&self) -> (u64, u64) {
        (self.incarnation, self.previous_incarnation)
    }

    pub(super) fn is_current(&self, now: Instant, limit: Duration) -> bool {
        self.heard_at.is_some_and(|at| now < at + limit)
    }

    /// Whether the clock has shown a loss of the contact that still lasts, or that began within `recent`.
    pub(super) fn was_missed(&mut self, now: Instant, limit: Duration, recent: Duration) -> bool {
        self.expire(now, limit);
        self.missed_at.is_some_and(|at| self.heard_at.is_none() || now < at + recent)
    }

    pub(super) fn has_met_since(&self, since: Instant) -> bool {
        self.met_at.is_some_and(|at| since <= at)
    }

    pub(super) fn backlog_through(&self) -> u64 {
        self.backlog_through
    }

    fn expire(&mut self, now: Instant, limit: Duration) {
        if self.heard_at.take_if(|at| *at + limit <= now).is_some() {
            self.missed_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);
    const RECENT: Duration = Duration::from_secs(30);

    fn renewed() -> (Contact, Instant) {
        let mut contact = Contact::default();
        let now = clock::now();
        assert!(contact.renew(now, LIMIT), "a first contact may follow a failover too");
        (contact, now)
    }

    #[test]
    fn signs_of_life_keep_the_contact() {
        let (mut contact, mut now) = renewed();
        for _ in 0..10 {
            now += LIMIT / 2;
            contact.on_tick(now, Some(now), LIMIT);
        }
        assert!(contact.is_current(now, LIMIT) && !contact.was_missed(now, LIMIT, RECENT));
        assert!(!contact.renew(now, LIMIT), "the handshake of the link's other stream");
    }

    #[test]
    fn a_sign_of_life_after_a_pause_does_not_hide_it() {
        let (mut contact, start) = renewed();
        let now = start + LIMIT;
        contact.on_tick(now, Some(now), LIMIT);
        assert!(!contact.is_current(now, LIMIT));
        assert!(contact.was_missed(now + 2 * RECENT, LIMIT, RECENT), "until the next handshake");
    }

    #[test]
    fn a_missed_contact_counts_for_a_while_after_its_renewal() {
        let (mut contact, start) = renewed();
        let now = start + LIMIT;
        assert!(contact.renew(now, LIMIT));
        assert!(contact.was_missed(now, LIMIT, RECENT));
        assert!(!contact.was_missed(now + RECENT, 2 * RECENT, RECENT));
    }

    #[test]
    fn a_loss_that_the_clock_has_not_shown_is_not_missed() {
        let (mut contact, now) = renewed();
        contact.on_lost();
        assert!(!contact.was_missed(now, LIMIT, RECENT));
        assert!(contact.renew(now, LIMIT));
    }

    #[test]
    fn only_a_second_incarnation_is_a_restart() {
        let mut contact = Contact::default();
        assert!(!contact.on_restarted(5));
        assert!(contact.on_restarted(8));
        assert_eq!(contact.incarnations(), (8, 5));
    }
}
