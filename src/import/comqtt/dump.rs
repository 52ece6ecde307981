//! Reads the hashes of comqtt, and puts each queue in order.
//!
//! A cluster has `PREFIX:cl`, `PREFIX:ret`, `PREFIX:sub:CLIENT` and `PREFIX:ifm:CLIENT`. A single node has no colon
//! after the prefix, and one hash `sub` and one `ifm`, whose fields begin with the client.

use std::collections::BTreeMap;

use flockmq_databases::redis::RedisConnector;
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_redis_store::{Connection, RedisError};

use super::records::{ClientRecord, PacketRecord, SubscriptionRecord};
use crate::mosquitto::Contents;
use crate::mosquitto::database::{Client, Database, Delivery, Message, MessageKey, Stage, Subscription};

const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const SUBSCRIPTION_ID_MAX: u32 = 268_435_455;
/// Most messages of one queue that are taken as sent. comqtt does not record which of them were.
const SENT_MAX: usize = 1_024;
/// Half of all Packet Identifiers.
const HALF: u16 = 1 << 15;

const MALFORMED: &str = "malformed records";
const ORPHANED: &str = "subscriptions and messages without a persistent session";

/// The records of one comqtt.
#[derive(Default)]
pub struct Dump {
    sessions: BTreeMap<String, Session>,
    retained: Vec<Packet>,
    /// For each kind of thing that is not taken, the count and the first example.
    pub left_out: BTreeMap<&'static str, (usize, String)>,
}

struct Session {
    client: ClientRecord,
    subscriptions: Vec<(Qos, SubscriptionRecord)>,
    /// The packets in flight, each with its Packet Identifier.
    queue: Vec<(u16, Packet)>,
}

struct Packet {
    record: PacketRecord,
    qos: Qos,
    properties: Vec<u8>,
}

impl Dump {
    /// Reads everything with this prefix; `None` if comqtt has no such keys.
    ///
    /// # Errors
    /// Redis cannot be read.
    pub fn read(server: &RedisConnector, prefix: &str) -> Result<Option<Self>, RedisError> {
        let mut redis = Connection::open(server)?;
        let keys = redis.keys_with_prefix(prefix)?;
        let is_used =
            |start: &String| ["cl", "ret"].iter().any(|it| keys.contains(format!("{start}{it}").as_bytes()));
        let starts = [":", "", "-"].map(|separator| format!("{prefix}{separator}"));
        let Some(start) = starts.into_iter().find(is_used) else { return Ok(None) };
        let mut dump = Self::default();
        // The keys are sorted, so the clients come before everything that belongs to them.
        for key in &keys {
            let name = String::from_utf8_lossy(key);
            let rest = name.strip_prefix(&start).unwrap_or_default();
            let (kind, client) =
                rest.split_once(':').map_or((rest, None), |(kind, client)| (kind, Some(client)));
            if !matches!((kind, client), ("cl" | "ret", None) | ("sub" | "ifm", _)) {
                dump.leave_out("other keys, which may hold users, rules or statistics", &name);
                continue;
            }
            for (field, json) in redis.hash(key)? {
                let taken = str::from_utf8(&field).map_err(|_| MALFORMED).and_then(|field| match kind {
                    "cl" => dump.add_client(field, &json),
                    "ret" => dump.add_retained(field, &json),
                    "sub" => dump.add_subscription(client, field, &json),
                    _ => dump.add_in_flight(client, field, &json),
                });
                if let Err(kind) = taken {
                    dump.leave_out(kind, &format!("{name} {}", String::from_utf8_lossy(&field)));
                }
            }
        }
        dump.sessions.values_mut().for_each(|session| sort_queue(&mut session.queue));
        Ok(Some(dump))
    }

    /// The contents of a store with these records.
    #[must_use]
    pub fn contents(&self) -> Contents {
        let mut database = Database::default();
        for packet in &self.retained {
            let key = packet.add_to(&mut database, true);
            database.retained.push(key);
        }
        self.sessions.iter().for_each(|(client, session)| session.add_to(&mut database, client.as_bytes()));
        Contents::new(&database, None)
    }

    fn leave_out(&mut self, kind: &'static str, example: &str) {
        self.left_out.entry(kind).or_insert_with(|| (0, example.to_owned())).0 += 1;
    }

