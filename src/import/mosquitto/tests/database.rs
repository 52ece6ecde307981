//! Persistence files as other machines and versions write them. tests/flock/migration/from_mosquitto.rs has real ones.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::Expiry;
use flockmq_runtime::net::clock;
use flockmq_storage::{self as storage, Disk, Moment, Recovered, Store};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert_eq, proptest};
use proptest::test_runner::RngSeed;

use crate::mosquitto::database::{MAGIC, Stage};
use crate::mosquitto::{Contents, Database, DatabaseError, Tally};

const NOW_SECONDS: u64 = 1_800_000_000;
const NEVER: u32 = u32::MAX;
const SENT: u8 = 3;
const QUEUED: u8 = 11;

fn moment() -> Moment {
    Moment { now: clock::now(), unix_ms: NOW_SECONDS * 1_000 }
}

/// A persistence file while it is written.
struct File {
    bytes: Vec<u8>,
    is_big_endian: bool,
    /// Whether structures are padded to 8 bytes, as on all machines but the 32-bit x86.
    is_padded: bool,
}

fn len(text: &str) -> [u8; 2] {
    u16::try_from(text.len()).unwrap().to_be_bytes()
}

impl File {
    fn new() -> Self {
        Self { bytes: [MAGIC, &[0, 0, 0, 0, 0, 0, 0, 6]].concat(), is_big_endian: false, is_padded: true }
    }

    fn native(&self, number: u64) -> [u8; 8] {
        if self.is_big_endian { number.to_be_bytes() } else { number.to_le_bytes() }
    }

    fn chunk(&mut self, kind: u32, parts: &[&[u8]]) {
        let body = parts.concat();
        self.bytes.extend([kind, body.len().try_into().unwrap()].map(u32::to_be_bytes).concat());
        self.bytes.extend(body);
    }

    /// Adds a message of QoS 2 with RETAIN. `properties` begin with their length.
    fn message(&mut self, key: u64, topic: &str, payload: &[u8], expires_at: u64, properties: &[u8]) {
        let payload_len = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let fixed = [&payload_len[..], &[0, 1, 0, 1, 0, 1], &len(topic), &[7, 91, 2, 1]].concat();
        self.chunk(
            2,
            &[
                &self.native(key),
                &self.native(expires_at),
                &fixed,
                b"pu",
                topic.as_bytes(),
                payload,
                properties,
            ],
        );
    }

    fn retained(&mut self, key: u64) {
        self.chunk(4, &[&self.native(key)]);
    }

    fn client(&mut self, id: &str, user: &str, expiry: u32, ends_at: u64) {
        let fixed = [&expiry.to_be_bytes()[..], &[0, 9], &len(id), &[7, 91], &len(user)].concat();
        let padding = vec![0; if self.is_padded { 4 } else { 0 }];
        self.chunk(6, &[&self.native(ends_at), &fixed, &padding, id.as_bytes(), user.as_bytes()]);
    }

    fn subscription(&mut self, client: &str, filter: &str, options: u8) {
        let fixed = [&[0, 0, 0, 5][..], &len(client), &len(filter), &[1, options, 0, 0]].concat();
        self.chunk(5, &[&fixed, client.as_bytes(), filter.as_bytes()]);
    }

    fn delivery(&mut self, client: &str, key: u64, packet_id: u16, [qos, state, is_outgoing]: [u8; 3]) {
        let fixed = [&packet_id.to_be_bytes()[..], &len(client), &[qos, state, 0, is_outgoing]].concat();
        self.chunk(3, &[&self.native(key), &fixed, client.as_bytes(), &[3, 0x0B, 0xAC, 0x02]]);
    }

    fn contents(&self, expiry_seconds_max: Option<u32>) -> Contents {
        Contents::at(moment(), &Database::parse(&self.bytes).unwrap(), expiry_seconds_max, &[])
    }

    /// The numbers of the import, and the state that a node finds at its start.
    fn import(&self, expiry_seconds_max: Option<u32>) -> (Tally, Recovered) {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("data");
        let contents = self.contents(expiry_seconds_max);
        let tally = contents.tally;
        contents.store(&data_dir).unwrap();
        let found = storage::check(&data_dir, moment()).unwrap();
        assert!(found.is_sound(), "{:?}", found.problems);
        assert_eq!((found.sessions, found.subscriptions), (tally.sessions, tally.subscriptions));
        assert_eq!((found.retained, found.waiting), (tally.retained, tally.waiting));
        let disk = Box::new(Disk::open(&data_dir).unwrap());
        (tally, Store::open(disk, storage::Settings::default(), moment, Arc::default()).unwrap().2)
    }
}

#[test]
fn sessions_keep_their_user_options_and_end() {
    let mut file = File::new();
    file.client("away", "ann", 600, NOW_SECONDS + 100);
    file.client("connected", "a\0\u{1}", 600, 0);
    file.client("for ever", "", NEVER, 0);
    file.client("gone", "", 600, NOW_SECONDS - 1);
    file.client("only connected", "", 0, 0);
    // mosquitto 2.1 also stores Retain Handling.
    file.subscription("away", "/a/+", 0b10_1100);
    file.subscription("away", "a/#/b", 0);
    file.subscription("gone", "a", 0);
    let (tally, recovered) = file.import(Some(3_600));
    assert_eq!(tally, Tally { sessions: 3, subscriptions: 1, expired: 2, invalid: 1, ..Tally::default() });
    let seconds = Duration::from_secs;
    let sessions = recovered.sessions.iter().map(|it| &it.snapshot);
    let sessions: Vec<_> = sessions.map(|it| (it.user.as_deref(), it.expiry, it.ends_in)).collect();
    let expected = [(Some("ann"), 600, 100), (None, 600, 600), (None, 3_600, 3_600)];
    assert_eq!(
        sessions,
        expected.map(|(user, all, left)| (user, Expiry::After(seconds(all)), Some(seconds(left))))
    );
    let subscription = &recovered.sessions[0].snapshot.subscriptions[0];
    let options = subscription.options;
    assert_eq!((subscription.filter.to_string().as_str(), subscription.id), ("/a/+", Some(5)));
    assert_eq!((options.qos, options.no_local, options.retain_as_published), (Qos::AtLeastOnce, true, true));
}

