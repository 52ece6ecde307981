//! Reads `mosquitto.db` in format 6, which mosquitto 2.0 and 2.1 write. Sans-io.
//!
//! A header is followed by chunks, each with a type and a length. A chunk begins with a C structure, whose
//! padding depends on the machine, and ends with its strings. Numbers are big-endian, except those of 8 bytes,
//! which are in the machine's order.

use std::collections::HashMap;

use flockmq_mqtt::codec::Qos;

pub(super) const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db";
const FORMAT: u32 = 6;

const CONFIG: u32 = 1;
const MESSAGE: u32 = 2;
const DELIVERY: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
const CLIENT: u32 = 6;

/// Seconds since 1970 that no clock shows. A larger time has the other byte order.
const TIME_MAX: u64 = 1 << 36;

/// The reason that a file cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The header is wrong.
    #[error("this is not a mosquitto persistence file")]
    Foreign,
    /// The format is older or newer.
    #[error(
        "the file has format {0}, and only format 6 is read; mosquitto 2 converts an older file when it stops"
    )]
    Format(u32),
    /// A chunk is cut short or invalid.
    #[error("the file is damaged at byte {0}")]
    Damaged(usize),
}

/// The key by which other chunks refer to a message.
pub(crate) type MessageKey = [u8; 8];

/// The chunks of one file, borrowed from its bytes.
#[derive(Default)]
pub struct Database<'a> {
    /// Whether mosquitto wrote the file as it stopped, so that nothing happened afterwards.
    pub is_final: bool,
    pub(crate) messages: HashMap<MessageKey, Message<'a>>,
    pub(crate) retained: Vec<MessageKey>,
    pub(crate) clients: Vec<Client<'a>>,
    pub(crate) subscriptions: Vec<Subscription<'a>>,
    /// In the order of each client's queues.
    pub(crate) deliveries: Vec<Delivery<'a>>,
}

pub(crate) struct Message<'a> {
    /// Seconds since 1970.
    pub(crate) expires_at: Option<u64>,
    pub(crate) publisher: &'a [u8],
    pub(crate) topic: &'a [u8],
    pub(crate) payload: &'a [u8],
    /// MQTT 5 properties, without their length.
    pub(crate) properties: &'a [u8],
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
}

pub(crate) struct Client<'a> {
    pub(crate) id: &'a [u8],
    pub(crate) user: &'a [u8],
    /// The Session Expiry Interval.
    pub(crate) expiry_seconds: u32,
    /// Seconds since 1970; `None` while the client is connected, and for a session without an end.
    pub(crate) ends_at: Option<u64>,
}

pub(crate) struct Subscription<'a> {
    pub(crate) client: &'a [u8],
    pub(crate) filter: &'a [u8],
    /// The Subscription Identifier, or 0.
    pub(crate) id: u32,
    pub(crate) qos: Qos,
    /// The Subscription Options of MQTT 5, without the QoS.
    pub(crate) options: u8,
}

/// A message on its way to or from a client.
pub(crate) struct Delivery<'a> {
    pub(crate) client: &'a [u8],
    pub(crate) message: MessageKey,
    pub(crate) packet_id: u16,
    pub(crate) stage: Stage,
    pub(crate) qos: Qos,
    pub(crate) retain: bool,
    pub(crate) subscription_id: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The message waits to be sent.
    Queued,
    /// The message may have been sent, and is not acknowledged.
    Sent,
    /// The client has answered with PUBREC.
    Released,
    /// The client has sent the message at QoS 2. mosquitto publishes it only when the PUBREL comes.
    Incoming,
    /// The client's PUBREL has come, and the message is published.
    Completed,
}

impl<'a> Database<'a> {
    /// Reads a whole file. An empty one is an empty database, as it is to mosquitto.
    ///
    /// # Errors
    /// The file is of another kind or format, or is damaged.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DatabaseError> {
        let mut database = Self::default();
        if bytes.is_empty() {
            return Ok(database);
        }
        let mut rest = Fields(bytes.strip_prefix(MAGIC).ok_or(DatabaseError::Foreign)?);
        // The checksum before the format is always 0.
        match rest.skip(4).and_then(|()| rest.u32()).ok_or(DatabaseError::Damaged(MAGIC.len()))? {
            FORMAT => {}
            other => return Err(DatabaseError::Format(other)),
        }
        while !rest.0.is_empty() {
            let offset = bytes.len() - rest.0.len();
            database.take_chunk(&mut rest).ok_or(DatabaseError::Damaged(offset))?;
        }
        Ok(database)
    }

    fn take_chunk(&mut self, rest: &mut Fields<'a>) -> Option<()> {
        let (kind, len) = (rest.u32()?, rest.u32()?);
        let mut chunk = Fields(rest.bytes(len)?);
        match kind {
            CONFIG => self.is_final = chunk.skip(8).and_then(|()| chunk.u8())? != 0,
            MESSAGE => _ = self.messages.insert(chunk.array()?, Message::parse(chunk)?),
            DELIVERY => self.deliveries.push(Delivery::parse(chunk)?),
            RETAINED => self.retained.push(chunk.array()?),
            SUBSCRIPTION => self.subscriptions.push(Subscription::parse(chunk)?),
            CLIENT => self.clients.push(Client::parse(chunk)?),
            // mosquitto skips unknown chunks too.
            _ => {}
        }
        Some(())
    }
}

