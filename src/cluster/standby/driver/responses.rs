//! Hands each request of a peer, or of this node itself, to the driver that responds to it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::session_log::Replica;
use flockmq_runtime::net::clock::now;

use super::StandbyDriver;
use super::questions::Reply;
use crate::node_id::NodeId;
use crate::standby::frame::{Answer, Question};

pub(super) fn respond(driver: &StandbyDriver, from: NodeId, question: Question, reply: Reply) {
    // A node that has never met the owner learns of standbys from its adopter.
    driver.is_used.store(true, Ordering::Relaxed);
    let client = |text: &str| ClientId::parse(text, usize::MAX).ok();
    match question {
        Question::Standing(owner, life) => reply(driver.adopter.standing((owner, life))),
        Question::Redirect(redirect) => {
            driver.adopter.on_rival(from, &redirect);
            driver.missing.review_readiness(&redirect);
            if redirect.is_done {
                driver.inquiries.adopted.notify_waiters();
            } else {
                driver.context.awaited.lock().on_adopting(redirect.owner);
            }
            match driver.relay.on_redirect(from, redirect) {
                Answer::Done if !redirect.is_done => driver.tails.send(redirect.owner, from, reply),
                Answer::Done => {
                    driver.absences.release((redirect.owner, redirect.position.incarnation), true);
                    driver.adopter.takeover.on_peer_adopted(redirect.owner);
                    reply(Answer::Done);
                }
                answer => reply(answer),
            }
        }
        Question::Tail(tail) => driver.tails.take(tail, reply),
        Question::Session { client: text, waited_ms } => {
            let waited = Duration::from_millis(waited_ms);
            reply(client(&text).map_or(Answer::No, |client| driver.adopter.find(&client, waited)));
        }
        Question::Absent { client: text, owner, life } => {
            let is_absent =
                client(&text).is_some_and(|client| driver.adopter.rules_out((owner, life), &client));
            reply(if is_absent { Answer::Done } else { Answer::No });
        }
        Question::Copy(text) => reply(client(&text).map_or(Answer::No, |it| driver.adopter.find_copy(&it))),
        Question::Connected(text, epoch) => {
            if let Some(client) = client(&text).filter(|_| driver.context.observe(from, epoch)) {
                driver.wills.on_waiting_claim(&client, epoch, from, None);
            }
        }
        Question::Adopter { life, watermarks } => {
            driver.adopter.name_adopter((from, life), &watermarks, reply)
        }
        Question::Redirected(owner) => reply(driver.relay.end_redirect(owner)),
        Question::Zone(zone) => driver.sender.on_zone(from, zone),
        Question::Seal(seal) => reply(driver.sealer.on_seal(seal)),
        Question::Merging => {
            reply(if driver.adopter.takeover.is_merging() { Answer::Wait } else { Answer::No })
        }
        Question::Load => {
            reply(Answer::Sessions(driver.context.metrics.sessions.get().try_into().unwrap_or_default()));
        }
        Question::Messages { origin, target, batch } => {
            let mut replica = Replica::default();
            if replica.apply(now(), &batch).is_err() {
                driver.context.count_rejected("mesh_log");
                return reply(Answer::Wait);
            }
            let messages = replica.take_contents().spooled;
            match target == driver.context.me() {
                true => driver.relay.take(origin, &messages, reply),
                false => driver.adopter.take(from, origin, target, &messages, reply),
            }
        }
    }
}
