//! The faults of the other persistence tests, with a real Redis as the store.

use flockmq_redis_store::RedisStore;
use flockmq_redis_store::test_server::TestServer;

use super::{Trouble, suffer_on};

#[test]
fn acknowledged_messages_survive_a_crash_or_an_error_at_any_commit() {
    // In memory if possible, so that syncs are free.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let redis = TestServer::start(directory.path(), 0, "");
    let mut points = 0;
    for (script, errors, is_kept) in
        [(0, None, false), (1, None, true), (40, Some(1), true), (60, Some(3), false)]
    {
        let is_left = |after: &usize| {
            let open = || RedisStore::open(redis.settings(&format!("{script}-{after}"))).unwrap();
            suffer_on(open(), open, script, Trouble { after: *after, errors, is_kept })
        };
        points += (1..).take_while(is_left).count();
    }
    assert!(50 < points, "only {points} commits of all scripts had trouble");
}
