//! A builder of synthetic histories, for testing the checks.

use crate::history::{Client, Connection, Event, Log, MS, Message, Node, Severity, What};

/// A history under construction. Times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) log: Log,
    connections: Connection,
    faults: u32,
}

/// A client of the history and its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Who {
    pub(super) client: Client,
    pub(super) connection: Connection,
}

/// The topic of all messages unless a test says otherwise.
pub(super) const TOPIC: &str = "t/1";

impl Told {
    pub(super) fn note(&mut self, at_ms: u64, what: What) {
        let at = at_ms * MS;
        assert!(at >= self.log.end(), "a history is told in its order");
        self.log.events.push(Event { at, what });
    }

    pub(super) fn text(&mut self, text: &str) -> u32 {
        if let Some(place) = self.log.texts.iter().position(|it| it == text) {
            return place as u32;
        }
        self.log.texts.push(text.to_owned());
        self.log.texts.len() as u32 - 1
    }

    /// A client connects; its session ends with the connection when `clean`.
    pub(super) fn connect(&mut self, at: u64, client: Client, node: Node, clean: bool) -> Who {
        self.connections += 1;
        let connection = self.connections;
        self.note(at, What::Connecting { client, connection, node, clean });
        self.note(at, What::Connected { client, connection, present: false });
        Who { client, connection }
    }

    /// A client connects with a persistent session. The CONNACK arrives after `took_ms`, with Session Present
    /// set to `present`.
    pub(super) fn connect_slowly(
        &mut self,
        at: u64,
        took_ms: u64,
        client: Client,
        node: Node,
        present: bool,
    ) -> Who {
        self.connections += 1;
        let connection = self.connections;
        self.note(at, What::Connecting { client, connection, node, clean: false });
        self.note(at + took_ms, What::Connected { client, connection, present });
        Who { client, connection }
    }

    pub(super) fn close(&mut self, at: u64, Who { client, connection }: Who) {
        self.note(at, What::Closed { client, connection, reason: None, by_client: true });
    }

    pub(super) fn subscribe(&mut self, at: u64, who: Who, filter: &str, qos: u8) {
        let filter = self.text(filter);
        let Who { client, connection } = who;
        self.note(at, What::Subscribe { client, connection, filter, qos });
        self.note(at, What::Subscribed { client, connection, filter, granted: qos, reached: true });
    }

    pub(super) fn unsubscribe(&mut self, at: u64, who: Who, filter: &str) {
        let filter = self.text(filter);
        let Who { client, connection } = who;
        self.note(at, What::Unsubscribe { client, connection, filter });
        self.note(at, What::Unsubscribed { client, connection, filter });
    }

    pub(super) fn invoke(&mut self, at: u64, who: Who, number: u64, qos: u8) -> Message {
        let message = Message::new(who.client, number);
        let topic = self.text(TOPIC);
        let connection = who.connection;
        let (retain, erases, dup) = (false, false, false);
        self.note(at, What::Publish { connection, message, topic, qos, retain, erases, dup });
        message
    }

    pub(super) fn ack(&mut self, at: u64, message: Message) {
        self.note(at, What::Acked { message, reason: 0 });
    }

    /// A message that is acknowledged at the same time.
    pub(super) fn publish(&mut self, at: u64, who: Who, number: u64, qos: u8) -> Message {
        let message = self.invoke(at, who, number, qos);
        self.ack(at, message);
        message
    }

    pub(super) fn deliver(&mut self, at: u64, who: Who, message: Message, qos: u8) {
        let topic = self.text(TOPIC);
        let Who { client, connection } = who;
        let (dup, retained, sound) = (false, false, true);
        self.note(at, What::Delivered { client, connection, message, topic, qos, dup, retained, sound });
    }

    /// A retained message, or with `erases` its removal.
    pub(super) fn retain(&mut self, at: u64, who: Who, number: u64, erases: bool) -> Message {
        let message = Message::new(who.client, number);
        let topic = self.text(TOPIC);
        let connection = who.connection;
        self.note(at, What::Publish { connection, message, topic, qos: 1, retain: true, erases, dup: false });
        self.ack(at, message);
        message
    }

    pub(super) fn kept(&mut self, at: u64, node: Node, message: Option<Message>) {
        let topic = self.text(TOPIC);
        self.note(at, What::Retained { node, topic, message });
    }

    /// A fault between these nodes. Returns its number.
    pub(super) fn fault(
        &mut self,
        at: u64,
        severity: Severity,
        pairs: &[(Node, Node)],
        nodes: &[Node],
    ) -> u32 {
        self.faults += 1;
        let (kind, detail) = ("partition".to_owned(), String::new());
        let (pairs, nodes) = (pairs.to_vec(), nodes.to_vec());
        self.note(at, What::Fault { id: self.faults, kind, detail, severity, pairs, nodes });
        self.faults
    }

    pub(super) fn heal(&mut self, at: u64, id: u32) {
        self.note(at, What::Healed { id });
    }

    pub(super) fn view(&mut self, at: u64, node: Node, peer: Node, state: &str) {
        self.note(at, What::View { node, peer, state: state.to_owned() });
    }

    pub(super) fn agrees(&mut self, at: u64, nodes: &[Node], agrees: bool) {
        for node in nodes {
            self.note(at, What::Agrees { node: *node, agrees });
        }
    }

    pub(super) fn drained(&mut self, at: u64) {
        self.note(at, What::Calm);
        self.note(at, What::Drained);
    }

    /// Runs one check with the given terms.
    #[track_caller]
    pub(super) fn judge_with(&self, check: &str, mut terms: super::Terms) -> super::Verdict {
        terms.checks = vec![check.to_owned()];
        let verdicts = super::judge(&self.log, &terms);
        verdicts.into_iter().find(|verdict| verdict.check == check).expect("the check ran")
    }

    /// Asserts that the check examined something and found exactly `violations` violations.
    #[track_caller]
    pub(super) fn check(&self, check: &str, violations: u64) {
        let verdict = self.judge_with(check, super::Terms::default());
        assert_eq!(verdict.violations, violations, "{verdict:#?}");
        assert!(verdict.checked > 0, "{check} looked at nothing");
    }
}
