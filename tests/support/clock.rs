//! A fake wall clock for one node (libfaketime), which the test can set.

use std::path::PathBuf;

use tempfile::TempDir;

/// A fake clock, valid until dropped.
pub(crate) struct Clock {
    directory: TempDir,
    library: PathBuf,
}

impl Clock {
    /// Creates a clock with no offset.
    pub(crate) fn new() -> Self {
        let libraries = std::fs::read_dir("/usr/lib").expect("there are libraries").filter_map(Result::ok);
        let mut libraries = libraries.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        let library = libraries.find(|it| it.exists()).expect("scripts/setup-tests installs libfaketime");
        let clock = Self { directory: tempfile::tempdir().expect("there is room"), library };
        clock.set("+0");
        clock
    }

    /// Sets the offset from real time, such as `-1h` or `+2y`.
    pub(crate) fn set(&self, offset: &str) {
        // A node reads the file at each look at the clock, and a truncated one would give it the real time.
        let draft = self.file().with_extension("new");
        std::fs::write(&draft, offset).expect("there is room");
        std::fs::rename(draft, self.file()).expect("the clock can be set");
    }

    /// Environment variables that make a node use this clock.
    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        let variables = [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file().display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        variables.map(|(name, value)| (name.to_owned(), value)).to_vec()
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("clock")
    }
}
