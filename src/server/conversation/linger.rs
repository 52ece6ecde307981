//! The last moments of a connection that this node has closed.

use std::io;
use std::time::Duration;

use super::SCRATCH;
use crate::connection::{Connection, Wants};

/// Limits on closing: the time allowed for writing the final packets and again for the client to read them,
/// and the bytes the client may still send.
pub(super) const LINGER: Duration = Duration::from_millis(500);
const LINGER_BYTES_MAX: usize = 1 << 20;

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
