//! Carries the published Wills of a client's earlier connections in the replica of its present one.
//!
//! A holder has one replica for each client. If the client reconnects while some peer lacks its last Will, that Will would be
//! lost with the owner. So it goes in front of the new one until the peers have it, and whoever publishes the replica publishes
//! both, in order. If the new connection has no Will, or ends without one, the replica has only the earlier ones. Its epoch then
//! dates them, so that a retained Will does not replace what the new connection has retained.

use super::WILL_BYTES_MAX;
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Begins such a replica. An encoded Will begins with the length of a record, which is never that large.
const MARK: [u8; 5] = [0xff; 5];

/// The time and the node of a connection's epoch, and its encoded Will.
type Entry<'a> = (u64, u128, &'a [u8]);

/// Puts earlier Wills, oldest first, in front of an encoded one. Leaves them out if all together are too long for a frame.
pub(super) fn prepend<'a>(earlier: impl Iterator<Item = (Stamp, &'a [u8])>, will: Vec<u8>) -> Vec<u8> {
    let entries: Vec<Entry<'_>> =
        earlier.map(|(epoch, bytes)| (epoch.time, epoch.node.as_u128(), bytes)).collect();
    if entries.is_empty() {
        return will;
    }
    match postcard::to_extend(&entries, MARK.to_vec()) {
        Ok(bytes) if bytes.len() + will.len() <= WILL_BYTES_MAX => [bytes, will].concat(),
        _ => will,
    }
}

/// Separates a replica into its earlier Wills and its own.
fn split(replica: &[u8]) -> (Vec<(Stamp, &[u8])>, &[u8]) {
    let parsed =
        replica.strip_prefix(&MARK).and_then(|rest| postcard::take_from_bytes::<Vec<Entry<'_>>>(rest).ok());
    let Some((entries, will)) = parsed else { return (Vec::new(), replica) };
    let earlier =
        entries.into_iter().map(|(time, node, bytes)| (Stamp { time, node: NodeId::new(node) }, bytes));
    (earlier.collect(), will)
}

/// The Wills of a replica, oldest first, each with the epoch of its connection. `epoch` is that of the replica.
pub(super) fn wills_of(replica: &[u8], epoch: Stamp) -> Vec<(Stamp, &[u8])> {
    let (mut wills, own) = split(replica);
    if !own.is_empty() {
        wills.push((epoch, own));
    }
    wills
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: Stamp = Stamp { time: 300, node: NodeId::new(7) };

    #[test]
    fn replica_has_the_documented_bytes_and_splits_again() {
        let replica = prepend([(EPOCH, &b"old"[..])].into_iter(), b"new".to_vec());
        assert_eq!(replica, *b"\xff\xff\xff\xff\xff\x01\xac\x02\x07\x03oldnew");
        assert_eq!(split(&replica), (vec![(EPOCH, &b"old"[..])], &b"new"[..]));
    }

    #[test]
    fn replica_without_earlier_wills_or_without_room_for_them_is_unchanged() {
        assert_eq!(prepend([].into_iter(), b"new".to_vec()), b"new");
        assert_eq!(split(b"new"), (Vec::new(), &b"new"[..]));
        let long = vec![0; WILL_BYTES_MAX];
        assert_eq!(prepend([(EPOCH, &b"old"[..])].into_iter(), long.clone()), long);
    }
}
