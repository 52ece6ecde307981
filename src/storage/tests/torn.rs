//! Torn writes: after a kill or power failure during a commit, any part of the commit may be on disk.

use tempfile::TempDir;

use super::{all, batch};
use crate::disk::Disk;
use crate::engine::Engine;
use crate::torn::{Journal, Written};

/// A temporary directory, in memory if possible so that syncs are free. These tests construct the
/// post-failure state themselves.
pub(crate) fn directory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// For any part written, the store keeps its previous contents, is not reported as damaged, and accepts
/// writes again.
#[test]
fn torn_commit_is_rolled_back() {
    let directory = directory();
    let open = || Disk::open(directory.path()).unwrap();
    let mut disk = open();
    disk.commit(&batch(&[("k1", Some("one")), ("k2", Some("two"))]), true).unwrap();
    let journal = Journal::of(directory.path());
    let before = journal.read();
    let old = all(&mut disk);
    disk.commit(&batch(&[("k1", None), ("k2", Some("new")), ("k3", Some("three"))]), true).unwrap();
    let new = all(&mut disk);
    drop(disk);
    let whole = journal.read().bytes;

    let check = |bytes: Vec<u8>, room, what: &str| {
        let is_whole = bytes == whole;
        journal.write(&Written { bytes, ..before.clone() }, room);
        let mut disk = open();
        assert!(all(&mut disk) == if is_whole { new.clone() } else { old.clone() }, "{what}");
        disk.commit(&batch(&[("k4", Some("four"))]), true).unwrap();
        drop(disk);
        assert!(all(&mut open()).iter().any(|(key, _)| key == "k4"), "{what}: what is written then is lost");
    };
    let start = before.bytes.len();
    for end in start..=whole.len() {
        check(whole[..end].to_vec(), false, &format!("its first {} bytes", end - start));
        check(whole[..end].to_vec(), true, &format!("its first {} bytes, and room", end - start));
    }
    // After a power failure later pages may be there without earlier ones.
    for from in (start..whole.len()).step_by(11) {
        let (mut bytes, to) = (whole.clone(), whole.len().min(from + 16));
        bytes[from..to].fill(0);
        check(bytes, true, &format!("without its bytes from {}", from - start));
    }
}
