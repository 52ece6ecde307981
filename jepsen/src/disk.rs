//! A disk of a node's own, whose power can fail, and which can be full or slow: an XFS file system in a file.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::groups;
use crate::needs;

/// Slightly above the minimum size for mkfs.xfs.
const BYTES: u64 = 320 << 20;

/// The major number of loop devices.
const LOOP: u32 = 7;

/// A mounted file system. Dropping it unmounts it and removes its file.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    folder: PathBuf,
}

impl Disk {
    /// Makes a file system and mounts it at `folder`.
    pub(crate) fn new(folder: &Path) -> Result<Self> {
        let disk = Self { image: folder.with_extension("disk"), folder: folder.to_owned() };
        fs::create_dir_all(folder)?;
        File::create(&disk.image)?.set_len(BYTES)?;
        run("mkfs.xfs", &["-q".as_ref(), disk.image.as_ref()])?;
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        run("mount", &["-o".as_ref(), "loop".as_ref(), self.image.as_ref(), self.folder.as_ref()])
    }

    /// Simulates a power failure: further writes fail and unsynced data is lost.
    pub(crate) fn fail_power(&self) -> Result<()> {
        run("xfs_io", &["-x".as_ref(), "-c".as_ref(), "shutdown".as_ref(), self.folder.as_ref()])
    }

    /// Remounts the disk after a power failure. No process may have it open.
    pub(crate) fn return_power(&self) -> Result<()> {
        // A killed process releases its mounts with a delay. Until then, mounting returns the old, shut-down
        // file system, so retry.
        for _ in 0..200 {
            run("umount", &[self.folder.as_ref()])?;
            self.mount()?;
            if fs::write(self.folder.join("alive"), "").is_ok() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(25));
        }
        bail!("{} stays dead", self.folder.display())
    }

    /// Limits the disk's writes per second. `None` removes the limit.
    pub(crate) fn limit(&self, writes_per_s: Option<u64>) -> Result<()> {
        let device = fs::metadata(&self.folder)?.dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        // Without its mount the folder is on the machine's shared disk, which must not be throttled.
        ensure!(major == LOOP, "{} is not mounted", self.folder.display());
        let limit = format!("{major}:{minor} {}", writes_per_s.unwrap_or(0));
        let file = Path::new(groups::HOME).join("blkio/blkio.throttle.write_iops_device");
        fs::write(file, limit).context("a limit for a disk (control groups, version 1)")
    }

    /// Takes up all space that is left.
    pub(crate) fn fill(&self) -> Result<()> {
        let mut ballast = File::create(self.folder.join("ballast"))?;
        for size in [1 << 20, 4_096, 1] {
            let bytes = vec![0; size];
            // Write until a block of this size no longer fits.
            while ballast.write_all(&bytes).is_ok() {}
        }
        // An error here also means that the disk is full.
        let _ = ballast.sync_all();
        Ok(())
    }

    /// Frees the space taken by `fill`.
    pub(crate) fn empty(&self) -> Result<()> {
        Ok(fs::remove_file(self.folder.join("ballast"))?)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The limit would otherwise apply to the next loop device with this number.
        let _ = self.limit(None);
        if run("umount", &[self.folder.as_ref()]).is_ok() {
            let _ = fs::remove_file(&self.image);
        }
    }
}

fn run(program: &str, arguments: &[&Path]) -> Result<()> {
    let program = needs::program(program).context(program.to_owned())?;
    let output = Command::new(&program).args(arguments).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", program.display(), error.trim());
    Ok(())
}
