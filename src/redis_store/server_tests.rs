//! The store against a real Redis.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use flockmq_storage::{Batch, Engine, EngineError, Memory, RemoteStore as _, RollbackCounters};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use redis::{Cmd, Parser};
use tempfile::TempDir;

use super::test_server::TestServer;
use super::{Fsync, RedisStore, Settings};

fn start() -> (TempDir, TestServer, RedisStore) {
    let directory = tempfile::tempdir().unwrap();
    let redis = TestServer::start(directory.path(), 0, "");
    let store = RedisStore::open(redis.settings("n")).unwrap();
    (directory, redis, store)
}

fn put(store: &mut RedisStore, value: &[u8]) -> Result<(), EngineError> {
    let mut batch = Batch::default();
    batch.put(b"k".to_vec(), value.to_vec());
    store.commit(&batch, true)
}

fn entries(engine: &mut dyn Engine, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    engine.scan(prefix, &mut |key, value| found.push((key.to_vec(), value.to_vec()))).unwrap();
    found
}

#[track_caller]
fn check_error<T>(outcome: Result<T, EngineError>, expected: &str) {
    let error = outcome.map(drop).expect_err(expected);
    assert!(error.0.contains(expected), "{error}");
}

#[test]
fn large_commits_and_values_read_as_from_an_ordered_map_after_a_kill() {
    let (_directory, mut redis, mut store) = start();
    let (mut model, mut random, mut keys) = (Memory::default(), StdRng::seed_from_u64(1), Vec::new());
    for round in 0..2 {
        let mut batch = Batch::default();
        for _ in 0..20_000 {
            let len = random.random_range(1..12);
            let key: Vec<u8> = (0..len).map(|_| [0, 1, b'(', 254, 255][random.random_range(0..5)]).collect();
            keys.push(key.clone());
            match random.random_range(0..4) {
                3 => batch.remove(key),
                len => batch.put(key, vec![round; len]),
            }
        }
        batch.put(vec![1, round], vec![round; 5 << 20]);
        store.commit(&batch, true).unwrap();
        model.commit(&batch, true).unwrap();
        redis.restart();
    }
    for prefix in [&[][..], &[0, 255], &[254, 0], &[255, 255], &[7]] {
        assert!(entries(&mut store, prefix) == entries(&mut model, prefix), "{prefix:?}");
    }
    keys.truncate(2_000);
    keys.sort();
    keys.dedup();
    assert!(store.get_all(&keys).unwrap() == model.get_all(&keys).unwrap());
}

#[test]
fn an_owner_whose_lease_has_ended_is_fenced_by_the_next() {
    let (_directory, redis, mut first) = start();
    put(&mut first, b"first").unwrap();
    redis.run("DEL flockmq:{n}:lease");
    let mut second = RedisStore::open(redis.settings("n")).unwrap();
    check_error(put(&mut first, b"late"), "another process");
    check_error(first.get(b"k"), "another process");
    check_error(first.write_access(0, b"late"), "another process");
    assert!(!first.heartbeat(1).unwrap() && second.heartbeat(1).unwrap());
    assert_eq!(second.get(b"k").unwrap().unwrap(), b"first");
    assert_eq!(RedisStore::open(redis.settings("other")).unwrap().get(b"k").unwrap(), None);
}

#[test]
fn lost_commits_and_deleted_keys_are_damage() {
    let (_directory, redis, mut store) = start();
    put(&mut store, b"1").unwrap();
    // The first commit has taken the store over, and is never repeated.
    redis.run("HINCRBY flockmq:{n}:meta commit -2");
    check_error(put(&mut store, b"2"), "ends with commit 0 and had confirmed commit 2");
    redis.run("HINCRBY flockmq:{n}:meta commit 2");
    put(&mut store, b"2").unwrap();
    redis.run("DEL flockmq:{n}:values");
    check_error(store.get(b"k"), "damaged");
    check_error(RedisStore::open(redis.settings("n")), "damaged");
    assert!(RedisStore::inspect(redis.settings("n")).unwrap().header().damage.is_some());
    redis.run("FLUSHALL");
    check_error(store.get(b"k"), "ends with commit 0");
}

#[test]
fn commits_that_a_failover_has_lost_are_restored_unless_the_store_has_a_new_owner() {
    let (_directory, redis, mut store) = start();
    let counters = RollbackCounters::default();
    store.count_rollbacks(counters.clone());
    put(&mut store, b"1").unwrap();
    store.write_access(0, b"a").unwrap();
    redis.replicate();
    let mut batch = Batch::default();
    batch.remove(b"k".to_vec());
    batch.put(b"l".to_vec(), b"2".to_vec());
    store.commit(&batch, true).unwrap();
    store.write_access(1, b"b").unwrap();
    for restored in [2, 4] {
        redis.fail_over();
        assert!(store.heartbeat(1).unwrap());
        assert_eq!(entries(&mut store, &[]), [(b"l".to_vec(), b"2".to_vec())]);
        assert_eq!((store.access().unwrap(), counters.restored.get()), (b"ab".to_vec(), restored));
    }

    redis.fail_over();
    let mut second = RedisStore::open(redis.settings("n")).unwrap();
    check_error(put(&mut store, b"late"), "another process");
    assert!(!store.heartbeat(1).unwrap());
    assert_eq!(entries(&mut second, &[]), [(b"k".to_vec(), b"1".to_vec())]);
}