#[test]
fn messages_that_a_node_cannot_keep_are_counted() {
    let mut file = File::new();
    file.message(1, "kept", &[7; 5_000], NOW_SECONDS + 5, &[2, 0x01, 0]);
    file.message(2, "expired", b"x", NOW_SECONDS - 5, &[]);
    file.message(3, "wild/#", b"x", 0, &[]);
    file.message(4, "alias", b"x", 0, &[3, 0x23, 0, 1]);
    file.message(5, "$SYS/own", b"x", 0, &[]);
    file.client("c", "", NEVER, 0);
    for key in 1..=6 {
        file.retained(key);
    }
    for (key, qos) in [(1, 1), (1, 0), (2, 1), (6, 1)] {
        file.delivery("c", key, 1, [qos, QUEUED, 1]);
    }
    // A message at QoS 0 is kept if it is queued, but it has no exchange that could go on.
    file.delivery("c", 1, 1, [0, SENT, 1]);
    let expected = "1 retained message, 1 session, 0 subscriptions, 2 queued messages; 1 expired entries \
     skipped; 1 QoS 0 messages skipped; 3 invalid entries skipped";
    assert_eq!(file.import(None).0.to_string(), expected);
}

/// Comparing each message with each session would take 900 million steps.
#[test]
fn many_unfinished_publishes_each_find_their_subscriber() {
    const COUNT: u16 = 30_000;
    let mut file = File::new();
    for number in 0..COUNT {
        let client = number.to_string();
        file.message(number.into(), &format!("to/{}", (number + 1) % COUNT), b"x", 0, &[]);
        file.client(&client, "", NEVER, 0);
        file.subscription(&client, &format!("to/{number}"), 0);
        file.subscription(&client, &format!("+/{number}"), 0);
        file.delivery(&client, number.into(), 9, [2, 7, 0]);
    }
    assert_eq!(file.contents(None).tally.waiting, usize::from(COUNT));
}

#[test]
fn unfinished_exchanges_go_on() {
    let mut file = File::new();
    (1..=4).for_each(|key| file.message(key, "t", b"x", 0, &[]));
    for (client, options) in [("reader", 0), ("writer", 0b100)] {
        file.client(client, "", NEVER, 0);
        file.subscription(client, "t", options);
    }
    file.delivery("writer", 4, 9, [2, 7, 0]);
    file.delivery("reader", 1, 7, [2, 9, 1]);
    file.delivery("reader", 2, 8, [1, 3, 1]);
    file.delivery("reader", 3, 9, [1, QUEUED, 1]);
    let (tally, recovered) = file.import(None);
    // The writer's message is retained and waits for the reader, but not for the writer, who has set No Local.
    assert_eq!((tally.retained, tally.waiting), (1, 3));
    assert_eq!(recovered.sessions.iter().map(|it| &it.places[..]).collect::<Vec<_>>(), [&[1, 2][..], &[]]);
}

#[test]
fn other_files_are_refused() {
    let check = |bytes: &[u8], expected| assert_eq!(Database::parse(bytes).err(), expected);
    let mut file = File::new();
    check(b"", None);
    check(b"SQLite format 3\0", Some(DatabaseError::Foreign));
    check(&[MAGIC, &[0, 0, 0, 0, 0, 0, 0, 4]].concat(), Some(DatabaseError::Format(4)));
    file.client("c", "ann", 1, 0);
    (24..file.bytes.len()).for_each(|len| check(&file.bytes[..len], Some(DatabaseError::Damaged(23))));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn files_of_every_machine_are_read_back(
        is_big_endian: bool,
        is_padded: bool,
        entries in vec(("[a-zé]{1,9}", "[a-z]{0,9}", vec(any::<u8>(), 1..40), 1..u64::from(u32::MAX / 2)), 0..8),
    ) {
        let mut file = File { is_big_endian, is_padded, ..File::new() };
        for (key, (name, user, payload, left)) in (1..).zip(&entries) {
            file.message(key, name, payload, NOW_SECONDS + left, &[]);
            file.client(name, user, 60, NOW_SECONDS + left);
            file.delivery(name, key, 1, [1, QUEUED, 1]);
        }
        let database = Database::parse(&file.bytes).unwrap();
        prop_assert_eq!(file.contents(None).tally.waiting, entries.len());
        for ((name, user, payload, left), (client, delivery)) in entries.iter().zip(database.clients.iter().zip(&database.deliveries)) {
            let (message, end) = (&database.messages[&delivery.message], Some(NOW_SECONDS + left));
            prop_assert_eq!((client.id, client.user, client.ends_at), (name.as_bytes(), user.as_bytes(), end));
            prop_assert_eq!((message.topic, message.payload, message.expires_at), (name.as_bytes(), &payload[..], end));
            prop_assert_eq!((delivery.stage, delivery.subscription_id), (Stage::Queued, Some(300)));
        }
    }
}
