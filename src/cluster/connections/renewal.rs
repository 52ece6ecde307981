//! Keeps open connections under the credentials in force.
//!
//! A connection has keys of its own, so a change of credentials does not disturb it. But its other end must not
//! stay on the strength of a retired credential. The dialer therefore opens a short second connection with the new
//! credentials and names the first one by its handshake hash. A connection that is not renewed in this way ends
//! soon after its credential is retired.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::{debug, warn};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::link::LinkError;
use crate::link::endpoint::{Connection, DialError, Proof, Validity};
use crate::link::handshake::{ConnectionKind, Opened, Transcript};
use crate::link::stream::{Reader, Writer};
use crate::node_id::NodeId;
use crate::settings::DEFAULT_HANDSHAKE_MAX;

/// Time that a connection outlasts its credential, so that a renewal under way can finish.
const GRACE: Duration = Duration::from_secs(5);
/// Bounds of the pause after a failed renewal.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const _: () = assert!(DEFAULT_HANDSHAKE_MAX.as_millis() + PAUSE_MAX.as_millis() <= GRACE.as_millis());

/// The proofs of the connections that this node has accepted, one entry for each that is open.
#[derive(Default)]
pub(super) struct AcceptedProofs(Mutex<BTreeMap<Transcript, Arc<Mutex<Proof>>>>);

/// An open connection's right to stay open.
pub(super) struct Lease {
    peer: NodeId,
    transcript: Transcript,
    proof: Arc<Mutex<Proof>>,
}

impl Lease {
    pub(super) fn new(opened: &Opened, proof: Proof) -> Self {
        Self { peer: opened.peer.node, transcript: opened.transcript, proof: Arc::new(Mutex::new(proof)) }
    }

    /// Renews a connection that this node dialed whenever that is due. Returns when the connection must end.
    pub(super) async fn hold_dialed(&self, context: &Context, address: &str) -> LinkError {
        tokio::select! {
            biased;
            error = self.expire(context) => error,
            never = self.keep_renewing(context, address) => match never {},
        }
    }

    /// Lets the dialer renew a connection that this node accepted. Returns when the connection must end.
    pub(super) async fn hold_accepted(&self, context: &Context, proofs: &AcceptedProofs) -> LinkError {
        proofs.0.lock().insert(self.transcript, Arc::clone(&self.proof));
        let _listed = Listed { proofs, transcript: &self.transcript };
        self.expire(context).await
    }

    fn validity(&self, context: &Context) -> Validity {
        let proof = self.proof.lock().clone();
        context.endpoint.validity(&proof)
    }

    async fn expire(&self, context: &Context) -> LinkError {
        let mut changes = context.endpoint.changes();
        loop {
            while self.validity(context) != Validity::Retired {
                changes.next().await;
            }
            sleep(GRACE).await;
            if self.validity(context) == Validity::Retired {
                if context.may_warn() {
                    warn!(peer = context.name_of(self.peer), error = %LinkError::Retired, "cluster connection closed");
                }
                return LinkError::Retired;
            }
        }
    }

    async fn keep_renewing(&self, context: &Context, address: &str) -> Infallible {
        let mut changes = context.endpoint.changes();
        loop {
            while self.validity(context) == Validity::Current {
                changes.next().await;
            }
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX, rand::random());
            while self.validity(context) != Validity::Current {
                let limit = context.settings.handshake_max();
                let renewed = timeout(limit, self.renew(context, address)).await;
                match renewed.unwrap_or(Err(DialError::Timeout(limit))) {
                    Ok(Some(proof)) => {
                        debug!(peer = context.name_of(self.peer), "cluster connection renewed");
                        *self.proof.lock() = proof;
                    }
                    Ok(None) => {
                        debug!(
                            peer = context.name_of(self.peer),
                            "the peer does not know the connection to renew"
                        )
                    }
                    Err(error) => {
                        debug!(peer = context.name_of(self.peer), %error, "cluster connection not renewed")
                    }
                }
                sleep(backoff.next_pause()).await;
            }
        }
    }

    /// Returns the peer's new proof, if it confirms that it is the other end of the connection.
    async fn renew(&self, context: &Context, address: &str) -> Result<Option<Proof>, DialError> {
        let opening = || self.transcript.to_vec();
        let Connection { opened, socket, proof } =
            context.endpoint.dial(address, ConnectionKind::Renewal, Some(self.peer), opening).await?;
        let mut reader = Reader::new(socket, opened.opener);
        while reader.bytes().is_empty() && reader.fill().await.is_ok() {}
        Ok((reader.bytes() == CONFIRMED).then_some(proof))
    }
}

/// The acceptor's answer to a renewal. An acceptor that does not know the connection closes instead.
const CONFIRMED: &[u8] = &[1];

impl AcceptedProofs {
    /// Answers a renewal: the connection that it names gets the proof of the renewal's own handshake.
    pub(super) async fn renew(&self, context: &Context, Connection { opened, socket, proof }: Connection) {
        let named = Transcript::try_from(opened.opening.as_slice()).ok();
        let Some(held) = named.and_then(|named| self.0.lock().get(&named).cloned()) else { return };
        *held.lock() = proof;
        // The dialer repeats a renewal whose answer is lost.
        _ = timeout(context.settings.handshake_max(), Writer::new(socket, opened.sealer).send(CONFIRMED))
            .await;
    }
}

/// Guard that removes the proof of a connection when the connection ends.
struct Listed<'a> {
    proofs: &'a AcceptedProofs,
    transcript: &'a Transcript,
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.proofs.0.lock().remove(self.transcript);
    }
}
