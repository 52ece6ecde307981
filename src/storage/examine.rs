//! Offline inspection of a store, which may be damaged.
//!
//! Opening a store modifies it, since a damaged journal is truncated. Inspection therefore works on a copy.

use std::collections::HashSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use flockmq_mqtt::message::Message;
use flockmq_mqtt::session::Snapshot;
use flockmq_mqtt::topic::TopicRef;
use serde::Serialize;
use serde_json::{Value, json};

use super::access_file::AccessFile;
use super::copy::{Salvaged, StoreCopy};
use super::disk::{MARK_FILE, MARK_KEY, Opened, STORE_DIRECTORY, acknowledged_commit};
use super::engine::EngineError;
use super::identity::{DataDir, Incarnation};
use super::keys::FRONTIER_KEY;
use super::log::{ADOPTIONS, COVERAGE, Coverage};
use super::moment::Moment;
use super::record::{
    self, BANNED, BODY, BanRecord, COPY, DELAYED, DelayedRecord, FLIGHT, FORMAT, FORMAT_KEY, FlightRecord,
    HEAD, HeadRecord, Malformed, MessageRecord, OUTSTANDING, RETAINED, RetainedRecord, SESSION, SPOOLED,
    SUBSCRIPTION, SpooledRecord, TAKEN, UNRELEASED, WANTED,
};
use super::remote::{RemoteHeader, RemoteStore};
use super::upgrade::{OLDEST_FORMAT, OLDEST_FORMAT_AS_IS};
use super::wills::{self, LAST_WILL, LastWill, SPENT_WILL, SpentWill};

/// Most problems listed individually.
const PROBLEMS_MAX: usize = 20;

/// A summary of a store's contents and damage.
#[derive(Debug, Default, Serialize)]
pub struct Findings {
    /// Descriptions of the damage; empty if a node can start with this store.
    pub problems: Vec<String>,
    /// Number of further problems that are not listed.
    pub more_problems: usize,
    /// The number of the last commit that can be read.
    pub last_commit: u64,
    /// The number of the last one that was acknowledged.
    pub acknowledged_commit: u64,
    /// Sessions.
    pub sessions: usize,
    /// Their subscriptions.
    pub subscriptions: usize,
    /// Queued or unacknowledged messages of those sessions.
    pub waiting: usize,
    /// Retained messages.
    pub retained: usize,
    /// Delayed messages.
    pub delayed: usize,
    /// Messages spooled for other nodes.
    pub spooled: usize,
    /// Entries in all.
    pub entries: usize,
    /// The node that owns the store; `None` if its identity cannot be read.
    #[serde(skip)]
    pub(super) identity: Option<Incarnation>,
    #[serde(skip)]
    is_from_later_release: bool,
    /// The body of the file `access`, if there is a sound one.
    #[serde(skip)]
    pub(super) access: Option<Vec<u8>>,
}

impl Findings {
    fn report(&mut self, problem: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        } else {
            self.more_problems += 1;
        }
    }

    /// Whether a node would start with everything that was acknowledged.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.problems.is_empty()
    }
}

/// A readable entry: key, value and description.
pub(super) type Entry<'a> = (&'a [u8], &'a [u8], Value);

