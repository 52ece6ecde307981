//! Offers adopted sessions that no client has used to the nodes with fewer sessions.

use std::collections::BTreeMap;

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::info;

use super::questions::Questions;
use super::waits;
use crate::context::Context;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{Answer, Question};
use crate::takeover::driver::TakeoverDriver;

/// Most sessions that are offered at once.
const BATCH_MAX: usize = 256;
/// Pauses after which a batch that is still here no longer delays the next one.
const PAUSES_MAX: usize = 50;

/// Spreads the sessions of one adoption.
pub(super) struct Spreader<'a> {
    pub(super) context: &'a Context,
    pub(super) membership: &'a MembershipDriver,
    pub(super) takeover: &'a TakeoverDriver,
    pub(super) questions: &'a Questions,
}

impl Spreader<'_> {
    /// Offers these sessions until the nodes are even. A session whose epoch has changed is in use, and stays.
    pub(super) async fn spread(&self, mut sessions: Vec<(ClientId, Stamp)>) {
        let mut offered = 0;
        loop {
            let shares = shares(self.context.metrics.sessions.get(), self.counts().await);
            let mut batch = Vec::new();
            for (peer, count) in shares {
                let idle = std::iter::from_fn(|| sessions.pop()).filter(|session| self.is_idle(session));
                let offer: Vec<(ClientId, Stamp)> = idle.take(count).collect();
                batch.extend_from_slice(&offer);
                self.takeover.offer_sessions(peer, offer);
            }
            if batch.is_empty() {
                break;
            }
            offered += batch.len();
            for _ in 0..PAUSES_MAX {
                waits::timer(self.context, FailoverTimer::Spread).await;
                if !batch.iter().any(|(client, _)| self.has(client)) {
                    break;
                }
            }
        }
        if 0 < offered {
            info!(
                sessions = offered,
                "offline sessions from a failover were offered to nodes with fewer sessions"
            );
        }
    }

    /// The number of sessions at each peer that takes some.
    async fn counts(&self) -> BTreeMap<NodeId, i64> {
        let (peers, patience) = (self.membership.heirs(), self.context.settings.forward_timeout);
        let count = |(peer, answer)| match answer {
            Some(Answer::Sessions(count)) => Some((peer, i64::from(count))),
            _ => None,
        };
        self.questions.ask(&peers, &Question::Load, patience).await.into_iter().filter_map(count).collect()
    }

    fn is_idle(&self, (client, epoch): &(ClientId, Stamp)) -> bool {
        self.context.with_sessions(|sessions| sessions.epoch_of(client)).flatten() == Some(*epoch)
    }

    fn has(&self, client: &ClientId) -> bool {
        self.context.with_sessions(|sessions| sessions.has(client)).unwrap_or_default()
    }
}

/// Divides one batch among the peers: each session goes to the emptiest, while that one has at least two fewer.
fn shares(mut own: i64, mut counts: BTreeMap<NodeId, i64>) -> BTreeMap<NodeId, usize> {
    let mut shares = BTreeMap::new();
    for _ in 0..BATCH_MAX {
        let emptiest = counts.iter_mut().min_by_key(|(_, count)| **count);
        let Some((peer, count)) = emptiest.filter(|(_, count)| **count + 2 <= own) else { break };
        (own, *count) = (own - 1, *count + 1);
        *shares.entry(*peer).or_default() += 1;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_sessions_go_to_the_emptiest_nodes_until_all_are_even() {
        let table: [(i64, &[i64], &[usize]); 6] = [
            (20, &[10, 0], &[0, 10]),
            (30, &[0, 0], &[10, 10]),
            (11, &[10, 10], &[0, 0]),
            (5, &[9, 100], &[0, 0]),
            (5, &[], &[]),
            (100_000, &[0, 40_000], &[BATCH_MAX, 0]),
        ];
        for (own, counts, expected) in table {
            let peers = (1..).map(NodeId::new).take(counts.len());
            let shares = shares(own, peers.clone().zip(counts.iter().copied()).collect());
            let shares: Vec<usize> = peers.map(|peer| shares.get(&peer).copied().unwrap_or(0)).collect();
            assert_eq!(shares, expected, "{own} beside {counts:?}");
        }
    }
}
