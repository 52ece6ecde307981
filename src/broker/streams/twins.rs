//! Messages that are in a stream twice, because they were in transit when a partition began and both sides sealed them.

use std::collections::BTreeMap;

use super::index::{Seek, Twins};
use super::log::StreamLog;
use super::stream::READ_BYTES_MAX;

/// The part of each run that is searched, from the position at which two runs part.
const SEARCHED_BYTES_MAX: usize = 8 << 20;
/// Most ranges of twins, and most pairs of runs that are compared. The newest count.
const TWINS_MAX: usize = 256;
const FORKS_MAX: usize = 16;

/// Finds the twins in the runs that have positions in common.
pub(super) async fn find(log: &StreamLog) -> Vec<Twins> {
    let runs = log.index.lock().outline().runs;
    let mut forks = Vec::new();
    for (at, later) in runs.iter().enumerate().rev() {
        let beside = runs[..at].iter().filter(|it| later.first < it.end && it.first < later.end);
        forks.extend(beside.map(|it| ([it.run, later.run], later.first)));
    }
    forks.truncate(FORKS_MAX);
    let mut twins: Vec<Twins> = Vec::new();
    for (runs, from) in forks {
        let earlier = BTreeMap::from_iter(tags(log, runs[0], from).await);
        for (tag, position) in tags(log, runs[1], from).await {
            let Some(firsts) = earlier.get(&tag).map(|it| [*it, position]) else { continue };
            match twins.last_mut() {
                Some(last) if last.runs == runs && last.firsts.map(|it| it + last.count) == firsts => {
                    last.count += 1
                }
                _ => twins.push(Twins { runs, firsts, count: 1 }),
            }
        }
    }
    twins.truncate(TWINS_MAX);
    twins
}

/// The tags of a run's messages from a position on, each with its position.
async fn tags(log: &StreamLog, run: u64, from: u64) -> Vec<(u64, u64)> {
    let (mut tags, mut seek, mut bytes) = (Vec::new(), Seek { run, position: from, since_us: 0 }, 0);
    while bytes < SEARCHED_BYTES_MAX {
        let found = log.index.lock().find(seek, READ_BYTES_MAX);
        let Some(segments) = log.read(&found).await.filter(|it| !it.is_empty()) else { break };
        for mut segment in segments {
            (seek.position, bytes) = (segment.extent.end, bytes + segment.weight());
            segment.consume(|position, record| {
                tags.extend(
                    (from <= position && record.head.tag != 0).then_some((record.head.tag, position)),
                );
                true
            });
        }
    }
    tags
}
