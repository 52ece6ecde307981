//! The latest commits that Redis has confirmed, for a replica that takes over without them. Sans-io.

use std::collections::VecDeque;

/// The memory for commits. The newest is kept even if it is larger.
const BYTES_MAX: usize = 32 << 20;
/// The memory of a commit beside its changes, roughly.
const COMMIT_BYTES: usize = 128;

/// All confirmed commits after some number, each with its encoded changes.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// The last confirmed commit that is not kept.
    floor: u64,
    commits: VecDeque<(u64, Vec<Vec<u8>>)>,
    bytes: usize,
}

impl Tail {
    /// Begins behind a commit that cannot be repeated.
    pub(crate) fn behind(floor: u64) -> Self {
        Self { floor, ..Self::default() }
    }

    pub(crate) fn push(&mut self, number: u64, mut chunks: Vec<Vec<u8>>) {
        chunks.iter_mut().for_each(Vec::shrink_to_fit);
        self.bytes += size(&chunks);
        while BYTES_MAX < self.bytes
            && let Some((oldest, chunks)) = self.commits.pop_front()
        {
            (self.floor, self.bytes) = (oldest, self.bytes - size(&chunks));
        }
        self.commits.push_back((number, chunks));
    }

    /// The number of commits that a store which ends with commit `last` lacks, and their changes in order. Returns
    /// `None` if they are not all kept.
    pub(crate) fn after(&self, last: u64) -> Option<(usize, Vec<u8>)> {
        let lacking = self.commits.range(self.commits.partition_point(|(number, _)| *number <= last)..);
        let changes =
            || lacking.clone().flat_map(|(_, chunks)| chunks).map(Vec::as_slice).collect::<Vec<_>>();
        (self.floor <= last).then(|| (lacking.len(), changes().concat()))
    }
}

fn size(chunks: &[Vec<u8>]) -> usize {
    COMMIT_BYTES + chunks.iter().map(Vec::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_filled_whole_or_not_at_all() {
        let mut tail = Tail::behind(3);
        tail.push(4, vec![b"a".to_vec(), b"b".to_vec()]);
        tail.push(6, vec![b"c".to_vec()]);
        let (both, last) = (Some((2, b"abc".to_vec())), Some((1, b"c".to_vec())));
        assert_eq!([2, 3, 4, 5].map(|it| tail.after(it)), [None, both, last.clone(), last]);
        tail.push(7, vec![vec![0; BYTES_MAX]]);
        assert_eq!([5, 6].map(|it| tail.after(it).map(|(count, _)| count)), [None, Some(1)]);
    }
}