impl<'a> Message<'a> {
    fn parse(mut chunk: Fields<'a>) -> Option<Self> {
        let (expires_at, payload_len) = (chunk.time()?, chunk.u32()?);
        let [_packet_id, publisher_len, user_len, topic_len, _port] =
            [chunk.u16()?, chunk.u16()?, chunk.u16()?, chunk.u16()?, chunk.u16()?];
        let (qos, retain) = (Qos::from_u8(chunk.u8()?)?, chunk.u8()? != 0);
        let (publisher, _user) = (chunk.bytes(publisher_len)?, chunk.bytes(user_len)?);
        let (topic, payload) = (chunk.bytes(topic_len)?, chunk.bytes(payload_len)?);
        Some(Self { expires_at, publisher, topic, payload, properties: chunk.properties()?, qos, retain })
    }
}

impl<'a> Client<'a> {
    fn parse(mut chunk: Fields<'a>) -> Option<Self> {
        let (ends_at, expiry_seconds) = (chunk.time()?, chunk.u32()?);
        let [_last_packet_id, id_len, _port, user_len] =
            [chunk.u16()?, chunk.u16()?, chunk.u16()?, chunk.u16()?];
        let (user, id) = (chunk.last(user_len)?, chunk.last(id_len)?);
        Some(Self { id, user, expiry_seconds, ends_at })
    }
}

impl<'a> Subscription<'a> {
    fn parse(mut chunk: Fields<'a>) -> Option<Self> {
        let (id, client_len, filter_len) = (chunk.u32()?, chunk.u16()?, chunk.u16()?);
        let (qos, options) = (Qos::from_u8(chunk.u8()?)?, chunk.u8()?);
        let (filter, client) = (chunk.last(filter_len)?, chunk.last(client_len)?);
        Some(Self { client, filter, id, qos, options })
    }
}

impl<'a> Delivery<'a> {
    fn parse(mut chunk: Fields<'a>) -> Option<Self> {
        let (message, packet_id, client_len) = (chunk.array()?, chunk.u16()?, chunk.u16()?);
        let [qos, state, flags, is_outgoing] = chunk.array()?;
        let stage = match (is_outgoing != 0, state) {
            (true, 2..=5) => Stage::Sent,
            (true, 6 | 9) => Stage::Released,
            (true, _) => Stage::Queued,
            (false, 8) => Stage::Completed,
            (false, _) => Stage::Incoming,
        };
        let client = chunk.bytes(client_len)?;
        // The only property is the Subscription Identifier.
        let subscription_id = match chunk.properties()? {
            [0x0B, id @ ..] => Some(Fields(id).variable()?).filter(|id| *id != 0),
            _ => None,
        };
        let (qos, retain) = (Qos::from_u8(qos)?, flags >> 4 != 0);
        Some(Self { client, message, packet_id, stage, qos, retain, subscription_id })
    }
}

/// The unread bytes of a file or chunk. Every method returns `None` if there are too few.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, len: impl Into<u32>) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(len.into()).ok()?)
    }

    /// Takes bytes from the end, which avoids knowing the padding before them.
    fn last(&mut self, len: u16) -> Option<&'a [u8]> {
        self.0.split_off(self.0.len().checked_sub(len.into())?..)
    }

    fn skip(&mut self, len: u32) -> Option<()> {
        self.bytes(len).map(drop)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// A time in either byte order; the inner `None` stands for 0.
    fn time(&mut self) -> Option<Option<u64>> {
        let bytes = self.array()?;
        let seconds = u64::from_le_bytes(bytes).min(u64::from_be_bytes(bytes)).min(TIME_MAX);
        Some((seconds != 0).then_some(seconds))
    }

    /// A Variable Byte Integer of MQTT.
    fn variable(&mut self) -> Option<u32> {
        let mut number = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            number |= u32::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// The properties at the end of a chunk, which has not even their length if there are none.
    fn properties(&mut self) -> Option<&'a [u8]> {
        let len = if self.0.is_empty() { 0 } else { self.variable()? };
        self.bytes(len)
    }
}
