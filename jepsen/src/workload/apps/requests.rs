//! A client that subscribes to a new response topic and sends its request without waiting for the SUBACK, and a service
//! at another node that responds at once.

use std::time::Duration;

use tokio::time::Instant;

use super::line::{Line, Lost, Retention};
use super::{REQUEST, RESPONSE, pause_before_reconnect};
use crate::chance::Chance;
use crate::client::codec::Packet;
use crate::client::payload;
use crate::history::{Message, Node};
use crate::workload::{Identity, Phase, World};

/// Range of the pause between two requests.
const PAUSE_MS: [u64; 2] = [1, 1_500];

pub(super) struct Requester {
    pub(super) identity: Identity,
    pub(super) node: Node,
}

impl Requester {
    pub(super) async fn run(self, world: World) {
        let mut chance = world.chance(self.identity.client);
        let mut requests = 0;
        loop {
            let mut line = Line::open(&world, &self.identity, self.node, &mut chance).await;
            let outcome = self.request(&world, &mut line, &mut requests, &mut chance).await;
            line.close(outcome);
            pause_before_reconnect(&mut chance).await;
        }
    }

    async fn request(
        &self,
        world: &World,
        line: &mut Line,
        requests: &mut u64,
        chance: &mut Chance,
    ) -> Result<(), Lost> {
        let mut sends_at = Instant::now();
        loop {
            let is_working = world.phase() == Phase::Work;
            if is_working && sends_at <= Instant::now() {
                sends_at = Instant::now() + Duration::from_millis(chance.within(PAUSE_MS));
                *requests += 1;
                let message = Message::new(self.identity.client, *requests);
                line.subscribe(&response_topic(message), 0);
                line.publish(REQUEST.to_owned(), message, 0, Retention::None);
            }
            if let Some(Packet::Publish(response)) = line.next(is_working.then_some(sends_at)).await? {
                line.unsubscribe(&response.topic);
            }
        }
    }
}

/// Its response has the payload of the request.
pub(super) struct Service {
    pub(super) identity: Identity,
    pub(super) node: Node,
}

impl Service {
    pub(super) async fn run(self, world: World) {
        let mut chance = world.chance(self.identity.client);
        loop {
            let mut line = Line::open(&world, &self.identity, self.node, &mut chance).await;
            let outcome = respond(&world, &mut line).await;
            line.close(outcome);
            pause_before_reconnect(&mut chance).await;
        }
    }
}

async fn respond(world: &World, line: &mut Line) -> Result<(), Lost> {
    loop {
        let request = line.next_message(REQUEST, 0).await?;
        if let Some((message, _)) = payload::read(world.run, &request.payload) {
            line.publish(response_topic(message), message, 0, Retention::None);
        }
    }
}

fn response_topic(request: Message) -> String {
    format!("{RESPONSE}{}/{}", request.publisher(), request.number())
}
