//! The records that a registry node keeps for one node.

use flockmq_mqtt::hashing::SplitMap;
use flockmq_mqtt::session::ClientId;

use super::RECORDS_MAX;
use super::frame::RegistryFrame;
use crate::stamp::Stamp;

/// Void records that are freed in one step: twice as many as a registry node gets in a tick.
const FREED_PER_STEP: usize = 16_384;

type Records = SplitMap<ClientId, Stamp>;

/// The records of earlier rounds, which are freed in steps.
#[derive(Debug, Default)]
pub(super) struct VoidRecords(Vec<<Records as IntoIterator>::IntoIter>);

impl VoidRecords {
    pub(super) fn add(&mut self, heard: Heard) {
        self.0.extend(
            [heard.records, heard.ended].into_iter().filter(|it| !it.is_empty()).map(Records::into_iter),
        );
    }

    pub(super) fn free_some(&mut self) {
        let mut left = FREED_PER_STEP;
        while 0 < left
            && let Some(records) = self.0.last_mut()
        {
            left -= records.by_ref().take(left).count();
            if 0 < left {
                self.0.pop();
            }
        }
    }
}

/// The registered sessions of one node.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// The registration round of these records. Earlier rounds are void.
    number: u64,
    /// The view in which the round was completed; 0 until then.
    view: u64,
    records: Records,
    /// Tombstones for sessions that ended during the round, so that records collected earlier do not restore
    /// them.
    ended: Records,
    /// Whether records were dropped at the limit.
    is_cut: bool,
}

impl Heard {
    pub(super) fn on_frame(&mut self, frame: RegistryFrame, void: &mut VoidRecords) {
        let (RegistryFrame::View { number, .. }
        | RegistryFrame::Records { number, .. }
        | RegistryFrame::Gone { number, .. }) = &frame
        else {
            return;
        };
        if *number < self.number {
            return;
        }
        if self.number < *number {
            void.add(std::mem::replace(self, Self { number: *number, ..Self::default() }));
        }
        match frame {
            RegistryFrame::View { view, .. } => {
                self.view = view;
                self.ended = Records::default();
            }
            RegistryFrame::Records { sessions, .. } => {
                sessions.into_iter().for_each(|(client, epoch)| self.add(client, epoch));
            }
            RegistryFrame::Gone { client, epoch, .. } => self.remove(client, epoch),
            _ => {}
        }
    }

    fn add(&mut self, client: ClientId, epoch: Stamp) {
        if self.ended.get(&client).is_some_and(|ended| epoch <= *ended) {
            return;
        }
        if RECORDS_MAX <= self.records.len() && !self.records.contains_key(&client) {
            self.is_cut = true;
            return;
        }
        let known = self.records.get_or_insert_with(client, || epoch);
        *known = epoch.max(*known);
    }

    fn remove(&mut self, client: ClientId, epoch: Stamp) {
        if self.records.get(&client).is_some_and(|known| *known <= epoch) {
            self.records.remove(&client);
        }
        if self.view != 0 {
            return;
        }
        if self.ended.len() < RECORDS_MAX {
            self.ended.insert(client, epoch);
        } else {
            self.is_cut = true;
        }
    }

    pub(super) fn has(&self, client: &ClientId) -> bool {
        self.records.contains_key(client)
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether the records are from this round and view.
    pub(super) fn is_in(&self, number: u64, view: u64) -> bool {
        self.number == number && self.is_told(view)
    }

    /// Whether the node has completed a round in this view.
    pub(super) fn is_told(&self, view: u64) -> bool {
        view != 0 && self.view == view
    }

    /// Whether the node has completed a round in this view and no record was dropped.
    pub(super) fn is_whole(&self, view: u64) -> bool {
        self.is_told(view) && !self.is_cut
    }

    /// The number of the round, if it is complete.
    pub(super) fn told_number(&self) -> Option<u64> {
        (self.view != 0).then_some(self.number)
    }
}
