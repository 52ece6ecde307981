//! Decides when an owner may release batches that no other node has confirmed.

/// The owner's count of its ticks without peers. Ticks stand still during its own pause, whatever its clocks do.
#[derive(Debug)]
pub(super) struct Solitude {
    ticks_max: u32,
    /// Ticks without a sign of life from any peer.
    unheard: u32,
    /// Ticks without a standby that confirms.
    unconfirmed: u32,
    /// Whether any peer could seal this node.
    may_be_sealed: bool,
    is_alone: bool,
}

impl Solitude {
    /// A node is alone until its first batch is confirmed.
    pub(super) fn new(ticks_max: u32) -> Self {
        Self { ticks_max, unheard: 0, unconfirmed: 0, may_be_sealed: true, is_alone: true }
    }

    pub(super) fn on_tick(&mut self, may_be_sealed: bool, has_heard: bool, has_standby: bool) {
        let count = |ticks: u32, is_over| if is_over { 0 } else { ticks.saturating_add(1) };
        (self.unheard, self.unconfirmed) =
            (count(self.unheard, has_heard), count(self.unconfirmed, has_standby));
        self.may_be_sealed = may_be_sealed;
        self.is_alone |= !may_be_sealed || self.ticks_max <= self.unheard.max(self.unconfirmed);
    }

    /// Begins the wait anew.
    pub(super) fn on_answer(&mut self) {
        (self.unheard, self.unconfirmed) = (0, 0);
    }

    pub(super) fn on_confirmed(&mut self) {
        self.on_answer();
        self.is_alone = !self.may_be_sealed;
    }

    /// Whether the next confirmation ends the solitude.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.is_alone && self.may_be_sealed
    }

    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }
}
