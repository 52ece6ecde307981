//! Property test of `explain`: after any short history, its prediction matches the effect of a real publish.

use std::collections::BTreeMap;

use flockmq_mqtt::codec::{Qos, SubscribeOptions};
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::session::Settings as Sessions;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DROP_REASONS;
use proptest::prelude::*;

use super::*;
use crate::capture::Publisher;
use crate::{Outcome, Question};

const NAMES: [&str; 4] = ["fin", "gus", "hal", "ida"];
const FILTERS: [&str; 8] =
    ["a", "+", "#", "$exclusive/a", "$exclusive/+", "$share/g/a", "$share/g/#", "$share/h/a"];
const OUTBOX_BYTES_MAX: usize = 2_000;

#[derive(Clone, Debug)]
enum Step {
    /// Connects a client with a clean or a persistent session.
    Connect {
        who: usize,
        durable: bool,
    },
    Lose {
        who: usize,
    },
    Subscribe {
        who: usize,
        filter: usize,
        qos: Qos,
        no_local: bool,
        id: Option<u32>,
    },
    Unsubscribe {
        who: usize,
        filter: usize,
    },
    StopReading {
        who: usize,
    },
    /// Overfills the outbox of a client that is not reading.
    Stuff {
        who: usize,
    },
    Read {
        who: usize,
    },
    /// The step under test: predict with `explain`, then publish.
    Publish {
        publisher: Option<usize>,
        qos: Qos,
    },
}

fn qos() -> impl Strategy<Value = Qos> {
    prop_oneof![Just(Qos::AtMostOnce), Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let who = || 0..NAMES.len();
    let filter = || 0..FILTERS.len();
    let step = prop_oneof![
        2 => (who(), any::<bool>()).prop_map(|(who, durable)| Step::Connect { who, durable }),
        2 => who().prop_map(|who| Step::Lose { who }),
        6 => (who(), filter(), qos(), any::<bool>(), proptest::option::of(1..9_u32)).prop_map(
            |(who, filter, qos, no_local, id)| Step::Subscribe { who, filter, qos, no_local, id }
        ),
        1 => (who(), filter()).prop_map(|(who, filter)| Step::Unsubscribe { who, filter }),
        1 => who().prop_map(|who| Step::StopReading { who }),
        1 => who().prop_map(|who| Step::Stuff { who }),
        2 => who().prop_map(|who| Step::Read { who }),
        8 => (proptest::option::of(who()), qos()).prop_map(|(publisher, qos)| Step::Publish { publisher, qos }),
    ];
    proptest::collection::vec(step, 1..60)
}

fn publication<'a>(
    topic: &'a str,
    publisher: Option<&'a str>,
    qos: Qos,
    payload: &'a [u8],
) -> Publication<'a> {
    Publication {
        topic: TopicRef::parse(topic).unwrap(),
        payload,
        qos,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher,
        tag: Tag::NONE,
    }
}

struct World {
    node: Node,
    peers: [Option<Peer>; NAMES.len()],
}

/// The effect of a publish: load by client, drops by reason, and copies sent.
#[derive(Debug, PartialEq, Eq)]
struct Effect {
    loads: BTreeMap<&'static str, i64>,
    dropped: BTreeMap<&'static str, u64>,
    sent: u64,
}

