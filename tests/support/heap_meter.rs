//! Measures the memory that a node's process has allocated, by preloading `heap_meter.c` into it.
//!
//! The resident size is no substitute. It includes a varying part of the mapped binary, and freed pages that the
//! allocator keeps, and it misses memory that is allocated but not yet written.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::node::Spec;

/// Any running node has allocated more than this.
const NODE_BYTES_MIN: u64 = 128 << 10;

/// The meter of one node. Each start of the node resets it.
#[derive(Debug)]
pub(crate) struct HeapMeter {
    directory: TempDir,
}

impl HeapMeter {
    pub(crate) fn new() -> Self {
        Self::build(&[])
    }

    /// Also makes the node's store flush its memtables slowly.
    pub(crate) fn with_slow_flushes() -> Self {
        Self::build(&["slow_flushes.c"])
    }

    /// Also lets the disk hang while the file that the variable `HANGING_DISK_FILE` names exists.
    pub(crate) fn with_hanging_disk() -> Self {
        Self::build(&["hanging_disk.c"])
    }

    fn build(other_sources: &[&str]) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
        let built = Command::new("cc")
            .args(["-O2", "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-shared", "-fPIC", "-o"])
            .arg(directory.path().join("libheap_meter.so"))
            .arg("heap_meter.c")
            .args(other_sources)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support"))
            .output();
        assert!(built.as_ref().is_ok_and(|it| it.status.success()), "{built:?}");
        Self { directory }
    }

    pub(crate) fn attach(&self, spec: &mut Spec) {
        let directory = self.directory.path().display();
        // A path in LD_PRELOAD cannot contain a space.
        spec.environment.extend([
            ("LD_LIBRARY_PATH".to_owned(), directory.to_string()),
            ("LD_PRELOAD".to_owned(), "libheap_meter.so".to_owned()),
            ("HEAP_METER_FILE".to_owned(), format!("{directory}/counts")),
        ]);
    }

    #[track_caller]
    pub(crate) fn current_bytes(&self) -> u64 {
        self.read(0)
    }

    /// The highest value since the node's last start.
    #[track_caller]
    pub(crate) fn peak_bytes(&self) -> u64 {
        self.read(1)
    }

    #[track_caller]
    fn read(&self, index: usize) -> u64 {
        let counts = fs::read(self.directory.path().join("counts")).expect("the node has loaded the meter");
        let bytes = u64::from_ne_bytes(counts.as_chunks().0[index]);
        assert!(
            NODE_BYTES_MIN < bytes,
            "only {bytes} bytes were counted: build without the feature jemalloc"
        );
        bytes
    }
}
