//! Retained messages on the two streams of a link.

use std::time::Instant;

use flockmq_runtime::net::clock::now;

use super::link::RetainedLink;
use super::{RetainedDriver, is_fetch};
use crate::feature::{ControlWriter, Feature};
use crate::frame::feature_bits::FEATURE_FETCH;
use crate::frame::{ControlFrame, Kinds};
use crate::intake::Intake;
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::NodeId;
use crate::retained::frame::{KINDS, Retain, RetainMoved, RetainedData, RetainedFrame};
use crate::retained::{Answer, Arrival, FetchAnswer};

/// The digest of retained messages is sent once per this many pings, starting with the first.
const PINGS_PER_DIGEST: u64 = 4;

impl Feature for RetainedDriver {
    fn kinds(&self) -> &'static [Kinds] {
        KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match RetainedFrame::decode(kind, body)? {
            RetainedFrame::RetainedDigest(digest) => self.on_retained_digest(link.peer, &digest),
            RetainedFrame::PrivateSubscribe(ask) => {
                let answer = match self.context.settings.retained_fetch && is_fetch(ask.id) {
                    false => Answer::new(ask.id, ask.buckets),
                    true => Answer::of_deletions(ask.id, ask.buckets),
                };
                self.start_answer(link, answer);
            }
            RetainedFrame::PrivateFetch(ask) => {
                link.state::<RetainedLink>().start_fetch_answer(FetchAnswer::new(ask.id, ask.filter));
                link.queue.wake();
            }
        }
        Ok(())
    }

    fn control_writer<'a>(&'a self, link: &'a Link, peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        Some(Box::new(RetainedWriter {
            driver: self,
            link,
            takes_fetches: peer.features & FEATURE_FETCH != 0,
            is_digest_due: false,
        }))
    }

    fn on_data(&self, intake: &mut Intake<'_>, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        match RetainedData::decode(kind, body)? {
            RetainedData::Retain(retain) => self.take_retain(intake, &retain),
            RetainedData::RetainDone(ask) => self.take_retain_done(intake, ask),
            RetainedData::RetainMoved(moved) => self.take_moved(intake, &moved),
        }
        Ok(())
    }

    fn write_data(&self, link: &Link) -> bool {
        self.answer_fetches(link) | self.answer_retained(link)
    }

    fn has_data(&self, link: &Link) -> bool {
        link.state::<RetainedLink>().is_answering()
    }

    fn on_handshake(&self, peer: NodeId) {
        self.compare_retained_modes(peer);
    }

    fn on_control_up(&self, peer: NodeId) {
        self.ask_in_fetch_mode(peer);
    }

    fn on_control_down(&self, peer: NodeId) {
        self.on_link_gone(peer);
    }

    fn on_data_arriving(&self, now: Instant, peer: NodeId) {
        self.on_arriving(now, peer);
    }
}

impl RetainedDriver {
    fn take_retain(&self, intake: &mut Intake<'_>, retain: &Retain<'_>) {
        if !intake.counts() {
            return;
        }
        let arrival = match retain.ask {
            None => {
                intake.count_message();
                Arrival::Live
            }
            Some(ask) if is_fetch(ask) => Arrival::Fetched(ask),
            Some(ask) => {
                self.on_retain_progress(ask);
                Arrival::Repair
            }
        };
        let (id, from) = (intake.id(retain.publish.seq), intake.from.node);
        let is_kept = self.context.observe(from, retain.stamp);
        intake.hand_over(|now, burst| {
            let publication = retain.publish.publication(now);
            match arrival {
                Arrival::Live if !is_kept => burst.on_publish(now, from, id, &publication),
                _ if !is_kept => {}
                arrival => burst.on_retain(now, from, id, arrival, retain.stamp, &publication),
            }
        });
    }

    fn take_retain_done(&self, intake: &mut Intake<'_>, ask: u64) {
        if !intake.counts() {
            return;
        }
        if is_fetch(ask) {
            let (inbound, from) = (intake.inbound, intake.from.node);
            intake.guard(|| inbound.on_fetched(now(), from, Some(ask)));
        } else {
            self.on_retain_done(ask);
        }
    }

    fn take_moved(&self, intake: &mut Intake<'_>, moved: &RetainMoved<'_>) {
        if !intake.counts() || !self.context.observe(intake.from.node, moved.stamp) {
            return;
        }
        let inbound = intake.inbound;
        intake.guard(|| inbound.on_retain_moved(moved.topic, moved.stamp));
    }
}

/// Sends one connection this node's digests and questions.
struct RetainedWriter<'a> {
    driver: &'a RetainedDriver,
    link: &'a Link,
    takes_fetches: bool,
    is_digest_due: bool,
}

impl ControlWriter for RetainedWriter<'_> {
    fn write_before_routes(&mut self, ping: Option<u64>, out: &mut Vec<u8>) -> Result<(), LinkError> {
        self.is_digest_due |= ping.is_some_and(|number| number % PINGS_PER_DIGEST == 1);
        if self.is_digest_due && self.driver.membership.knows_its_past() {
            self.is_digest_due = false;
            if let Some(digest) = self.driver.retained_digest() {
                RetainedFrame::RetainedDigest(digest).encode(out)?;
            }
        }
        if let Some(ask) = self.link.state::<RetainedLink>().take_ask()
            && let Some(ask) = self.driver.private_subscribe(&ask)
        {
            RetainedFrame::PrivateSubscribe(ask).encode(out)?;
        }
        Ok(())
    }

    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        // Send fetches after the subscription's route, so messages retained later arrive as live publishes.
        for ask in self.link.state::<RetainedLink>().take_fetches() {
            if self.takes_fetches {
                RetainedFrame::PrivateFetch(ask).encode(out)?;
            }
        }
        Ok(())
    }
}
