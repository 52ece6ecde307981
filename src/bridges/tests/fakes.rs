//! A session and another system that follow a script, and write each step into one journal.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_mqtt::codec::{PacketId, ReasonCode};
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::progress::Upload;
use flockmq_runtime::tasks::spawn_for_library;
use flockmq_runtime::workers::{
    BoxFuture, Content, DeadLetter, Event, FromBroker, Preview, SessionClosed, SetAside, Stored, ToBroker,
    WorkerSession,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::connector::{Batching, Connector, Driver as _, Received, Rejection, SendError, Sink, Source};
use crate::probe::ProbeFailure;
use crate::pump::Pumps;
use crate::record::Record;
use crate::server::Server;
use crate::settings::BridgeSettings;
use crate::worker::Worker;

/// A running worker. The sink rejects a batch with the payload `bad`, rejects `odd` alone, and takes 5 s for `slow`.
#[derive(Clone)]
pub(super) struct Rig {
    pub(super) worker: Arc<Worker>,
    pub(super) state: Arc<Mutex<State>>,
    pub(super) dead_letters_arrived: Arc<Notify>,
    has_steps: Arc<Notify>,
    batching: Batching,
}

#[derive(Default)]
pub(super) struct State {
    /// The faults of the next calls that send or commit.
    pub(super) faults: VecDeque<Fault>,
    /// The messages of the source that are not committed.
    pub(super) backlog: Vec<Received>,
    /// Whether a peer has another configuration.
    pub(super) has_other_rules: bool,
    /// The sources of the rules `in` that the worker has had on another node.
    pub(super) lacking_sources: Vec<String>,
    /// The number of calls that have retried dead letters, and of those that have discarded some.
    pub(super) retries: usize,
    pub(super) discards: usize,
    storing: Vec<oneshot::Sender<ReasonCode>>,
    journal: Vec<String>,
    steps: Vec<FromBroker>,
    unanswered: Vec<PacketId>,
    last_id: u16,
}

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Fail,
    Hang,
}

impl Rig {
    pub(super) fn start(settings: BridgeSettings, batching: Batching) -> Self {
        let rig = Self {
            worker: Arc::new(super::worker(settings)),
            state: Arc::default(),
            dead_letters_arrived: Arc::default(),
            has_steps: Arc::default(),
            batching,
        };
        let own = rig.clone();
        spawn_for_library(async move { Pumps(own.clone()).run(&own.worker, &own).await });
        rig
    }

    /// Delivers events, numbered from 1.
    pub(super) fn deliver(&self, events: impl IntoIterator<Item = Event>) {
        let mut state = self.state.lock();
        for event in events {
            state.last_id += 1;
            let id = PacketId::new(state.last_id).unwrap();
            state.steps.push(FromBroker::Deliver {
                id,
                is_exactly_once: false,
                is_repeat: false,
                event: event.into(),
            });
        }
        self.has_steps.notify_one();
    }

    /// Answers all messages that the worker has published.
    pub(super) fn answer(&self, code: ReasonCode) {
        let state = &mut *self.state.lock();
        state.steps.extend(state.unanswered.drain(..).map(|id| FromBroker::Published(id, code)));
        state.storing.drain(..).for_each(|tell| _ = tell.send(code));
        self.has_steps.notify_one();
    }

    /// Lets simulated time pass, and returns the steps since the last call.
    pub(super) async fn after(&self, seconds: u64) -> String {
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        std::mem::take(&mut self.state.lock().journal).join(", ")
    }

    async fn call(&self, step: String) -> Result<(), String> {
        self.state.lock().journal.push(step);
        let fault = self.state.lock().faults.pop_front();
        match fault {
            Some(Fault::Fail) => Err("it is away".to_owned()),
            Some(Fault::Hang) => std::future::pending().await,
            None => Ok(()),
        }
    }
}

fn publication(message: &Content) -> String {
    format!("publish {} {}", message.topic, message.payload.escape_ascii())
}

impl WorkerSession for Rig {
    fn receive<'a>(&'a self, steps: &'a mut Vec<FromBroker>) -> BoxFuture<'a, Result<(), SessionClosed>> {
        Box::pin(async move {
            self.has_steps.notified().await;
            steps.append(&mut self.state.lock().steps);
            Ok(())
        })
    }