/// Inspects the whole store of an unused data directory without modifying it. Calls `show` for each intact
/// entry, in key order except for the coverage.
///
/// # Errors
/// The store is missing or in use, not even its oldest part can be read, or `show` fails.
pub(super) fn examine(
    data_dir: &Path,
    moment: Moment,
    show: &mut dyn FnMut(Entry<'_>) -> io::Result<()>,
) -> Result<Findings, EngineError> {
    if !data_dir.join(STORE_DIRECTORY).is_dir() {
        return Err(EngineError(format!("{} has no store", data_dir.display())));
    }
    let lock = DataDir::open(data_dir).map_err(|error| EngineError(error.to_string()))?;
    examine_locked(&lock, moment, show)
}

/// Whether a store that does not open is damaged. It may instead be from a later release, or on a disk that does not work.
#[doc(hidden)]
#[must_use]
pub fn is_damaged(lock: &DataDir, moment: Moment) -> bool {
    let findings = examine_locked(lock, moment, &mut |_| Ok(()));
    findings.is_ok_and(|findings| !findings.is_sound() && !findings.is_from_later_release)
}

fn examine_locked(
    lock: &DataDir,
    moment: Moment,
    show: &mut dyn FnMut(Entry<'_>) -> io::Result<()>,
) -> Result<Findings, EngineError> {
    let data_dir = lock.path();
    let store = data_dir.join(STORE_DIRECTORY);
    let mut findings = Findings { acknowledged_commit: acknowledged_commit(data_dir), ..Findings::default() };
    match lock.identity() {
        Ok(identity) => findings.identity = identity,
        Err(error) => findings.report(error.to_string()),
    }
    match AccessFile::open(data_dir) {
        Ok((_, body)) => findings.access = body,
        Err(error) => findings.report(error.to_string()),
    }
    let copy = StoreCopy::of(data_dir);
    let Salvaged { opened, damage, repaired, .. } = copy.open()?;
    repaired.into_iter().for_each(|damage| findings.report(damage));
    let format = opened.get(FORMAT_KEY).ok().flatten();
    findings.is_from_later_release = matches!(format.as_deref(), Some([format]) if FORMAT < *format);
    if let Some([older @ OLDEST_FORMAT..OLDEST_FORMAT_AS_IS]) = format.as_deref() {
        return Err(EngineError(format!(
            "{} is from an earlier release, in format {older}: start a node with it first, which converts it",
            store.display()
        )));
    }
    let last_commit = opened.last_commit();
    if last_commit.is_err() {
        findings.report("the number of the last commit cannot be read".to_owned());
    }
    findings.last_commit = last_commit.unwrap_or(findings.acknowledged_commit);
    if findings.last_commit < findings.acknowledged_commit {
        if let Some(damage) = damage {
            findings.report(format!("{} cannot be opened: {damage}", store.display()));
        }
        let Findings { last_commit, acknowledged_commit, .. } = findings;
        findings.report(format!(
            "it ends with commit {last_commit}, and commit {acknowledged_commit} was acknowledged ({MARK_FILE}): \
             the commits in between are lost"
        ));
    }
    let mut reading = Reading::new(moment, findings, show);
    for first in 0..=u8::MAX {
        // Damage in a table can make fjall panic.
        if catch_unwind(AssertUnwindSafe(|| reading.read_below(&opened, first))).is_err() {
            reading.findings.report(format!("entries {:?} cannot be read", char::from(first)));
        }
    }
    reading.finish()
}

/// Like [`examine`], for a store on a server.
pub(super) fn examine_remote(
    store: &dyn RemoteStore,
    moment: Moment,
    show: &mut dyn FnMut(Entry<'_>) -> io::Result<()>,
) -> Result<Findings, EngineError> {
    let RemoteHeader { identity, last_commit, damage, .. } = store.header().clone();
    let findings = Findings {
        problems: Vec::from_iter(damage),
        last_commit,
        acknowledged_commit: last_commit,
        identity,
        access: Some(store.access()?).filter(|body| !body.is_empty()),
        ..Findings::default()
    };
    let mut reading = Reading::new(moment, findings, show);
    store.engine().scan(&[], &mut |key, value| reading.take(key, value))?;
    if reading.findings.entries == 0 && reading.findings.is_sound() {
        return Err(EngineError(format!("there is no store {store}")));
    }
    reading.finish()
}

/// Reads entries one after the other.
struct Reading<'a> {
    moment: Moment,
    /// Numbers of the message bodies found, which copies may refer to.
    bodies: HashSet<u64>,
    findings: Findings,
    show: &'a mut dyn FnMut(Entry<'_>) -> io::Result<()>,
    failed: Option<io::Error>,
    /// The value and the description of the coverage, which waits until the whole store is read.
    coverage: Option<(Vec<u8>, Value)>,
}

impl<'a> Reading<'a> {
    fn new(moment: Moment, findings: Findings, show: &'a mut dyn FnMut(Entry<'_>) -> io::Result<()>) -> Self {
        Self { moment, bodies: HashSet::new(), findings, show, failed: None, coverage: None }
    }

    fn finish(mut self) -> Result<Findings, EngineError> {
        // A node that starts with a coverage tells its standbys to discard its replicas. They may have what the damage has
        // destroyed, so a salvaged store gets none.
        if let Some((value, what)) = self.coverage.take()
            && self.findings.is_sound()
            && self.failed.is_none()
        {
            self.show_entry((&[COVERAGE], &value, what));
        }
        match self.failed {
            Some(error) => Err(EngineError(format!("cannot write the output: {error}"))),
            None => Ok(self.findings),
        }
    }

    /// Reads all entries whose key begins with this byte. After hitting damage, reads the rest backwards from
    /// the end.
    fn read_below(&mut self, opened: &Opened, first: u8) {
        let mut entries = opened.below(&[first]);
        let mut last = None;
        let error = loop {
            match entries.next() {
                None => return,
                Some(Ok((key, value))) => {
                    self.take(&key, &value);
                    last = Some(key);
                }
                Some(Err(error)) => break error,
            }
        };
        let kind = char::from(first);
        self.findings.report(format!("a part of the entries {kind:?} cannot be read: {error}"));
        let mut behind = Vec::new();
        while let Some(Ok((key, value))) = entries.next_back() {
            if last.as_ref().is_some_and(|last| key <= *last) {
                break;
            }
            behind.push((key, value));
        }
        behind.into_iter().rev().for_each(|(key, value)| self.take(&key, &value));
    }

    fn take(&mut self, key: &[u8], value: &[u8]) {
        if [MARK_KEY, FRONTIER_KEY].contains(&key) || self.failed.is_some() {
            return; // These keys are internal to the store.
        }
        match self.look_at(key, value) {
            Ok(what) if key == [COVERAGE] => self.coverage = Some((value.to_vec(), what)),
            Ok(what) => self.show_entry((key, value, what)),
            Err(Malformed(what)) => {
                let name = String::from_utf8_lossy(key.get(..1).unwrap_or_default()).into_owned();
                self.findings
                    .report(format!("a {what} is damaged (entry {name:?} of {} bytes)", value.len()));
            }
        }
    }

    fn show_entry(&mut self, entry: Entry<'_>) {
        self.findings.entries += 1;
        self.failed = (self.show)(entry).err();
    }

    /// Describes an entry, if this version knows its kind.
    fn look_at(&mut self, key: &[u8], value: &[u8]) -> Result<Value, Malformed> {
        let moment = self.moment;
        match key.first().copied().unwrap_or_default() {
            _ if key == FORMAT_KEY => match value {
                [format @ OLDEST_FORMAT_AS_IS..=FORMAT] => Ok(json!({ "kind": "format", "version": format })),
                _ => Err(Malformed("version, or it is that of another release, which")),
            },
            BODY => {
                let message = record::decode::<MessageRecord<'_>>(value, "message")?.to_message(moment)?;
                let number = record::number_of(key)?;
                self.bodies.insert(number);
                Ok(describe("message", &message, json!({ "message": number })))
            }
            DELAYED => {
                let (DelayedRecord { due_ms, message }, _) = DelayedRecord::decode(value)?;
                self.findings.delayed += 1;
                Ok(describe("delayed", &*message.to_message(moment)?, json!({ "due_unix_ms": due_ms })))
            }
            RETAINED => {
                let record: RetainedRecord<'_> = record::decode(value, "retained message")?;
                let topic = record.topic(key)?.map(TopicRef::as_str);
                let Some(message) = record.message else {
                    return Ok(json!({ "kind": "deleted", "topic": topic }));
                };
                self.findings.retained += 1;
                Ok(describe("retained", &*message.to_message(moment)?, json!({})))
            }
            BANNED => {
                let record: BanRecord<'_> = record::decode(value, "ban")?;
                let who = String::from_utf8_lossy(&key[1..]);
                Ok(json!({ "kind": "ban", "who": who, "lifted": record.is_lifted, "reason": record.reason }))
            }
            SESSION => self.look_at_session(key, value),
            SPOOLED => {
                let record: SpooledRecord<'_> = record::decode(value, "message for another node")?;
                let spooled = record.to_spooled(key, moment)?;
                self.findings.spooled += 1;
                Ok(describe(
                    "spooled",
                    &spooled.message,
                    json!({
                        "node": format!("{:032x}", spooled.peer),
                        "share": spooled.share.as_ref().map(|share| share.to_string()),
                    }),
                ))
            }
            WANTED => {
                let (node, filter) = record::split_node_key(key)?;
                record::place_of(value)?;
                let filter = String::from_utf8_lossy(filter);
                Ok(json!({ "kind": "wanted", "node": format!("{node:032x}"), "filter": filter }))
            }
            TAKEN => {
                let (node, _) = record::split_node_key(key)?;
                record::place_of(value)?;
                Ok(json!({ "kind": "taken", "node": format!("{node:032x}") }))
            }
            LAST_WILL => {
                let LastWill { client, snapshot, .. } = wills::read_last_will(key, value, moment)?;
                let topic = snapshot.will.as_ref().map(|(will, _)| will.heading().0.as_str());
                Ok(json!({ "kind": "will", "client": client.as_str(), "topic": topic }))
            }
            SPENT_WILL => {
                let SpentWill { owner, client, .. } = wills::read_spent_will(key, value)?;
                let node = format!("{owner:032x}");
                Ok(json!({ "kind": "spent_will", "client": client.as_str(), "node": node }))
            }
            COVERAGE => {
                let Coverage { life, .. } = record::decode(value, "coverage")?;
                Ok(json!({ "kind": "coverage", "incarnation": life }))
            }
            ADOPTIONS => Ok(json!({ "kind": "adoptions" })),
            _ => Ok(json!({ "kind": "other" })),
        }
    }

    fn look_at_session(&mut self, key: &[u8], value: &[u8]) -> Result<Value, Malformed> {
        let (session, kind, rest) = record::split_session_key(key)?;
        let mut snapshot = Snapshot::default();
        match kind {
            HEAD => {
                let head: HeadRecord<'_> = record::decode(value, "session")?;
                let taken = snapshot.take_piece(self.moment.now, head.snapshot);
                taken.map_err(|_| Malformed("session"))?;
                self.findings.sessions += 1;
                Ok(json!({ "kind": "session", "session": session, "client": head.client }))
            }
            SUBSCRIPTION => {
                snapshot.take_piece(self.moment.now, value).map_err(|_| Malformed("subscription"))?;
                self.findings.subscriptions += 1;
                let filter = String::from_utf8_lossy(rest);
                Ok(json!({ "kind": "subscription", "session": session, "filter": filter }))
            }
            OUTSTANDING => {
                snapshot.take_piece(self.moment.now, value).map_err(|_| Malformed("replay"))?;
                let filter = String::from_utf8_lossy(rest);
                Ok(json!({ "kind": "replay", "session": session, "filter": filter }))
            }
            COPY => {
                let (copy, message) = record::decode_copy(value)?;
                let what = match message {
                    Some(message) => {
                        let message = message.to_message(self.moment)?;
                        describe("copy", &message, json!({ "session": session }))
                    }
                    None if self.bodies.contains(&copy.body) => {
                        json!({ "kind": "copy", "session": session, "message": copy.body })
                    }
                    None => return Err(Malformed("queued message of a session")),
                };
                self.findings.waiting += 1;
                Ok(what)
            }
            FLIGHT => {
                let flight: FlightRecord = record::decode(value, "delivery")?;
                Ok(json!({ "kind": "delivery", "session": session, "packet_id": flight.packet }))
            }
            UNRELEASED => Ok(json!({ "kind": "unreleased", "session": session })),
            _ => Ok(json!({ "kind": "other", "session": session })),
        }
    }
}

/// Adds a human-readable description of a message to `what`.
fn describe(kind: &str, message: &Message, mut what: Value) -> Value {
    what["kind"] = kind.into();
    what["topic"] = message.topic().as_str().into();
    what["qos"] = u8::from(message.qos()).into();
    what["retain"] = message.retain().into();
    match std::str::from_utf8(message.payload()) {
        Ok(text) => what["payload"] = text.into(),
        Err(_) => what["payload_bytes"] = message.payload().len().into(),
    }
    what
}
