//! A client that subscribes to a new response topic and sends its request without waiting for the SUBACK, and a service
//! at another node that responds at once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, Publish, Qos};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::{numbers, subscribe};
use crate::copies::dialer::Dialer;
use crate::copies::journal::label;
use crate::copies::machine::Machine;
use crate::copies::messenger::{Manner, Step};

/// The longest pause between two requests.
const PAUSE_MS_MAX: u64 = 600;

pub struct Requests {
    client: Dialer,
    service: Dialer,
    next: usize,
    sends_at: Duration,
    /// The first request of the client's connection.
    first: usize,
    /// The responses that the service has sent on its connection, and the client has not got on its own.
    owed: BTreeSet<usize>,
}

impl Requests {
    pub fn new(nodes: usize, rng: &mut SmallRng) -> Self {
        let node = rng.random_range(0..nodes);
        Self {
            client: Dialer::new("requester".to_owned(), node, rng.random_bool(0.5)),
            service: Dialer::new("service".to_owned(), (node + 1) % nodes, false),
            next: 0,
            sends_at: Duration::ZERO,
            first: 0,
            owed: BTreeSet::new(),
        }
    }

    pub fn dialers(&self) -> [&Dialer; 2] {
        [&self.client, &self.service]
    }

    pub fn are_answered(&self) -> Result<(), String> {
        let lost = self.owed.first().map(|number| label("response", *number));
        lost.map_or(Ok(()), |lost| {
            Err(format!("requester lacks {lost} although it subscribed before its request"))
        })
    }

    pub fn step(
        &mut self,
        step: Step,
        may_request: bool,
        machines: &[Arc<Machine>],
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        let now = step.now;
        let has_service_ended = self.service.receive(now, |service, packet| match packet {
            Packet::ConnAck(_) => subscribe(service, now, &["request"], Qos::AtMostOnce),
            Packet::Publish(request) => {
                for number in numbers(request.payload) {
                    service.journal.note(now, Some(label("response", number)), "is sent".to_owned());
                    service.send(
                        now,
                        &Packet::Publish(Publish::new(&format!("response/{number}"), request.payload)),
                    );
                    self.owed.extend((self.first <= number).then_some(number));
                }
            }
            _ => {}
        })?;
        let has_client_ended = self.client.receive(now, |_, packet| match packet {
            Packet::Publish(response) => {
                numbers(response.payload).iter().for_each(|number| _ = self.owed.remove(number))
            }
            // In Raft mode a node without a lease refuses subscriptions.
            Packet::SubAck(answer) if answer.codes.iter().any(|code| code.is_error()) => {
                self.first = self.next;
                self.owed.clear();
            }
            _ => {}
        })?;
        for (dialer, has_ended) in
            [(&mut self.service, has_service_ended), (&mut self.client, has_client_ended)]
        {
            if has_ended {
                dialer.hang_up(now, None, rng);
                (self.first, self.owed) = (self.next, BTreeSet::new());
            }
            dialer.dial(now, machines, None);
        }
        let is_active = may_request && step.manner != Manner::Settling;
        if is_active && self.client.accepted_at.is_some() && self.sends_at <= now {
            self.sends_at = now + Duration::from_millis(rng.random_range(1..=PAUSE_MS_MAX));
            self.client.journal.note(now, Some(label("response", self.next)), "is requested".to_owned());
            subscribe(&self.client, now, &[&format!("response/{}", self.next)], Qos::AtMostOnce);
            self.client
                .send(now, &Packet::Publish(Publish::new("request", self.next.to_string().as_bytes())));
            self.next += 1;
        }
        Ok(())
    }
}
