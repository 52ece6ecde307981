//! The caller of store.lua: holds the owner token and the commit numbers, reconnects, and restores lost commits.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_databases::redis::{Cmd, FromRedisValue, cmd};
use flockmq_runtime::{error, warn};
use flockmq_storage::{RollbackCounters, Room};

use super::connection::{Connection, RedisError};
use super::requirements;
use super::settings::Settings;
use super::tail::Tail;

const SCRIPT: &str = include_str!("store.lua");
/// Time after its last write for which a connected owner keeps other processes out.
pub(crate) const LEASE: Duration = Duration::from_secs(5);
/// Size from which an argument takes no more changes. Redis limits both the length and the number of arguments.
const CHUNK_BYTES: usize = 1 << 20;
/// Bytes of commits after which the free memory is measured again.
const UNMEASURED_BYTES_MAX: usize = 256 << 10;
/// A shortage ends when the free memory exceeds the reserve by 1/N of it.
const MARGIN: u64 = 8;

/// One change in a commit. Each can be repeated without harm.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
    /// Sets a field of the hash `meta`.
    Meta(&'a str, &'a str),
    /// Writes to the string `access` at a decimal offset.
    Access(&'a str, &'a [u8]),
    /// Deletes the entries and `access`.
    Clear,
    /// Moves the entries to this key.
    SetAside(&'a str),
}

impl Change<'_> {
    fn encode(self, out: &mut Vec<u8>) {
        let (kind, name, value): (u8, &[u8], &[u8]) = match self {
            Self::Put(key, value) => (b'p', key, value),
            Self::Delete(key) => (b'd', key, &[]),
            Self::Meta(field, value) => (b'm', field.as_bytes(), value.as_bytes()),
            Self::Access(offset, bytes) => (b'a', offset.as_bytes(), bytes),
            Self::Clear => (b'c', &[], &[]),
            Self::SetAside(_) => (b's', &[], &[]),
        };
        out.push(kind);
        for part in [name, value] {
            // Redis refuses an argument long before its length has 32 bits.
            out.extend((part.len() as u32).to_be_bytes());
            out.extend_from_slice(part);
        }
    }
}

/// The fields of the hash `meta`.
pub(crate) type Meta = BTreeMap<String, String>;

/// The answer to `open`: `meta`, the holder of the lease, and any damage.
type Opened = (Meta, Option<u64>, Option<String>);

pub(crate) struct Client {
    pub(crate) settings: Settings,
    /// Whether the store is only read, so that neither damage nor an unfit server is an obstacle.
    is_reader: bool,
    connection: Option<Connection>,
    /// The number that Redis has for the connection, or 0 if it does not tell.
    connection_id: u64,
    token: String,
    /// The last commit that Redis has confirmed. A store that ends before it has lost commits.
    confirmed: u64,
    /// The last commit that was sent. Each attempt has a new number, so that a delayed one cannot undo its successor.
    attempted: u64,
    tail: Tail,
    pub(crate) rollbacks: RollbackCounters,
    unmeasured_bytes: usize,
    shortage: Option<Room>,
}

impl Client {
    pub(crate) fn new(settings: Settings, is_reader: bool) -> Self {
        Self {
            settings,
            is_reader,
            connection: None,
            connection_id: 0,
            token: String::new(),
            confirmed: 0,
            attempted: 0,
            tail: Tail::default(),
            rollbacks: RollbackCounters::default(),
            unmeasured_bytes: UNMEASURED_BYTES_MAX,
            shortage: None,
        }
    }

    /// Continues from the last owner, unless that is still running. Returns `meta` and any damage.
    pub(crate) fn open(&mut self) -> Result<(Meta, Option<String>), RedisError> {
        let (meta, lease, damage): Opened = self.read("open", |_| {})?;
        if let Some(holder) = lease
            && !self.is_disconnected(holder)?
        {
            return Err(RedisError::Fenced);
        }
        self.token = meta.get("owner").cloned().unwrap_or_default();
        self.confirmed = last_commit(&meta);
        self.attempted = self.confirmed;
        Ok((meta, damage))
    }

    /// Whether a connection is known to be closed, so that a restart need not wait for the end of its lease.
    fn is_disconnected(&mut self, id: u64) -> Result<bool, RedisError> {
        let listed: Option<String> = self.request(|_, connection| {
            connection.ask_if_allowed(cmd("CLIENT").arg("LIST").arg("ID").arg(id))
        })?;
        Ok(id != 0 && (id == self.connection_id || listed.is_some_and(|it| it.is_empty())))
    }

    /// Replaces the owner token, which fences every earlier owner.
    pub(crate) fn take_over(&mut self, layout: &str) -> Result<(), RedisError> {
        let token = format!("{:032x}", rand::random::<u128>());
        // Redis does not undo half of a script, so a missing permission has to show before a real commit.
        let probe = [Change::Put(&[], &[]), Change::Delete(&[])];
        self.commit(
            probe.into_iter().chain([Change::Meta("layout", layout), Change::Meta("owner", &token)]),
        )?;
        (self.token, self.tail) = (token, Tail::behind(self.confirmed));
        Ok(())
    }

    pub(crate) fn read<T: FromRedisValue>(
        &mut self,
        verb: &str,
        arguments: impl Fn(&mut Cmd),
    ) -> Result<T, RedisError> {
        self.request(|client, connection| {
            let mut command = client.script(verb, client.confirmed, None);
            arguments(&mut command);
            connection.ask(&command)
        })
    }

