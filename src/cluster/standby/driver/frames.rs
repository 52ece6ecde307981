//! Hands each frame of a peer to the part of the driver that handles it.

use std::sync::atomic::Ordering;

use flockmq_mqtt::seeded_bugs::{self, Bug};

use super::{StandbyDriver, missing};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::standby::frame::StandbyFrame;

pub(super) fn receive(
    driver: &StandbyDriver,
    link: &Link,
    from: &Hello,
    frame: StandbyFrame,
) -> Result<(), LinkError> {
    let owner = (from.node, from.incarnation);
    match frame {
        StandbyFrame::Log { stream, before, piece } => {
            link.queue.log_stream.store(stream, Ordering::Relaxed);
            if !driver.sealer.admits(owner, &piece) {
                return Err(LinkError::Sealed);
            }
            if driver.replicas.on_piece(link, from, stream, before, piece)? {
                link.wake_control();
            }
        }
        StandbyFrame::Progress(progress) => driver.sender.on_progress(from.node, from.incarnation, progress),
        StandbyFrame::Shortage(shortage) => driver.sender.on_shortage(from.node, from.incarnation, shortage),
        StandbyFrame::DiskReport(report) => {
            missing::on_reported(link, report.misses_sessions);
            driver.sender.on_disk_report(from.node, from.incarnation, report);
        }
        StandbyFrame::Dismiss => {
            link.queue.log_stream.store(0, Ordering::Relaxed);
            match driver.is_retiring.load(Ordering::Acquire) && !seeded_bugs::has(Bug::RetiredFileDeleted) {
                true => driver.replicas.dismiss_but_keep_file(owner),
                false => driver.replicas.discard(owner),
            }
        }
        StandbyFrame::Question(piece) => driver.questions.on_piece(link, piece)?,
        StandbyFrame::Answer(number, answer) => driver.questions.on_answer(from.node, number, answer),
    }
    driver.context.ticker.on_activity();
    driver.heard.wake();
    Ok(())
}