impl World {
    fn connected(&self, who: usize) -> Option<&Peer> {
        self.peers[who].as_ref().filter(|peer| !peer.is_closed())
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Connect { who, durable } => {
                let name = NAMES[who];
                let peer = if durable { self.node.durable(name) } else { self.node.client(name) };
                self.peers[who] = Some(peer);
            }
            Step::Lose { who } => {
                if let Some(peer) = self.peers[who].take() {
                    peer.lose_connection();
                }
            }
            Step::Subscribe { who, filter, qos, no_local, id } => {
                let Some(peer) = self.connected(who) else { return };
                let no_local = no_local && !FILTERS[filter].starts_with("$share");
                let options = SubscribeOptions { no_local, ..SubscribeOptions::with_qos(qos) };
                peer.send_subscribe(FILTERS[filter], options, id);
            }
            Step::Unsubscribe { who, filter } => {
                if let Some(peer) = self.connected(who) {
                    peer.send_unsubscribe(FILTERS[filter]);
                }
            }
            Step::StopReading { who } => {
                if let Some(peer) = self.connected(who) {
                    peer.stop_reading();
                }
            }
            Step::Stuff { who } => {
                let Some(peer) = self.connected(who) else { return };
                peer.send_subscribe(NAMES[who], SubscribeOptions::with_qos(Qos::AtMostOnce), None);
                peer.stop_reading();
                self.publish(NAMES[who], None, Qos::AtMostOnce, &[0; OUTBOX_BYTES_MAX]);
            }
            Step::Read { who } => {
                if let Some(peer) = self.connected(who) {
                    peer.go_on_reading();
                    peer.consume();
                }
            }
            Step::Publish { publisher, qos } => self.check(publisher.map(|who| NAMES[who]), qos),
        }
    }

    fn publish(&self, topic: &str, publisher: Option<&str>, qos: Qos, payload: &[u8]) {
        let publication = publication(topic, publisher, qos, payload);
        let mut burst = Burst::default();
        self.node.broker.fan_out.publish_now(
            self.node.clock.now(),
            &publication,
            Publisher::Absent(None),
            &mut burst,
        );
        self.node.broker.flush(&mut burst);
    }

    fn loads(&self) -> BTreeMap<&'static str, i64> {
        let load = |name: &'static str| {
            let client = self.node.broker.clients().get(name);
            (name, client.map_or(0, |it| it.with_state(|state| state.session.load()) as i64))
        };
        NAMES.into_iter().map(load).collect()
    }

    fn measure(&self) -> Effect {
        let dropped = DROP_REASONS.map(|(reason, word)| (word, self.node.dropped(reason)));
        Effect {
            loads: self.loads(),
            dropped: dropped.into_iter().collect(),
            sent: self.node.metrics.messages_delivered.get(),
        }
    }

    fn foretell(&self, publisher: Option<&str>, qos: Qos, before: Effect) -> Effect {
        let mut question = Question::new("a").unwrap().at_qos(qos as u8).unwrap();
        if let Some(publisher) = publisher {
            question = question.by_publisher(publisher).unwrap();
        }
        let mut effect = before;
        for copy in self.node.broker.admin().explainer.explain(self.node.clock.now(), &question).copies {
            let load = effect.loads.get_mut(copy.client.as_str()).unwrap();
            match copy.outcome {
                Outcome::Sent => {
                    effect.sent += 1;
                    *load += i64::from(copy.qos > 0);
                }
                Outcome::Waits | Outcome::Kept => {
                    *load += 1 - copy.displaced as i64;
                    *effect.dropped.get_mut("queue_full").unwrap() += copy.displaced as u64;
                }
                Outcome::Dropped => *effect.dropped.get_mut(copy.reason).unwrap() += 1,
                Outcome::PassedOver | Outcome::Own => {}
            }
        }
        effect
    }

    fn check(&self, publisher: Option<&str>, qos: Qos) {
        let foretold = self.foretell(publisher, qos, self.measure());
        assert_eq!(foretold, self.foretell(publisher, qos, self.measure()), "asking changes nothing");
        self.publish("a", publisher, qos, &[]);
        assert_eq!(foretold, self.measure());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn explain_predicts_the_effect_of_a_publish(
        steps in steps(),
        (_, strategy) in proptest::sample::select(SharedStrategy::WORDS),
        (_, overlapping) in proptest::sample::select(Overlapping::WORDS),
        queue_drops_oldest in any::<bool>(),
        queue_len_max in 1..4_usize,
        // Room for a few copies, plus a margin that may or may not fit their Subscription Identifiers.
        (copies_max, more_bytes) in (1..4_usize, 0..24_usize),
        inflight_max in 1..4_u16,
    ) {
        let settings = Settings { shared: SharedSettings { strategy }, overlapping, ..Settings::default() };
        let queue_bytes_max = copies_max * publication("a", None, Qos::AtLeastOnce, &[]).to_message().bytes() + more_bytes;
        let sessions = Sessions {
            outbox_bytes_max: OUTBOX_BYTES_MAX,
            queue_drops_oldest,
            queue_len_max,
            queue_bytes_max,
            inflight_max,
            ..Sessions::default()
        };
        let node = Node::with(settings, sessions);
        let mut world = World { node, peers: [const { None }; NAMES.len()] };
        for step in &steps {
            world.run(step);
        }
    }
}
