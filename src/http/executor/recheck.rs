//! Checks a request's credentials again at the moment of its change.
//!
//! Credentials can become stale in two ways. They are revoked while the request waits, perhaps for its own body. Or
//! an API key was revoked while this node was down, and the node has not heard of it yet.

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::{Cluster, Freshness};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::logins::{Caller, Denial, Logins};

/// Time that a request with an API key waits for a starting node; shorter than the timeout of the commands.
const START_TIME_MAX: Duration = Duration::from_secs(3);

tokio::task_local! {
    /// The login of the change that this task serves. A peer's query has none, because the peer has checked it.
    static LOGIN: Arc<Login>;
}

/// The credentials of a request, and the caller that they proved when its head arrived.
pub(crate) struct Login {
    pub(crate) caller: Caller,
    pub(crate) address: IpAddr,
    pub(crate) headers: HeaderMap,
    /// Cancelled once the accounts differ from those of the first check.
    pub(crate) renewal: CancellationToken,
    pub(crate) logins: Logins,
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl Login {
    /// Gives a starting node a moment to hear of revoked keys. A node that cannot catch up still answers, so that
    /// its operator can find out why.
    pub(crate) async fn admit_reading(&self) -> Result<(), Denial> {
        match &self.cluster {
            Some(cluster) if self.freshness() == Freshness::Starting => {
                _ = timeout(START_TIME_MAX, cluster.caught_up()).await;
                self.confirm().await
            }
            _ => Ok(()),
        }
    }

    /// Runs the handler of a change, if the credentials are still valid.
    pub(crate) async fn change<T>(self, handler: impl Future<Output = T>) -> Result<T, Denial> {
        if let (Some(cluster), Some(key)) = (&self.cluster, self.caller.key()) {
            timeout(START_TIME_MAX, cluster.access_started(key)).await.map_err(|_| Denial::Unconfirmed)?;
        }
        if self.freshness() != Freshness::Current {
            return Err(Denial::Unconfirmed);
        }
        self.confirm().await?;
        Ok(LOGIN.scope(Arc::new(self), handler).await)
    }

    async fn confirm(&self) -> Result<(), Denial> {
        // A key may expire without a renewal.
        let mut is_due = self.renewal.is_cancelled() || self.caller.key().is_some();
        while is_due {
            let renewal = self.logins.next_renewal();
            if self.logins.identify(self.address, &self.headers).await? != self.caller {
                return Err(Denial::Wrong);
            }
            is_due = renewal.is_cancelled();
        }
        Ok(())
    }

    fn freshness(&self) -> Freshness {
        let stored = self.cluster.as_ref().zip(self.caller.key());
        stored.map_or(Freshness::Current, |(cluster, key)| cluster.access_freshness(key))
    }
}

/// Refuses the current request if its credentials have ended. A handler calls this between a wait and its change.
pub(crate) async fn recheck_credentials() -> Result<(), ApiError> {
    let Ok(login) = LOGIN.try_with(Arc::clone) else { return Ok(()) };
    let ended = |_| {
        ApiError::new(
            ErrorCode::Forbidden,
            "the credentials expired or were revoked while the request \
         was waiting",
        )
    };
    login.confirm().await.map_err(ended)
}
