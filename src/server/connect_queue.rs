//! Orders CONNECTs with the same Client Identifier that are waiting at the same time: for a password check,
//! for the last packets of an older connection, or for a session on another node. They are served in arrival
//! order, so that a client's messages on one connection are published before those on its next.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_mqtt::session::ClientId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The waiting connections of all clients.
#[derive(Default)]
pub(super) struct ConnectQueue(Mutex<Places>);

#[derive(Default)]
struct Places {
    next_number: u64,
    /// Wake-up senders by client and arrival number; `None` for the head of each client's queue.
    taken: BTreeMap<(ClientId, u64), Option<oneshot::Sender<()>>>,
}

/// A connection's place in its client's queue. Dropping it lets the next one go on.
pub(super) struct Place {
    queue: Arc<ConnectQueue>,
    client: ClientId,
    number: u64,
    /// Resolves when this place is the first one.
    turn: Option<oneshot::Receiver<()>>,
}

impl ConnectQueue {
    /// Whether any connection of this client is waiting.
    pub(super) fn has(&self, client: &ClientId) -> bool {
        self.0.lock().first(client).is_some()
    }

    /// Joins the end of the client's queue.
    pub(super) fn join(self: &Arc<Self>, client: &ClientId) -> Place {
        let mut places = self.0.lock();
        let number = places.next_number;
        places.next_number += 1;
        let (wake, turn) = match places.first(client) {
            Some(_) => Some(oneshot::channel()).unzip(),
            None => (None, None),
        };
        places.taken.insert((client.clone(), number), wake);
        Place { queue: Arc::clone(self), client: client.clone(), number, turn }
    }
}

impl Places {
    fn first(&mut self, client: &ClientId) -> Option<&mut Option<oneshot::Sender<()>>> {
        let (key, wake) = self.taken.range_mut((client.clone(), 0)..).next()?;
        (key.0 == *client).then_some(wake)
    }
}

impl Place {
    /// Takes the receiver that resolves when all earlier connections have left the queue. `None` if this one
    /// joined at the head, and on every later call.
    pub(super) fn take_turn(&mut self) -> Option<oneshot::Receiver<()>> {
        self.turn.take()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut places = self.queue.0.lock();
        places.taken.remove(&(self.client.clone(), self.number));
        // Dropping the sender wakes the new head of the queue. Repeating this is harmless.
        let _: Option<oneshot::Sender<()>> = places.first(&self.client).and_then(Option::take);
    }
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn connects_of_one_client_proceed_in_arrival_order() {
        let client = |name| ClientId::parse(name, 10).unwrap();
        let queue = Arc::new(ConnectQueue::default());
        assert!(!queue.has(&client("b")));
        let mut places: Vec<Place> = (0..4).map(|_| queue.join(&client("b"))).collect();
        for other in ["a", "c"] {
            assert!(!queue.has(&client(other)));
            assert!(queue.join(&client(other)).take_turn().is_none());
        }
        let mut turns: Vec<_> = places.iter_mut().map(Place::take_turn).collect();
        assert!(turns[0].is_none());
        let mut may_go_on = || -> Vec<bool> {
            let turns = turns.iter_mut().flatten();
            turns.map(|turn| turn.try_recv() != Err(TryRecvError::Empty)).collect()
        };
        // A connection that leaves the middle of the queue does not let later ones overtake the head.
        drop(places.remove(1));
        assert_eq!(may_go_on(), [true, false, false], "the first is the one that has gone");
        drop(places.remove(0));
        assert_eq!(may_go_on(), [true, true, false]);
        assert!(queue.has(&client("b")));
        places.clear();
        assert!(queue.0.lock().taken.is_empty());
    }
}
