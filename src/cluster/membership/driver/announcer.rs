//! The frames about membership that a dialed control connection sends: the first ones of each turn, and the last of all.

use super::MembershipDriver;
use crate::frame::feature_bits::FEATURE_VOTERS;
use crate::frame::{ControlFrame, FrameError};
use crate::link::Link;
use crate::link::handshake::Hello;
use crate::membership::frame::{FEATURE_CRASH_REPORTS, FEATURE_FACTS, FEATURE_PAST, MemberFrame};

/// The progress of one connection in telling its peer about forgotten nodes, other facts and this node's goodbye.
pub(crate) struct Announcer<'a> {
    membership: &'a MembershipDriver,
    link: &'a Link,
    told_forgotten: u64,
    told_facts: u64,
    told_vote: u64,
    told_crashes: u64,
    said_bye: bool,
}

impl<'a> Announcer<'a> {
    pub(crate) fn new(membership: &'a MembershipDriver, link: &'a Link) -> Self {
        Self {
            membership,
            link,
            told_forgotten: 0,
            told_facts: 0,
            told_vote: 0,
            told_crashes: 0,
            said_bye: false,
        }
    }

    /// The first frame after the greeting, for a peer that knows it.
    pub(crate) fn opening(&self, peer: &Hello) -> Option<MemberFrame> {
        let is_known = peer.features & FEATURE_PAST != 0;
        is_known.then(|| MemberFrame::EarlierLife(self.membership.earlier_life(self.link.peer)))
    }

    /// Appends this node's vote, the list of forgotten nodes, the other facts and the crash report, if they have changed.
    pub(crate) fn write_first(&mut self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        if self.link.has(FEATURE_VOTERS)
            && let Some(frame) = self.membership.voters().unsent_vote(&mut self.told_vote)
        {
            frame.encode(out)?;
        }
        self.membership.with_peers(|peers| {
            let version = peers.forgotten().version();
            if std::mem::replace(&mut self.told_forgotten, version) != version {
                MemberFrame::Forgotten(peers.forgotten().list()).encode(out)?;
            }
            let version = peers.facts_version();
            if std::mem::replace(&mut self.told_facts, version) != version && self.link.has(FEATURE_FACTS) {
                MemberFrame::Facts(peers.facts().clone()).encode(out)?;
            }
            if let Some((version, report)) = peers.crash_report()
                && self.link.has(FEATURE_CRASH_REPORTS)
                && std::mem::replace(&mut self.told_crashes, version) != version
            {
                MemberFrame::CrashReport(report.clone()).encode(out)?;
            }
            Ok(())
        })
    }

    /// Appends the goodbye, once, when this node leaves.
    pub(crate) fn write_last(&mut self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        if self.membership.is_leaving() && !self.said_bye {
            self.said_bye = true;
            MemberFrame::Bye.encode(out)?;
        }
        Ok(())
    }

    /// The frames that were appended so far have been sent.
    pub(crate) fn on_sent(&self) {
        if self.said_bye {
            self.link.said_bye();
        }
    }
}