    fn send(&self, steps: Vec<ToBroker>) -> BoxFuture<'_, Result<(), SessionClosed>> {
        Box::pin(async move {
            let state = &mut *self.state.lock();
            state.journal.extend(steps.into_iter().map(|step| match step {
                ToBroker::Acknowledge(id, settlement) => format!("{settlement:?} {id}"),
                ToBroker::Publish(id, message) => {
                    state.unanswered.extend(id);
                    publication(&message)
                }
                other => format!("{other:?}"),
            }));
            Ok(())
        })
    }

    fn queue_retained(&self, _: Option<Vec<String>>) -> BoxFuture<'_, Result<(), SessionClosed>> {
        Box::pin(async move { Ok(()) })
    }

    fn may_have_twin(&self) -> bool {
        false
    }

    fn has_backlog(&self) -> bool {
        false
    }

    fn in_flight(&self) -> Box<dyn Iterator<Item = Event>> {
        Box::new(std::iter::empty())
    }

    fn preview(&self, after: u64) -> BoxFuture<'_, Result<Preview, SessionClosed>> {
        Box::pin(async move { Ok(Preview { events: Vec::new(), through: after, is_last: true }) })
    }

    fn fetch(&self, _: Vec<u64>) -> BoxFuture<'_, Result<bool, SessionClosed>> {
        Box::pin(async move { Ok(true) })
    }

    /// Waits for the next [`Rig::answer`], which has no room if it is an error.
    fn set_aside(&self, letters: Vec<SetAside>) -> BoxFuture<'_, Result<Stored, SessionClosed>> {
        Box::pin(async move {
            let (tell, told) = oneshot::channel();
            {
                let state = &mut *self.state.lock();
                state.journal.extend(letters.iter().filter_map(|it| it.notice.as_ref()).map(publication));
                state.storing.push(tell);
            }
            let is_full = told.await.map_err(|_| SessionClosed)?.is_error();
            Ok(Stored { count: if is_full { 0 } else { letters.len() }, obstacle: "no room".to_owned() })
        })
    }

    fn retry<'a>(
        &'a self,
        _: &'a (dyn Fn(&DeadLetter) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), SessionClosed>> {
        self.state.lock().retries += 1;
        Box::pin(async move { Ok(()) })
    }

    fn discard<'a>(&'a self, _: &'a (dyn Fn(&DeadLetter) -> bool + Sync)) -> BoxFuture<'a, usize> {
        self.state.lock().discards += 1;
        Box::pin(async { 0 })
    }

    fn dead_letters_arrived(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.dead_letters_arrived.notified())
    }

    fn is_rule_elsewhere(&self, _: Option<u64>, _: &str) -> bool {
        self.state.lock().has_other_rules
    }

    fn reconcile_incoming_rules(&self) -> Vec<String> {
        self.state.lock().lacking_sources.clone()
    }

    fn is_member(&self, _: &str) -> bool {
        true
    }

    fn count_drop(&self, reason: DropReason) {
        self.state.lock().journal.push(format!("{reason:?}"));
    }
}

#[async_trait]
impl Connector for Rig {
    fn batching(&self) -> Batching {
        self.batching
    }

    async fn sink(&self, _: Duration) -> Result<Box<dyn Sink>, String> {
        self.state.lock().journal.push("connect".to_owned());
        Ok(Box::new(self.clone()))
    }

    async fn source(&self, _: u16, _: Duration) -> Result<Box<dyn Source>, String> {
        self.state.lock().journal.push("subscribe".to_owned());
        Ok(Box::new(self.clone()))
    }

    async fn probe(&self, _: Option<&Server>, _: Option<&Record>) -> Result<(), ProbeFailure> {
        Ok(())
    }
}

#[async_trait]
impl Sink for Rig {
    async fn send(&self, batch: &[&Record], _: &Upload) -> Result<Vec<(usize, Rejection)>, SendError> {
        let bodies: Vec<&str> = batch.iter().map(|record| str::from_utf8(&record.body).unwrap()).collect();
        self.call(format!("send {}", bodies.join(" "))).await.map_err(SendError::Failed)?;
        if bodies.contains(&"slow") {
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
        if bodies.contains(&"bad") {
            return Err(SendError::Rejected(Rejection::new("one is bad")));
        }
        Ok(Vec::from_iter(
            bodies.iter().position(|it| *it == "odd").map(|index| (index, Rejection::new("it is odd"))),
        ))
    }

    async fn check(&self) -> Result<(), String> {
        Ok(())
    }
}

#[async_trait]
impl Source for Rig {
    async fn receive(&mut self, _: usize) -> Result<Vec<Received>, String> {
        tokio::time::sleep(Duration::from_millis(100)).await;
        Ok(self.state.lock().backlog.clone())
    }

    async fn commit(&mut self) -> Result<(), String> {
        self.call("commit".to_owned()).await?;
        self.state.lock().backlog.clear();
        Ok(())
    }
}
