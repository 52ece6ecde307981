//! Probes for other processes with this node's id, and requests a restart when needed.

use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use flockmq_runtime::{info, warn};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::MembershipDriver;
use crate::context::Context;
use crate::link::probe::probe_twin;
use crate::membership::peers::{Disagreement, PeerState};
use crate::membership::twins::{Standing, Twin, Twins};
use crate::seed_list::SeedList;

/// Interval between checks.
const PAUSE: Duration = Duration::from_millis(500);
/// Timeout for a probe.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Most addresses of seeds that one check probes, one after the other.
const SEEDS_MAX: usize = 64;

/// Watches for another process with this node's identity.
pub(crate) struct TwinWatch {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    seeds: Arc<SeedList>,
    /// The address of another process that runs with this node's id.
    twin: Mutex<Option<String>>,
}

impl TwinWatch {
    pub(crate) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        seeds: &Arc<SeedList>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            seeds: Arc::clone(seeds),
            twin: Mutex::default(),
        })
    }

    /// Runs until the cluster stops or the node has to start anew. Only a node with a data directory can have a twin.
    pub(crate) async fn run(&self) {
        if !self.context.settings.keeps_sessions {
            return;
        }
        let mut twins = Twins::new(self.context.identity.incarnation, self.context.settings.data_of);
        let look = async {
            loop {
                sleep(PAUSE).await;
                for namesake in self.membership.gossip.namesakes().await {
                    twins.on_namesake(namesake.incarnation, &namesake.address, namesake.heartbeat);
                }
                let mut addresses = twins.take_addresses(now());
                if !self.membership.has_been_ready() {
                    // Probe the seeds too: without a third node, gossip does not tell two twins of each
                    // other.
                    addresses.extend(self.seeds.addresses().iter().take(SEEDS_MAX).map(ToString::to_string));
                }
                for address in addresses {
                    twins.on_answer(&address, self.ask(&address).await);
                }
                self.set_twin(twins.twin());
                if let Some(renewal) = twins.renewal(self.standing()) {
                    return renewal;
                }
            }
        };
        tokio::select! {
            renewal = look => self.membership.start_anew(renewal),
            () = self.context.stop.cancelled() => {}
        }
    }

    /// Operator advice about another process with this node's id; empty if there is none.
    pub(crate) fn twin_advice(&self) -> String {
        let twin = self.twin.lock();
        twin.as_ref().map_or_else(String::new, |address| {
            format!("another process is running with this node's identity at {address}: one of the two will take a \
                 new identity")
        })
    }

    async fn ask(&self, address: &str) -> Option<Twin> {
        let hello = timeout(ANSWER_MAX, probe_twin(&self.context.endpoint, address)).await.ok()??;
        Some(Twin { incarnation: hello.incarnation, address: address.to_owned(), data_of: hello.data_of })
    }

    /// This process's status in the cluster.
    fn standing(&self) -> Standing {
        self.membership.with_peers(|peers| Standing {
            is_serving: self.membership.has_been_ready() || self.context.is_join_over(),
            is_accepted: 0 < peers.count(PeerState::Live),
            is_refused: 0 < peers.disagreeing(Disagreement::NoLink),
        })
    }

    /// Records the current twin, if any, and logs changes.
    fn set_twin(&self, twin: Option<&Twin>) {
        let address = twin.map(|twin| twin.address.clone());
        let before = std::mem::replace(&mut *self.twin.lock(), address.clone());
        match address {
            Some(address) if before.as_ref() != Some(&address) => {
                warn!(
                    other = address,
                    "another process is running with this node's identity: does it use a copy of the data directory?"
                );
            }
            None if before.is_some() => info!("no other process has this node's identity any longer"),
            Some(_) | None => {}
        }
    }
}
