//! The last moments of a connection that this node has closed.

use std::io;
use std::time::Duration;

use flockmq_broker::{Attached, Broker, Duty};
use flockmq_runtime::net::clock;

use super::{End, SCRATCH};
use crate::connection::{Connection, Input, Wants};

/// Limits on closing: the time allowed for writing the final packets and again for the client to read them,
/// and the bytes the client may still send.
const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES_MAX: usize = 1 << 20;
/// Longest wait, after a client's DISCONNECT, for replies that are held for a commit. It outlasts the replacement of a
/// silent standby.
const HELD_REPLIES_WAIT_MAX: Duration = Duration::from_secs(10);

/// Waits until the final packets have been written to the client's socket. On timeout the rest is not written.
pub(super) async fn part(broker: &Broker, connection: &Connection, attached: Option<&Attached>, end: End) {
    let Some(it) = attached else { return };
    let began = clock::now();
    while let Duty::Part { room } = it.client.duty(it.generation) {
        let limit = if end == End::Goodbye && !room { HELD_REPLIES_WAIT_MAX } else { LINGER };
        let next = connection.next(Wants { bytes: false, room, turn: false });
        let Ok(input) = tokio::time::timeout_at((began + limit).into(), next).await else { return };
        if input == Input::Writable {
            broker.on_writable(clock::now(), &it.client, it.generation);
        }
        it.client.settle(it.generation);
    }
}

/// Reads and discards until the peer closes, so that unread input does not reset the connection before the
/// peer has read our last packets.
pub(super) async fn linger(connection: &Connection) {
    let drained = async {
        let mut bytes = 0;
        while bytes < LINGER_BYTES_MAX {
            match SCRATCH.with_borrow_mut(|scratch| connection.try_read(scratch)) {
                Ok(0) => return,
                Ok(read) => bytes += read,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    _ = connection.next(Wants::BYTES).await;
                }
                Err(_) => return,
            }
        }
    };
    // On timeout the connection is dropped anyway.
    _ = tokio::time::timeout(LINGER, drained).await;
}
