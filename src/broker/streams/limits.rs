//! The limits under which a stream is kept. They are stored with it, so that no single node lowers them. Sans-io.

use serde::{Deserialize, Serialize};

use super::segment::{Extent, Segment, append};
use super::settings::Retention;

/// The content of a stream's marker. Fields are only appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLimits {
    age_max_us: u64,
    bytes_max: u64,
    /// The largest automatic size among the nodes that have kept the stream; 0 under an explicit size.
    auto_bytes: u64,
}

impl StoredLimits {
    /// The limits of messages that came without any, as from an earlier release: they fit.
    pub(super) fn fitting(bytes: usize) -> Self {
        Self { age_max_us: u64::MAX, bytes_max: bytes as u64, auto_bytes: bytes as u64 }
    }

    /// Returns `None` for a marker of an earlier release.
    pub(super) fn of(marker: &Segment) -> Option<Self> {
        postcard::from_bytes(marker.note()?).ok()
    }

    /// Makes the marker that follows this extent.
    pub(super) fn marker_behind(self, last: Extent) -> Segment {
        let mut note = Vec::new();
        append(&mut note, &self);
        Segment::marker_behind(last, note)
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            age_max_us: self.age_max_us.max(other.age_max_us),
            bytes_max: self.bytes_max.max(other.bytes_max),
            auto_bytes: self.auto_bytes.max(other.auto_bytes),
        }
    }

    /// Applies a node's configuration. It raises limits at once, and lowers them only if all members have it.
    pub(super) fn under(self, own: Retention, is_auto: bool, is_agreed: impl FnOnce() -> bool) -> Self {
        let auto_bytes = if is_auto { self.auto_bytes.max(own.bytes_max as u64) } else { 0 };
        let wanted =
            Self { age_max_us: own.age_max_us, bytes_max: auto_bytes.max(own.bytes_max as u64), auto_bytes };
        let raised = self.merge(wanted);
        if raised == wanted || is_agreed() { wanted } else { raised }
    }

    /// The limits on a node that can hold at most `room` bytes.
    pub(super) fn within(self, room: usize) -> Retention {
        Retention { age_max_us: self.age_max_us, bytes_max: self.bytes_max.min(room as u64) as usize }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AUTO: bool = true;
    const AGREED: bool = true;

    /// A node's age, size, kind of size and agreement, and then the age and size that apply.
    type Step = (u64, usize, bool, bool, (u64, usize));

    #[track_caller]
    fn check(mut limits: StoredLimits, steps: &[Step]) {
        for (step, &(age_max_us, bytes_max, is_auto, is_agreed, expected)) in steps.iter().enumerate() {
            limits = limits.under(Retention { age_max_us, bytes_max }, is_auto, || is_agreed);
            let Retention { age_max_us, bytes_max } = limits.within(usize::MAX);
            assert_eq!((age_max_us, bytes_max), expected, "step {step}");
        }
    }

    #[test]
    fn an_automatic_size_only_grows_and_other_limits_shrink_by_agreement() {
        let steps = [
            (9, 64, AUTO, AGREED, (9, 64)),
            (9, 8, AUTO, AGREED, (9, 64)),
            (1, 4, !AUTO, !AGREED, (9, 64)),
            (9, 8, AUTO, AGREED, (9, 64)),
            (20, 99, !AUTO, !AGREED, (20, 99)),
            (1, 4, !AUTO, AGREED, (1, 4)),
            (1, 8, AUTO, AGREED, (1, 8)),
        ];
        check(StoredLimits::default(), &steps);
        check(
            StoredLimits::fitting(30),
            &[(9, 8, AUTO, !AGREED, (u64::MAX, 30)), (9, 8, AUTO, AGREED, (9, 30))],
        );
    }

    #[test]
    fn a_small_node_stops_the_growth_of_a_stream_and_refuses_publishers_only_far_beyond_it() {
        let retention = StoredLimits::fitting(1 << 30).within(100 << 20);
        assert_eq!(retention.bytes_max, 100 << 20);
        let queues = [(5_000, 300 << 20), (5_000, 364 << 20), (2 << 20, 0)];
        assert_eq!(queues.map(|it| retention.is_overrun(it)), [false, true, true]);
    }

    /// The example in docs/internals/streams.md.
    #[test]
    fn the_stored_marker_does_not_change() {
        let (limits, mut bytes) = (StoredLimits { age_max_us: 9, bytes_max: 64, auto_bytes: 8 }, Vec::new());
        limits.marker_behind(Extent { run: 7, end: 3, ..Extent::default() }).encode(&mut bytes);
        assert_eq!(bytes, b"\x81\x07\x03\x03\0\0\x03\x09\x40\x08");
        assert_eq!(StoredLimits::of(&Segment::take(&mut bytes.into()).unwrap()), Some(limits));
        assert_eq!(StoredLimits::of(&Segment::marker_behind(Extent::default(), Vec::new())), None);
    }
}
