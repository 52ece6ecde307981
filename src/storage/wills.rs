//! Will records stored outside sessions: Wills of clients whose sessions end with their connections, and the
//! outcomes of Wills that other nodes might otherwise publish when they return.

use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::session_log::Stamp;
use serde::{Deserialize, Serialize};

use super::batch::Batch;
use super::moment::Moment;
use super::record::{Malformed, decode, encode, fitting, number_of, numbered, split_node_key};

/// The first byte of a key.
pub(super) const LAST_WILL: u8 = b'l';
pub(super) const SPENT_WILL: u8 = b'o';

/// One change to the Will records.
#[derive(Debug)]
pub enum WillWrite {
    /// A client whose session ends with its connection has a Will.
    Armed(LastWill),
    /// The Will was published, or its client disconnected normally.
    Over {
        /// As in [`LastWill`].
        number: u64,
    },
    /// The Will of another node's client needs no publication any more.
    Spent(SpentWill),
    /// The owning node has been told that the Will is spent.
    Told {
        /// As in [`SpentWill`].
        owner: u128,
        /// As in [`SpentWill`].
        client: ClientId,
    },
}

/// The Will of a client whose session ends with its connection.
#[derive(Debug)]
pub struct LastWill {
    /// A number from the same sequence as session numbers; never reused.
    pub number: u64,
    /// The client.
    pub client: ClientId,
    /// When and where the client connected.
    pub epoch: Stamp,
    /// A snapshot that contains only the Will.
    pub snapshot: Box<Snapshot>,
}

/// A Will of another node's client that was published, or whose client was seen elsewhere.
#[derive(Debug)]
pub struct SpentWill {
    /// The Node Id of the node where the client was.
    pub owner: u128,
    /// The client.
    pub client: ClientId,
    /// When and where the client connected.
    pub epoch: Stamp,
}

#[derive(Serialize, Deserialize)]
struct LastWillRecord<'a> {
    client: &'a str,
    /// Time and node.
    epoch: (u64, u128),
    /// The Will, in the encoding used between nodes.
    will: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct SpentWillRecord<'a> {
    /// Repeated in the value, because the longest Client Identifiers do not fit in a key.
    client: &'a str,
    /// Time and node.
    epoch: (u64, u128),
}

impl WillWrite {
    pub(super) fn add_to(&self, batch: &mut Batch, moment: Moment) {
        match self {
            Self::Armed(LastWill { number, client, epoch, snapshot }) => {
                let mut snapshot = (**snapshot).clone();
                let will = snapshot.give_piece(moment.now, usize::MAX).unwrap_or_default();
                let record = LastWillRecord { client: client.as_str(), epoch: (*epoch).into(), will: &will };
                batch.put_new(numbered(LAST_WILL, *number), encode(&record));
            }
            Self::Over { number } => batch.remove(numbered(LAST_WILL, *number)),
            Self::Spent(SpentWill { owner, client, epoch }) => {
                let record = SpentWillRecord { client: client.as_str(), epoch: (*epoch).into() };
                batch.put(spent_key(*owner, client), encode(&record));
            }
            Self::Told { owner, client } => batch.remove(spent_key(*owner, client)),
        }
    }
}

/// Reads an entry of the kind [`LAST_WILL`].
pub(super) fn read_last_will(key: &[u8], value: &[u8], moment: Moment) -> Result<LastWill, Malformed> {
    let LastWillRecord { client, epoch, will } = decode(value, "Will")?;
    let mut snapshot = Box::<Snapshot>::default();
    snapshot.take_piece(moment.now, will).map_err(|_| Malformed("Will"))?;
    Ok(LastWill { number: number_of(key)?, client: client_id(client)?, epoch: epoch.into(), snapshot })
}

/// Reads an entry of the kind [`SPENT_WILL`].
pub(super) fn read_spent_will(key: &[u8], value: &[u8]) -> Result<SpentWill, Malformed> {
    let SpentWillRecord { client, epoch } = decode(value, "note on a Will")?;
    let (owner, _) = split_node_key(key)?;
    Ok(SpentWill { owner, client: client_id(client)?, epoch: epoch.into() })
}

fn client_id(text: &str) -> Result<ClientId, Malformed> {
    ClientId::parse(text, usize::MAX).map_err(|_| Malformed("Client Identifier"))
}

fn spent_key(owner: u128, client: &ClientId) -> Vec<u8> {
    fitting([&[SPENT_WILL], &owner.to_be_bytes()[..], client.as_str().as_bytes()].concat())
}