/// Relays one connection, and cuts it at a request that ends with `mark`. Returns that request.
fn relay(listener: &TcpListener, port: u16, mark: &[u8], is_delivered: bool) -> Vec<u8> {
    let (mut client, _) = listener.accept().unwrap();
    let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let mut answer = vec![0; 1 << 16];
    while let Ok(request) = Parser::new().parse_value(&client) {
        let words: Vec<Vec<u8>> = redis::from_redis_value(request).unwrap();
        let (request, is_cut) =
            (Cmd::new().arg(&words).get_packed_command(), words.last().unwrap().ends_with(mark));
        let mut len = 0;
        if is_delivered || !is_cut {
            (&server).write_all(&request).unwrap();
            len = (&server).read(&mut answer).unwrap();
        }
        if is_cut {
            return request;
        }
        client.write_all(&answer[..len]).unwrap();
    }
    Vec::new()
}

#[test]
fn a_commit_without_an_answer_is_no_damage_and_cannot_undo_a_later_one() {
    let (_directory, redis, _) = start();
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), redis.port);
    let mut settings = redis.settings("relayed");
    settings.server = TestServer::connector(listener.local_addr().unwrap().port());
    let [_, delayed, _] = std::thread::scope(|scope| {
        let cut = scope
            .spawn(|| [true, false, true].map(|is_delivered| relay(&listener, port, b"old", is_delivered)));
        let mut store = RedisStore::open(settings).unwrap();
        let outcomes = (put(&mut store, b"old"), put(&mut store, b"new"));
        drop(store);
        check_error(outcomes.0, "connection was lost");
        outcomes.1.unwrap();
        cut.join().unwrap()
    });
    let mut late = TcpStream::connect(("127.0.0.1", port)).unwrap();
    late.write_all(&delayed).unwrap();
    assert!(format!("{:?}", Parser::new().parse_value(&late)).contains("overtaken"));
    assert_eq!(RedisStore::open(redis.settings("relayed")).unwrap().get(b"k").unwrap().unwrap(), b"new");
}

#[test]
fn a_redis_that_may_lose_data_is_refused() {
    let (_directory, redis, _) = start();
    let open = |fsync| RedisStore::open(Settings { fsync, ..redis.settings("other") });
    for setting in ["no-appendfsync-on-rewrite yes", "appendonly no", "appendfsync everysec"] {
        redis.run(&format!("CONFIG SET {setting}"));
        check_error(open(Fsync::Verified), setting);
        check_error(open(Fsync::Assumed), setting);
        open(Fsync::Optional).unwrap();
    }
    redis.run("ACL SETUSER default -config");
    check_error(open(Fsync::Verified), "assume_fsync");
    open(Fsync::Assumed).unwrap();
    redis.run("ACL SETUSER default +config|set");
    redis.run("CONFIG SET maxmemory-policy allkeys-lru");
    check_error(open(Fsync::Optional), "noeviction");
}

#[test]
fn a_full_redis_is_a_shortage_and_can_be_emptied() {
    let (_directory, redis, mut store) = start();
    put(&mut store, &vec![1; 8 << 20]).unwrap();
    redis.run("CONFIG SET maxmemory 6mb");
    assert!(store.tend().shortage.is_some());
    put(&mut store, b"small").unwrap();
    // Redis shrinks the buffer of a large request only after a while.
    assert!((0..600).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        store.tend().shortage.is_none()
    }));
}

#[test]
fn an_interrupted_import_is_damage_until_it_is_repeated() {
    let (_directory, redis, mut store) = start();
    store.begin_import().unwrap();
    put(&mut store, b"half").unwrap();
    drop(store);
    let mut store = RedisStore::open(redis.settings("n")).unwrap();
    assert!(store.header().damage.is_some());
    store.begin_import().unwrap();
    assert_eq!(store.get(b"k").unwrap(), None);
}

#[test]
fn a_store_that_is_set_aside_keeps_only_its_access() {
    let (_directory, redis, mut store) = start();
    put(&mut store, b"1").unwrap();
    for (offset, bytes) in [(0, "longer"), (0, "ab"), (2, "c"), (2, "c")] {
        store.write_access(offset, bytes.as_bytes()).unwrap();
    }
    redis.run(&format!("RENAME {} elsewhere", store.set_aside(5).unwrap()));
    assert!(entries(&mut store, &[]).is_empty());
    assert_eq!(store.access().unwrap(), b"abc");
}
