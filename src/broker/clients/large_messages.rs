//! Finds the clients that hold the most memory in large messages, which they may share.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_mqtt::message::Message;

/// The large messages of one client: their sizes, by their addresses.
#[derive(Clone, Default)]
pub(super) struct LargeMessages(BTreeMap<usize, usize>);

impl LargeMessages {
    pub(super) fn of<'a>(messages: impl Iterator<Item = &'a Arc<Message>>) -> Self {
        Self(messages.map(|message| (Arc::as_ptr(message).addr(), message.payload().len())).collect())
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.values().sum()
    }
}

/// Returns the index and the bytes of each client, the largest first. A message is divided among the clients that hold it, so
/// the sum is the memory that they really take, and the readers of a common download come last.
pub(super) fn rank(clients: &[LargeMessages]) -> Vec<(usize, usize)> {
    let mut holder_counts: BTreeMap<usize, usize> = BTreeMap::new();
    for address in clients.iter().flat_map(|messages| messages.0.keys()) {
        *holder_counts.entry(*address).or_default() += 1;
    }
    let share_of = |messages: &LargeMessages| -> usize {
        messages.0.iter().map(|(address, bytes)| bytes / holder_counts[address]).sum()
    };
    let mut ranking: Vec<(usize, usize)> = clients.iter().map(share_of).enumerate().collect();
    // The holders of one message stay together, because its memory is free only when all of them have let go.
    ranking.sort_by_key(|(index, bytes)| (usize::MAX - bytes, clients[*index].0.keys().next()));
    ranking
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_message_counts_once_and_its_holders_come_last() {
        let holding = |address, bytes| LargeMessages(BTreeMap::from([(address, bytes)]));
        let mut clients = vec![holding(1, 16_000); 8];
        clients.extend([holding(2, 3_000), holding(3, 4_000)]);
        let ranking = rank(&clients);
        assert_eq!(ranking[..3], [(9, 4_000), (8, 3_000), (0, 2_000)]);
        assert_eq!(ranking.iter().map(|(_, bytes)| bytes).sum::<usize>(), 23_000);
    }
}
