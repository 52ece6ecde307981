//! A bounded pool of connections that replaces those that broke, went silent or were left within a request.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use deadpool::managed::{self, Manager, Metrics, QueueMode, RecycleResult};
use flockmq_runtime::net::clock;

use crate::source::SourceError;

/// Idle time after which a connection is tested first: a firewall or a failover may have cut it silently.
const TRUSTED_IDLE: Duration = Duration::from_millis(250);

/// The protocol of one kind of server.
#[async_trait]
pub(crate) trait Protocol: Send + Sync + 'static {
    /// Dropping a connection closes it.
    type Connection: Send;
    /// A request only reads, so it may be repeated.
    type Request: Sync + ?Sized;
    type Reply: Send;

    async fn connect(&self) -> Result<Self::Connection, SourceError>;

    /// Whether the server answers at all.
    async fn ping(&self, connection: &mut Self::Connection) -> bool;

    /// After an error the connection is closed.
    async fn exchange(
        &self,
        connection: &mut Self::Connection,
        request: &Self::Request,
    ) -> Result<Self::Reply, SourceError>;
}

pub(crate) struct Pool<P: Protocol> {
    slots: managed::Pool<Slots<P>>,
    ping_timeout: Duration,
}

/// Manages places for an idle connection, each with the time of its last answer. A request takes the connection out
/// and puts it back only after a whole answer, so a cancelled request cannot leave its answer to the next.
struct Slots<P>(P);

impl<P: Protocol> Manager for Slots<P> {
    type Type = Option<(P::Connection, Instant)>;
    type Error = Infallible;

    async fn create(&self) -> Result<Self::Type, Infallible> {
        Ok(None)
    }

    async fn recycle(&self, _: &mut Self::Type, _: &Metrics) -> RecycleResult<Infallible> {
        Ok(())
    }
}

impl<P: Protocol> Pool<P> {
    /// Opens nothing yet. The caller cancels a request after `timeout`.
    pub(crate) fn new(protocol: P, connections: usize, timeout: Duration) -> Self {
        let slots = managed::Pool::builder(Slots(protocol)).max_size(connections).queue_mode(QueueMode::Lifo);
        Self {
            slots: slots.build().expect("a pool without timeouts needs no runtime"),
            ping_timeout: timeout / 4,
        }
    }

    /// Sends the request on an idle connection, and on a new one if there is none or it has broken.
    pub(crate) async fn ask(&self, request: &P::Request) -> Result<P::Reply, SourceError> {
        let protocol = &self.slots.manager().0;
        let mut slot = self.slots.get().await.map_err(|error| SourceError::Unavailable(error.to_string()))?;
        let mut idle = self.if_alive(slot.take()).await;
        loop {
            let (mut connection, is_new) = match idle.take() {
                Some(connection) => (connection, false),
                None => (protocol.connect().await?, true),
            };
            match protocol.exchange(&mut connection, request).await {
                Ok(reply) => {
                    *slot = Some((connection, clock::now()));
                    return Ok(reply);
                }
                Err(SourceError::Unavailable(_)) if !is_new => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn if_alive(&self, idle: Option<(P::Connection, Instant)>) -> Option<P::Connection> {
        let (mut connection, since) = idle?;
        let is_alive = clock::now().duration_since(since) < TRUSTED_IDLE
            || tokio::time::timeout(self.ping_timeout, self.slots.manager().0.ping(&mut connection)).await
                == Ok(true);
        is_alive.then_some(connection)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    /// Numbers its connections, replies with that number unless asked to hang, and answers no ping.
    struct Numbered(AtomicUsize);

    #[async_trait]
    impl Protocol for Numbered {
        type Connection = usize;
        type Request = bool;
        type Reply = usize;

        async fn connect(&self) -> Result<usize, SourceError> {
            Ok(self.0.fetch_add(1, Ordering::Relaxed))
        }

        async fn ping(&self, _: &mut usize) -> bool {
            pending().await
        }

        async fn exchange(&self, connection: &mut usize, hangs: &bool) -> Result<usize, SourceError> {
            if *hangs { pending().await } else { Ok(*connection) }
        }
    }

    #[tokio::test]
    async fn a_connection_is_kept_until_it_is_silent_or_its_request_is_cancelled() {
        let pool = Pool::new(Numbered(AtomicUsize::new(0)), 1, Duration::from_millis(4));
        let set_last_answer =
            async |time| pool.slots.get().await.unwrap().iter_mut().for_each(|it| it.1 = time);
        assert!(pool.ask(&true).now_or_never().is_none());
        assert_eq!(pool.ask(&false).await.unwrap(), 1);
        set_last_answer(clock::now() + Duration::from_secs(3_600)).await;
        assert_eq!(pool.ask(&false).await.unwrap(), 1);
        set_last_answer(clock::now() - TRUSTED_IDLE).await;
        assert_eq!(pool.ask(&false).await.unwrap(), 2);
    }
}
