//! The bytes of the frames, which must not change.

use proptest::prelude::*;

use super::{key, node};
use crate::frame::ControlFrame as _;
use crate::raft::command::{Batch, Command, GroupId};
use crate::raft::founding::Standing;
use crate::raft::frame::{Answer, Question, RaftFrame, Request};
use crate::raft::log::{Entry, Payload, Position, Vote};

#[test]
fn raft_frames_have_their_golden_bytes() {
    let (group, vote) = (GroupId([0xaa; 16]), Vote { term: 2, candidate: 3, is_won: true });
    let claim = Command::Claim { client: key(0xcc), stamp: 300, is_persistent: true };
    let entries =
        vec![Entry { position: Position { term: 2, leader: 3, index: 4 }, payload: Payload::Blank }];
    let append = Question::Protocol(9, Request::Append { vote, previous: None, entries, committed: None });
    let standing =
        Standing { name: "n".to_owned(), raft_id: 3, log_of: 4, has_log: true, ..Standing::default() };
    let (groups, keys, nodes) = ("aa".repeat(16), "cc".repeat(16), format!("{}01", "00".repeat(15)));
    for (frame, golden) in [
        (RaftFrame::Standing(standing), "00000010 011c 016e 00 03 04 00 00 01 00 00 00 00 00 00".to_owned()),
        (
            RaftFrame::Propose(group, Batch { node: node(1), life: 5, number: 6, commands: vec![claim] }),
            format!("00000039 011d {groups} {nodes} 05 06 01 02 {keys} ac02 01"),
        ),
        (
            RaftFrame::Question { number: 7, group, question: append },
            format!("00000020 011e 07 {groups} 00 09 00 020301 00 01 020304 00 00"),
        ),
        (
            RaftFrame::Answer { number: 7, answer: Answer::Lease { is_granted: true, watermark: 8 } },
            "00000006 011f 07 05 01 08".to_owned(),
        ),
        (
            RaftFrame::Question { number: 7, group, question: Question::Resign },
            format!("00000014 011e 07 {groups} 06"),
        ),
        (RaftFrame::Outdated(3), "00000003 012e 03".to_owned()),
    ] {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes).unwrap();
        assert_eq!(
            bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
            golden.replace(' ', "")
        );
        assert_eq!(RaftFrame::from_bytes(&bytes), Ok(frame));
    }
}

proptest! {
    #[test]
    fn any_body_is_refused_or_survives_a_round_trip(kind in 0x1c..=0x1f_u8, body in prop::collection::vec(0..4_u8, 0..60)) {
        if let Ok(frame) = RaftFrame::decode(kind, &body) {
            let mut bytes = Vec::new();
            frame.encode(&mut bytes).unwrap();
            prop_assert_eq!(RaftFrame::from_bytes(&bytes), Ok(frame));
        }
    }
}
