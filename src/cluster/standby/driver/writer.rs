//! The frames about standbys that this node writes to a control connection.

use std::sync::atomic::Ordering;

use super::StandbyDriver;
use super::questions::Questions;
use crate::feature::ControlWriter;
use crate::frame::ControlFrame;
use crate::frame::feature_bits::FEATURE_COPIED;
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::standby::frame::{
    DiskReport, FEATURE_REPLICA_FILES, FEATURE_SEAL, FEATURE_ZONE, Progress, Question, StandbyFrame,
};

/// Writes the frames of standbys to one connection.
pub(super) struct StandbyWriter<'a> {
    driver: &'a StandbyDriver,
    link: &'a Link,
    /// The peer's incarnation.
    life: u64,
    /// Whether either end wants standbys.
    is_used: bool,
    /// Whether restored replicas have yet to be announced on this connection.
    has_notices: bool,
    told: Option<Progress>,
    /// The stream and the state in the last shortage that was written.
    told_cut: Option<(u64, bool)>,
    /// The last disk report that was written; `None` if the peer does not know them.
    told_disk: Option<DiskReport>,
    is_dismissed: bool,
}

impl<'a> StandbyWriter<'a> {
    /// Queues the questions with which a connection begins.
    pub(super) fn open(driver: &'a StandbyDriver, link: &'a Link, peer: &Hello) -> Self {
        driver.questions.set_open(link, true);
        driver.sender.on_connection(link.peer);
        let is_used = 1 < driver.context.settings.copies || peer.features & FEATURE_COPIED != 0;
        if is_used && peer.features & FEATURE_ZONE != 0 {
            driver.questions.tell(&[link.peer], &Question::Zone(driver.context.settings.zone.clone()));
        }
        if peer.features & FEATURE_SEAL != 0 {
            driver.sealer.on_connection(link.peer);
        }
        let announced = driver.replicas.announced();
        let has_notices = !announced.is_empty();
        driver.adopter.announce_restored(&[link.peer], announced);
        Self {
            driver,
            link,
            life: peer.incarnation,
            is_used,
            has_notices,
            told: None,
            told_cut: None,
            told_disk: (peer.features & FEATURE_REPLICA_FILES != 0).then(DiskReport::default),
            is_dismissed: false,
        }
    }
}

impl ControlWriter for StandbyWriter<'_> {
    fn write_before_routes(&mut self, _ping: Option<u64>, out: &mut Vec<u8>) -> Result<(), LinkError> {
        // A starting peer may become ready as soon as it has the routes.
        if std::mem::take(&mut self.has_notices) {
            Questions::write(self.link, out)?;
        }
        Ok(())
    }

    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let Self { driver, link, life, .. } = *self;
        if self.is_used {
            let is_retiring = driver.is_retiring.load(Ordering::Acquire);
            let (progress, shortage) = driver.replicas.report((link.peer, life));
            if let Some(shortage) = shortage {
                let state = (shortage.stream, shortage.is_cut);
                if self.told_cut.replace(state) != Some(state) || !shortage.wanted.is_empty() {
                    StandbyFrame::Shortage(shortage).encode(out)?;
                }
            }
            let progress = Progress { is_retiring, ..progress };
            if self.told.replace(progress) != Some(progress) {
                StandbyFrame::Progress(progress).encode(out)?;
            }
            if let Some(told) = &mut self.told_disk {
                let misses_sessions = driver.missing.are_known_here();
                let report = DiskReport { misses_sessions, ..driver.replicas.disk_report((link.peer, life)) };
                if std::mem::replace(told, report) != report {
                    StandbyFrame::DiskReport(report).encode(out)?;
                }
            }
            if let Some(is_spare) = driver.sender.write(link.peer, life, out)?
                && !std::mem::replace(&mut self.is_dismissed, is_spare)
                && is_spare
            {
                StandbyFrame::Dismiss.encode(out)?;
            }
        }
        Ok(Questions::write(link, out)?)
    }
}

impl Drop for StandbyWriter<'_> {
    fn drop(&mut self) {
        self.driver.questions.set_open(self.link, false);
    }
}
