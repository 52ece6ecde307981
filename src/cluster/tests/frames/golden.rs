//! Golden frames: the bytes that other releases send must never change, in the code or in the protocol
//! documentation.

use std::collections::BTreeSet;

use super::*;
use crate::forwarding::frame::{ForwardData, encode_data_ack};
use crate::frame::{FRAME_VERSION, FrameError, LENGTH_LEN, heartbeat};
use crate::retained::frame::{RetainedData, encode_retain_done};
use crate::shared::frame::SharedData;
use crate::tests::node::{Node, Setup};

/// The frames of version 1, the only one so far.
const VERSION_1: &str = include_str!("../../frame/golden/version-1.txt");
const PAGE: &str = include_str!("../../../../docs/internals/protocol.md");

/// All other kinds belong to the control stream.
const DATA_KINDS: std::ops::Range<u8> = 0x41..0x80;

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap()).collect()
}

fn golden() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let lines = VERSION_1.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| {
        let (name, bytes) = line.split_once('|').unwrap();
        (name.trim(), unhex(bytes))
    })
}

/// Decodes a frame and returns its debug text and its re-encoded bytes.
fn read_and_write(frame: &[u8]) -> (String, Vec<u8>) {
    let mut again = Vec::new();
    if !DATA_KINDS.contains(&frame[LENGTH_LEN + 1]) {
        let control = decode_control(frame).unwrap();
        control.encode(&mut again).unwrap();
        return (format!("{control:?}"), again);
    }
    let data = decode_data(frame).unwrap();
    match &data {
        Data::Forward(ForwardData::Publish(publish)) => publish.encode(&mut again).unwrap(),
        Data::Forward(ForwardData::Ack(through)) => encode_data_ack(*through, &mut again),
        Data::Retained(RetainedData::Retain(retain)) => retain.encode(&mut again).unwrap(),
        Data::Retained(RetainedData::RetainMoved(moved)) => moved.encode(&mut again).unwrap(),
        Data::Retained(RetainedData::RetainDone(question)) => encode_retain_done(*question, &mut again),
        Data::Shared(SharedData::Order(order)) => order.encode(&mut again).unwrap(),
        Data::Forward(ForwardData::Entrust(spooled)) => spooled.encode(&mut again).unwrap(),
        Data::Forward(ForwardData::EntrustShared(spooled)) => spooled.encode(&mut again).unwrap(),
        Data::Forward(ForwardData::Kept(kept)) => kept.encode(&mut again),
        Data::Shared(SharedData::Settled(settled)) => settled.encode(&mut again).unwrap(),
    }
    (format!("{data:?}"), again)
}

/// Whether a frame's debug text begins with this name, which may leave out the frame's feature.
fn is_called(said: &str, name: &str) -> bool {
    let without_feature = said.split_once('(').map_or(said, |(_, frame)| frame);
    if name.contains('(') { said.starts_with(name) } else { without_feature.starts_with(name) }
}

/// Version 1 frames are decoded correctly and re-encoded to the same bytes.
#[test]
fn every_frame_of_version_1_is_read_and_written_byte_for_byte() {
    for (name, frame) in golden() {
        let (said, again) = read_and_write(&frame);
        match name.strip_prefix('<') {
            Some(name) => {
                assert!(is_called(&said, name), "{said} in place of {name}");
                assert_eq!(read_and_write(&again).0, said, "it means the same");
            }
            None => {
                assert!(is_called(&said, name), "{said} in place of {name}");
                assert_eq!(again, frame, "{said}");
            }
        }
    }
}

/// Every new frame kind needs golden bytes.
#[test]
fn every_frame_kind_has_golden_bytes() {
    let kept: BTreeSet<u8> = golden().map(|(_, frame)| frame[LENGTH_LEN + 1]).collect();
    let knows = |kind: u8| {
        let frame = [0, 0, 0, 2, FRAME_VERSION, kind];
        let unknown = FrameError::Kind(kind);
        decode_control(&frame) != Err(unknown) || decode_data(&frame) != Err(unknown)
    };
    let known: BTreeSet<u8> = (0..=u8::MAX).filter(|kind| knows(*kind)).collect();
    assert_eq!(known, kept);
}

/// A feature that is missing from the list, or a kind that is missing from its `KINDS`, would end the link at that frame.
#[tokio::test]
async fn every_kind_of_frame_has_an_owner_in_the_list_of_features() {
    let node = Node::start(1, &Setup::default()).await;
    let features = node.cluster.connections.features().iter();
    let mut owned = Vec::new();
    for kinds in features.flat_map(|feature| feature.kinds()).chain(heartbeat::KINDS) {
        owned.extend(kinds.range.clone().map(|kind| (kind, kinds.is_data)));
    }
    owned.sort_unstable();
    let kept: BTreeSet<u8> = golden().map(|(_, frame)| frame[LENGTH_LEN + 1]).collect();
    assert_eq!(owned, kept.into_iter().map(|kind| (kind, DATA_KINDS.contains(&kind))).collect::<Vec<_>>());
    node.kill();
}

/// The protocol documentation shows all golden frames and no others.
#[test]
fn protocol_documentation_shows_exactly_the_golden_frames() {
    let shown: BTreeSet<Vec<u8>> =
        PAGE.lines().filter(|line| line.starts_with("    0000")).map(unhex).collect();
    let golden: BTreeSet<Vec<u8>> = golden().map(|(_, frame)| frame).collect();
    let hex = |frames: &BTreeSet<Vec<u8>>, others: &BTreeSet<Vec<u8>>| -> Vec<String> {
        frames
            .difference(others)
            .map(|frame| frame.iter().map(|byte| format!("{byte:02x}")).collect())
            .collect()
    };
    assert_eq!(hex(&golden, &shown), Vec::<String>::new(), "kept and not shown");
    assert_eq!(hex(&shown, &golden), Vec::<String>::new(), "shown and not kept");
}

/// Frames of both older and newer versions are refused.
#[test]
fn frames_of_other_versions_are_refused_by_their_version() {
    for (name, mut frame) in golden() {
        for version in [0, FRAME_VERSION + 1, u8::MAX] {
            frame[LENGTH_LEN] = version;
            let (as_control, as_data) = (decode_control(&frame).err(), decode_data(&frame).err());
            assert_eq!(as_control, Some(FrameError::Version(version)), "{name}");
            assert_eq!(as_data, Some(FrameError::Version(version)), "{name}");
        }
    }
}