    pub(crate) fn commit<'a>(
        &mut self,
        changes: impl IntoIterator<Item = Change<'a>>,
    ) -> Result<(), RedisError> {
        let (mut chunks, mut chunk, mut aside) = (Vec::new(), Vec::new(), None);
        for change in changes {
            change.encode(&mut chunk);
            if let Change::SetAside(key) = change {
                aside = Some(key);
            }
            if CHUNK_BYTES <= chunk.len() {
                chunks.push(std::mem::take(&mut chunk));
            }
        }
        chunks.push(chunk);
        self.unmeasured_bytes = self.unmeasured_bytes.saturating_add(chunks.iter().map(Vec::len).sum());
        self.request(|client, connection| {
            client.attempted += 1;
            let mut command = client.writing_script("commit", client.confirmed, aside);
            connection.ask::<()>(command.arg(client.attempted).arg(&chunks))
        })?;
        self.confirmed = self.attempted;
        match aside {
            // A repetition would also move the entries of later commits aside.
            Some(_) => self.tail = Tail::behind(self.confirmed),
            None => self.tail.push(self.confirmed, chunks),
        }
        Ok(())
    }

    pub(crate) fn heartbeat(&mut self, unix_ms: u64) -> Result<(), RedisError> {
        // Other programs use memory too, so the next commit measures it.
        self.unmeasured_bytes = UNMEASURED_BYTES_MAX;
        self.request(|client, connection| {
            connection.ask::<()>(client.writing_script("heartbeat", client.confirmed, None).arg(unix_ms))
        })?;
        self.rollbacks.missing.set(0);
        Ok(())
    }

    /// The free memory of Redis, if it is too little for new messages.
    pub(crate) fn shortage(&mut self) -> Option<Room> {
        let was_short = self.shortage.is_some();
        // An error recurs in the next commit, which reports it.
        if (was_short || UNMEASURED_BYTES_MAX <= self.unmeasured_bytes)
            && let Ok(room) =
                self.request(|client, connection| requirements::room(connection, client.settings.reserve))
        {
            let margin = |room: &Room| if was_short { room.reserve / MARGIN } else { 0 };
            self.shortage = room.filter(|room| room.free <= room.reserve.saturating_add(margin(room)));
            self.unmeasured_bytes = 0;
        }
        self.shortage
    }

    /// Begins a request that fails unless the store has reached the commit `confirmed`.
    fn script(&self, verb: &str, confirmed: u64, further_key: Option<&str>) -> Cmd {
        let mut keys =
            ["meta", "values", "keys", "access", "lease"].map(|part| self.settings.key(part)).to_vec();
        keys.extend(further_key.map(str::to_owned));
        let mut command = cmd("EVAL");
        command.arg(SCRIPT).arg(keys.len()).arg(keys);
        command.arg(verb).arg(&self.token).arg(confirmed).arg(!self.is_reader);
        command
    }

    fn writing_script(&self, verb: &str, confirmed: u64, further_key: Option<&str>) -> Cmd {
        let mut command = self.script(verb, confirmed, further_key);
        command.arg(self.connection_id).arg(LEASE.as_millis() as u64);
        command
    }

    /// Runs a request. If an old connection turns out to be broken, it is run once more on a new one. It is also
    /// run once more after the commits that Redis has lost are restored.
    fn request<T>(
        &mut self,
        run: impl Fn(&mut Self, &mut Connection) -> Result<T, RedisError>,
    ) -> Result<T, RedisError> {
        loop {
            let is_old = self.connection.is_some();
            let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok)?;
            let outcome = match run(self, &mut connection) {
                Err(behind @ RedisError::Behind(_)) if !self.is_reader => {
                    self.restore(&mut connection, behind).and_then(|()| run(self, &mut connection))
                }
                outcome => outcome,
            };
            match outcome {
                Ok(answer) => {
                    self.connection = Some(connection);
                    return Ok(answer);
                }
                Err(RedisError::Unavailable(_)) if is_old => {}
                // A refusal ends the connection too: after a failover, the address leads to another server.
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes the commits that Redis has lost again, as one commit. The script checks in the same step that the store is
    /// still this process's, so a second owner is never overwritten.
    fn restore(&mut self, connection: &mut Connection, behind: RedisError) -> Result<(), RedisError> {
        let (meta, ..): Opened = connection.ask(&self.script("open", 0, None))?;
        let (last, owner) = (last_commit(&meta), meta.get("owner"));
        if owner.is_some_and(|it| *it != self.token) {
            return Err(RedisError::Fenced);
        }
        let Some((commits, changes)) = owner.and_then(|_| self.tail.after(last)) else {
            let commits = self.confirmed.saturating_sub(last);
            if self.rollbacks.missing.set(i64::try_from(commits).unwrap_or(i64::MAX)) == 0 {
                error!(commits, "Redis has lost commits that this node cannot restore: /health/live fails");
            }
            return Err(behind);
        };
        self.attempted += 1;
        connection.ask::<()>(self.writing_script("commit", last, None).arg(self.attempted).arg(changes))?;
        self.confirmed = self.attempted;
        self.rollbacks.restored.inc_by(commits as u64);
        self.rollbacks.missing.set(0);
        warn!(commits, "Redis had lost commits, as after a failover: this node has restored them");
        Ok(())
    }

    fn connect(&mut self) -> Result<Connection, RedisError> {
        let mut connection = Connection::open(&self.settings.server)?;
        if !self.is_reader {
            requirements::check(&mut connection, self.settings.fsync)?;
        }
        self.connection_id = connection.ask_if_allowed(cmd("CLIENT").arg("ID"))?.unwrap_or_default();
        Ok(connection)
    }
}

fn last_commit(meta: &Meta) -> u64 {
    meta.get("commit").and_then(|it| it.parse().ok()).unwrap_or_default()
}
