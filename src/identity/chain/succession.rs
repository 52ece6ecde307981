//! Finds for each source of a reloaded configuration the earlier one that it continues. Sans-io.
//!
//! Names are not enough: an unnamed source is called after its place, so a new one above it takes its name. Its
//! connected clients would then get the permissions of the new source.

use crate::settings::SourceSettings;

/// Returns for each of the `new` sources the index of its predecessor among the `old` ones.
pub(super) fn predecessors(old: &[&SourceSettings], new: &[SourceSettings]) -> Vec<Option<usize>> {
    // The surest likeness comes first. `Debug` has all settings of a type except its secrets.
    let likenesses: [fn(&SourceSettings) -> String; 5] = [
        |it| format!("{:?}", (&it.own, &it.common.name)),
        |it| format!("{:?}", it.own),
        |it| format!("{:?}", (it.own.location(), &it.common.name)),
        |it| it.own.location(),
        |it| it.common.name.to_string(),
    ];
    let mut found = vec![None; new.len()];
    for likeness in likenesses {
        let mark = |it: &SourceSettings| (it.common.type_name, likeness(it));
        let old: Vec<_> = old.iter().map(|it| mark(it)).collect();
        for (place, own) in new.iter().map(mark).enumerate() {
            let is_free = |index: &usize| old[*index] == own && !found.contains(&Some(*index));
            found[place] = found[place].or_else(|| (0..old.len()).find(is_free));
        }
    }
    found
}
