//! A store that is compacted while it is used, and stopped at any moment.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::batch::Batch;
use super::super::disk::{Disk, SEALED_MAX};
use super::super::engine::Engine;
use super::super::reserve::Reserve;
use super::torn;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(number: u16) -> Vec<u8> {
    // Prefixes that end in the highest byte, too.
    [&[b'a' + (number % 5) as u8][..], &[u8::MAX; 2][..usize::from(number % 3)], &number.to_be_bytes()]
        .concat()
}

fn all(disk: &mut Disk, prefix: &[u8]) -> Model {
    let mut found = Model::new();
    disk.scan(prefix, &mut |key, value| {
        assert_eq!(found.insert(key.to_vec(), value.to_vec()), None, "a key comes once");
    })
    .unwrap();
    found
}

/// Compares against a model under random writes, deletions, reads and restarts between compaction steps.
#[test]
fn compaction_preserves_the_store_contents() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let (directory, mut model) = (torn::directory(), Model::new());
        let mut disk = Disk::open(directory.path()).unwrap();
        let mut compactions = 0;
        for step in 0..120 {
            match random.random_range(0..6) {
                0 if random.random_range(0..4) == 0 => {
                    drop(disk);
                    disk = Disk::open(directory.path()).unwrap();
                }
                0 | 1 => {
                    let opened = disk.opened().unwrap();
                    compactions += usize::from(opened.keys.compact(&opened.database, 600).unwrap().is_none());
                }
                2 if step % 3 == 0 => disk.opened().unwrap().write_table(),
                _ => {
                    let mut batch = Batch::default();
                    for _ in 0..random.random_range(1..30) {
                        let (key, value) = (key(random.random_range(0..200)), vec![step as u8; 20]);
                        match random.random_range(0..2) {
                            0 => batch.put(key, value),
                            _ => batch.remove(key),
                        }
                    }
                    disk.commit(&batch, false).unwrap();
                    for (key, value) in batch.iter() {
                        match value {
                            Some(value) => _ = model.insert(key.to_vec(), value.to_vec()),
                            None => _ = model.remove(key),
                        }
                    }
                }
            }
            let prefix = &key(random.random_range(0..200))[..random.random_range(1..4)];
            let below: Model = model.clone().into_iter().filter(|(key, _)| key.starts_with(prefix)).collect();
            assert_eq!(all(&mut disk, prefix), below, "seed {seed}, step {step}, {prefix:?}");
            let keys: Vec<Vec<u8>> = model.keys().step_by(3).cloned().collect();
            let each: Vec<_> = keys.iter().map(|key| model.get(key).cloned()).collect();
            assert_eq!(keys.iter().map(|key| disk.get(key).unwrap()).collect::<Vec<_>>(), each);
        }
        assert!(0 < compactions, "seed {seed}");
    }
}

/// Without the bound, memory and journal would grow while the store's worker threads fall behind.
#[test]
fn commit_waits_until_the_workers_have_few_memtables_to_flush() {
    let directory = torn::directory();
    let (mut disk, mut model) = (Disk::open(directory.path()).unwrap(), Model::new());
    for round in 0..100 {
        let mut batch = Batch::default();
        for number in 0..20 {
            batch.put(key(number), vec![round; 20]);
            model.insert(key(number), vec![round; 20]);
        }
        disk.commit(&batch, false).unwrap();
        let keys = &disk.opened().unwrap().keys;
        let (memtables, _) = keys.pending();
        assert!(memtables <= SEALED_MAX, "{memtables} memtables wait in round {round}");
        keys.begin_flush().unwrap();
    }
    for (key, value) in model {
        assert_eq!(disk.get(&key).unwrap(), Some(value));
    }
}

/// No disk has room for this reserve, so the store runs without worker threads and compacts itself once.
#[test]
fn compaction_on_a_full_disk_deletes_the_files_of_the_old_keyspace() {
    let directory = torn::directory();
    let reserve = Reserve::open(directory.path(), Some(1 << 60)).unwrap();
    let (mut disk, mut batch) = (Disk::open_with(directory.path(), reserve).unwrap(), Batch::default());
    batch.put(key(1), vec![7]);
    disk.commit(&batch, false).unwrap();
    let opened = disk.opened().unwrap();
    opened.write_table();
    let old = opened.keys.sole_keyspace().unwrap().path().to_owned();
    assert!(old.exists());
    assert!((0..10).any(|_| !disk.tend().is_busy));
    assert!(!old.exists());
    assert_eq!(disk.get(&key(1)).unwrap(), Some(vec![7]));
}
