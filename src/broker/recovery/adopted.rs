//! Handles a data directory whose sessions another node has adopted, so that nothing comes twice and nothing that has
//! ended returns.

use std::sync::Arc;

use flockmq_cluster::{NodeId, Stamp, Verdict};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::QueueStore;
use flockmq_runtime::info;
use flockmq_storage::{Coverage, Recovered, Store, Write};

use super::Recovery;

impl Recovery {
    /// Asks the cluster whether the sessions in `recovered` are still this node's, and drops them if not. Starts the
    /// log for standbys. Call before [`Recovery::recover`], and before the cluster starts.
    pub async fn settle_ownership(&self, recovered: &mut Recovered) {
        let Some(store) = &self.context.store else { return };
        let (mut verdict, mut is_adopted) = (None, false);
        let mut delayed_through = None;
        if let Some(cluster) = &self.context.cluster {
            cluster.standby().recover(&recovered.adoptions);
            cluster.start_gossip();
            if recovered.coverage.is_none() {
                cluster.await_standbys().await;
            }
            let knows_sessions = !recovered.sessions.is_empty() || !recovered.wanted.is_empty();
            if let Some(Coverage { life, .. }) =
                recovered.coverage.filter(|_| knows_sessions && 1 < cluster.copies())
            {
                cluster.standby().expect_last_peers(life);
            }
            if let Some(Coverage { life, from: Some(seq) }) = recovered.coverage {
                let covered_from = LogPosition { incarnation: life, seq };
                verdict = cluster.standby().await_verdict(covered_from).await;
                is_adopted = cluster.standby().knows_own_adoption(covered_from);
            }
            if let Some(Coverage { life, from }) = recovered.coverage {
                // A further adoption could only bring back messages that have been delivered, or overtake older ones.
                let has_everything = verdict.is_some() || store.is_synced();
                cluster.standby().settle(if has_everything { life } else { 0 }).await;
                if from.is_none() && !recovered.delayed.is_empty() {
                    cluster.standby().learn_adoptions(life).await;
                }
                delayed_through = cluster.standby().adopted_delayed(life);
            }
            cluster.standby().await_last_peers().await;
            let queue_store = self.context.disk().map(|disk| Arc::clone(disk) as Arc<dyn QueueStore>);
            cluster.standby().restore_replicas(queue_store).await;
        }
        let _transaction = self.context.transaction();
        match self.context.cluster.as_ref().filter(|cluster| 1 < cluster.copies()) {
            Some(cluster) => {
                store.replicate(cluster.identity().incarnation);
                if cluster.stores_replicas() {
                    store.log_wills();
                }
                if cluster.syncs_replicas() {
                    store.record_confirmations();
                }
            }
            // From now on the disk has things that no replica has, and no record of the last incarnation applies to it.
            None => recovered
                .coverage
                .iter()
                .for_each(|it| _ = store.push(Write::Coverage(Coverage { life: it.life + 1, from: None }))),
        }
        if let Some(verdict) = verdict {
            self.drop_adopted(store, recovered, verdict);
        } else if is_adopted {
            // The adopter is not running yet. Sessions merge when it does, but delayed messages would come twice.
            drop_delayed(store, recovered, u64::MAX);
        } else if let Some(through) = delayed_through {
            drop_delayed(store, recovered, through);
        }
    }

    fn drop_adopted(&self, store: &Store, recovered: &mut Recovered, verdict: Verdict) {
        let Verdict { spooled_through, peers } = verdict;
        let (sessions, delayed) = (recovered.sessions.len(), recovered.delayed.len());
        for session in recovered.sessions.drain(..) {
            store.push(Write::Ended { session: session.number });
            // Below the adopter's epoch, so that its session fetches the late messages.
            let epoch = Stamp::from(session.epoch);
            let epoch = Stamp { node: NodeId::new(0), ..epoch };
            self.late_messages.note_moved(&session.client, epoch, session.snapshot, &peers);
        }
        drop_delayed(store, recovered, u64::MAX);
        // The adopted copy may lack the unconfirmed messages, so they are taken again and follow their sessions. That does not
        // apply to those that a failover of their sender has passed on. The sender may still have them on its disk, and
        // repeats them when it returns, however late that is.
        let cluster = self.context.cluster.as_ref().filter(|_| !seeded_bugs::has(Bug::WatermarksCleared));
        recovered.taken.retain_mut(|(from, taken)| {
            let passed_on =
                cluster.and_then(|cluster| cluster.standby().passed_on_through(NodeId::new(*from)));
            passed_on.inspect(|through| *taken = (*taken).min(*through)).is_some()
        });
        for spooled in recovered.spooled.extract_if(.., |spooled| spooled_through < spooled.place) {
            store.push(Write::Unspooled { peer: spooled.peer, place: spooled.place });
        }
        for (peer, place, _) in recovered.overflow.extract_if(.., |(_, place, _)| spooled_through < *place) {
            store.push(Write::Unspooled { peer, place });
        }
        info!(
            sessions,
            delayed,
            "the sessions in the data directory have failed over to another node: discarding them here"
        );
    }
}

/// Drops the delayed messages up to this serial number.
fn drop_delayed(store: &Store, recovered: &mut Recovered, through: u64) {
    for (serial, ..) in recovered.delayed.extract_if(.., |(serial, ..)| *serial <= through) {
        store.push(Write::Undelayed { serial });
    }
}