    fn add_client(&mut self, id: &str, json: &[u8]) -> Result<(), &'static str> {
        let client: ClientRecord = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
        if client.has_will() {
            self.leave_out("Wills, which clients set again when they connect", id);
        }
        if client.expiry_seconds() == 0 {
            return Err("sessions that end with their connection");
        }
        self.sessions.insert(id.to_owned(), Session { client, subscriptions: Vec::new(), queue: Vec::new() });
        Ok(())
    }

    fn add_retained(&mut self, topic: &str, json: &[u8]) -> Result<(), &'static str> {
        let mut packet = Packet::parse(json).ok_or(MALFORMED)?;
        topic.clone_into(&mut packet.record.topic_name);
        self.retained.push(packet);
        Ok(())
    }

    fn add_subscription(
        &mut self,
        client: Option<&str>,
        field: &str,
        json: &[u8],
    ) -> Result<(), &'static str> {
        let mut record: SubscriptionRecord = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
        let session = self.sessions.get_mut(client.unwrap_or(&record.client)).ok_or(ORPHANED)?;
        let qos = Qos::from_u8(record.qos).ok_or("subscriptions that comqtt had refused")?;
        if client.is_some() {
            field.clone_into(&mut record.filter);
        }
        session.subscriptions.push((qos, record));
        Ok(())
    }

    fn add_in_flight(&mut self, client: Option<&str>, field: &str, json: &[u8]) -> Result<(), &'static str> {
        let (client, id) =
            client.map(|client| (client, field)).or_else(|| field.rsplit_once(':')).ok_or(MALFORMED)?;
        let (id, packet) = id.parse::<u16>().ok().zip(Packet::parse(json)).ok_or(MALFORMED)?;
        let session = self.sessions.get_mut(client).ok_or(ORPHANED)?;
        match packet.record.fixedheader.packet_type {
            PUBLISH | PUBREC | PUBREL => session.queue.push((id, packet)),
            PUBACK => return Err("unsent PUBACKs, whose messages the clients send again"),
            _ => return Err(MALFORMED),
        }
        Ok(())
    }
}

/// Sorts by the second of arrival, and within it by Packet Identifiers, which begin again after 65,535.
fn sort_queue(queue: &mut [(u16, Packet)]) {
    queue.sort_cold_by_key(|(id, packet)| (!packet.is_message(), packet.record.created, *id));
    for second in queue.chunk_by_mut(|(_, a), (_, b)| b.is_message() && a.record.created == b.record.created)
    {
        let gap = second.windows(2).position(|pair| HALF < pair[1].0 - pair[0].0);
        second.rotate_left(gap.map_or(0, |gap| gap + 1));
    }
}

impl Session {
    fn add_to<'a>(&'a self, database: &mut Database<'a>, client: &'a [u8]) {
        let (user, expiry_seconds) = (&self.client.username.0[..], self.client.expiry_seconds());
        database.clients.push(Client { id: client, user, expiry_seconds, ends_at: None });
        database.subscriptions.extend(self.subscriptions.iter().map(|(qos, it)| Subscription {
            client,
            filter: it.filter.as_bytes(),
            id: it.identifier,
            qos: *qos,
            options: (u8::from(it.no_local) << 2) | (u8::from(it.retain_as_pub) << 3),
        }));
        // A client recognizes a repeat at QoS 2 by its Packet Identifier, which only sent messages keep.
        let last_sent = self.queue.iter().take(SENT_MAX).rposition(|(_, it)| it.qos == Qos::ExactlyOnce);
        for (place, (packet_id, packet)) in self.queue.iter().enumerate() {
            let PacketRecord { fixedheader, properties, .. } = &packet.record;
            let stage = match fixedheader.packet_type {
                // comqtt has published that message already, so only its identifier is left.
                PUBREC => Stage::Incoming,
                PUBREL => Stage::Released,
                _ if Some(place) <= last_sent => Stage::Sent,
                _ => Stage::Queued,
            };
            let (qos, retain) = (packet.qos, fixedheader.retain);
            let message =
                if packet.is_message() { packet.add_to(database, retain) } else { MessageKey::default() };
            let mut ids = properties.subscription_identifier.iter().copied();
            let subscription_id = ids.find(|id| (1..=SUBSCRIPTION_ID_MAX).contains(id));
            database.deliveries.push(Delivery {
                client,
                message,
                packet_id: *packet_id,
                stage,
                qos,
                retain,
                subscription_id,
            });
        }
    }
}

impl Packet {
    fn parse(json: &[u8]) -> Option<Self> {
        let record: PacketRecord = serde_json::from_slice(json).ok()?;
        Some(Self {
            qos: Qos::from_u8(record.fixedheader.qos)?,
            properties: record.properties.forwarded()?,
            record,
        })
    }

    fn is_message(&self) -> bool {
        self.record.fixedheader.packet_type == PUBLISH
    }

    /// Adds the message and returns its key, which is never the default one.
    fn add_to<'a>(&'a self, database: &mut Database<'a>, retain: bool) -> MessageKey {
        let Self { record, qos, properties } = self;
        let (key, lifetime) =
            ((database.messages.len() as u64 + 1).to_be_bytes(), record.properties.message_expiry);
        let message = Message {
            expires_at: (lifetime != 0).then(|| u64::from(record.created) + u64::from(lifetime)),
            publisher: record.origin.as_bytes(),
            topic: record.topic_name.as_bytes(),
            payload: &record.payload.0,
            properties,
            qos: *qos,
            retain,
        };
        database.messages.insert(key, message);
        key
    }
}
