//! The file `invited/members`, in which releases up to 0.4.0 kept the addresses of the members that an invited node had met.
//!
//! The store has these addresses now, but not yet at the first start after an upgrade.

use std::path::Path;

use flockmq_runtime::files::read_at_most;

use super::Invited;

const FILE: &str = "members";
const FILE_BYTES_MAX: u64 = 64 << 10;
/// The most addresses that the file can have.
const ADDRESSES_MAX: usize = 16;

/// The addresses in the file. Without a readable file the node still has its seeds.
pub(crate) fn recorded_members(data_dir: &Path) -> Vec<String> {
    let path = Invited::stored(data_dir).map(|invited| invited.file().with_file_name(FILE));
    let bytes = path.and_then(|path| read_at_most(&path, FILE_BYTES_MAX).ok().flatten()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_whitespace().take(ADDRESSES_MAX).map(str::to_owned).collect()
}
