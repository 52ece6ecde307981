//! Corrupts the files of a stopped node: a flipped bit, a zeroed sector or a truncation.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::chance::Chance;

/// The sector size: the unit that a disk loses.
const SECTOR: usize = 512;

/// Corrupts the written part of one file under `folder`. With `only_ends`, truncates a journal. Returns a
/// description of the damage.
pub(super) fn damage(folder: &Path, only_ends: bool, chance: &mut Chance) -> Result<String> {
    let mut files = Vec::new();
    collect(folder, &mut files)?;
    files.sort();
    // Most of what a node keeps is in its journals.
    let is_journal = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "jnl");
    let journals: Vec<PathBuf> = files.iter().filter(|path| is_journal(path)).cloned().collect();
    let files = if (only_ends || chance.happens(0.7)) && !journals.is_empty() { journals } else { files };
    ensure!(!files.is_empty(), "{} has no files to damage", folder.display());
    let path = &files[chance.below(files.len())];
    let mut bytes = fs::read(path)?;
    // Journals are preallocated, so skip the trailing zeros.
    let written = bytes.iter().rposition(|byte| *byte != 0).map_or(bytes.len(), |last| last + 1);
    let place = chance.below(written);
    let file = OpenOptions::new().write(true).open(path)?;
    let how = match chance.below(3) {
        0 if !only_ends => {
            bytes[place] ^= 1 << chance.below(8);
            file.write_all_at(&bytes[place..=place], place as u64)?;
            "one bit changed"
        }
        1 if !only_ends => {
            let sector = place - place % SECTOR;
            file.write_all_at(&vec![0; SECTOR.min(bytes.len() - sector)], sector as u64)?;
            "a sector lost"
        }
        _ => {
            file.set_len(place as u64)?;
            "cut off"
        }
    };
    let name = path.strip_prefix(folder).unwrap_or(path).display();
    Ok(format!("{name}: {how} at {place} of {written}"))
}

/// All files that have something in them.
fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), files)?;
        } else if entry.metadata()?.len() > 0 {
            files.push(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::chance::Chance;

    #[test]
    fn damage_changes_one_file_where_something_was_written() {
        let folder = std::env::temp_dir().join(format!("jepsen-harm-{}", std::process::id()));
        for seed in 0..60 {
            fs::create_dir_all(folder.join("below")).expect("a folder for this test");
            let journal = [vec![7; 2_000], vec![0; 5_000]].concat();
            fs::write(folder.join("0.jnl"), &journal).expect("a file");
            fs::write(folder.join("below/table"), [9; 700]).expect("a file");
            super::damage(&folder, false, &mut Chance::new(seed, "")).expect("there is something to damage");
            let changed = fs::read(folder.join("0.jnl")).expect("it is there") != journal;
            let other = fs::read(folder.join("below/table")).expect("it is there") != [9; 700];
            assert!(changed != other, "seed {seed}");
        }
        fs::remove_dir_all(folder).expect("it is this test's");
    }
}
