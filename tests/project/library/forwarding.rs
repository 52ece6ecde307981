//! The names of earlier versions do what they did.

use std::sync::Arc;

use flockmq::auth::Authenticator;
use flockmq::broker::{self, Announcement, Banned, Broker};
use flockmq::cluster::frame::{self, Control, Data, FrameError};
use flockmq::cluster::routes::{RouteKey, Routes};
use flockmq::cluster::{NodeId, Position};
use flockmq::metrics::Metrics;
use flockmq::net::clock;
use flockmq::session::{self, Snapshot};
use flockmq::topic::TopicFilter;

/// Lines of a name and the bytes of a frame in hex.
const GOLDEN_FRAMES: &str = include_str!("frames-0.1.0.txt");
const FIRST_DATA_KIND: u8 = 0x41;

fn broker() -> Broker {
    let authenticator = Authenticator::with_credentials(true, None);
    Broker::new(broker::Settings::default(), authenticator, Arc::new(Metrics::new()), None)
        .with_away_limits(session::Settings::default())
}

#[test]
fn a_ban_is_set_listed_and_lifted() {
    let (broker, now, who) = (broker(), clock::now(), Banned::Client("meter-7".to_owned()));
    broker.ban(now, who.clone(), None, "too loud").unwrap();
    let listed: Vec<String> = broker.list_bans(now).into_iter().map(|ban| ban.who).collect();
    assert_eq!(listed, ["client:meter-7"]);
    assert!(broker.lift_ban(now, &who));
    assert!(broker.bans().list(now).is_empty());
}

#[test]
fn an_announced_message_is_retained_and_removed() {
    let (broker, now) = (broker(), clock::now());
    let announcement = Announcement::new("a/b", b"on".to_vec()).unwrap().retained(true);
    assert_eq!(broker.announce(now, &announcement).unwrap().topic, "a/b");
    assert!(broker.remove_retained(now, "a/b").unwrap());
    assert!(!broker.remove_retained(now, "a/b").unwrap());
}

#[test]
fn a_doubted_snapshot_is_widened_until_it_is_reduced() {
    let mut snapshot = Snapshot::default();
    assert!(!snapshot.is_doubted());
    snapshot.doubt();
    assert!(snapshot.is_doubted() && snapshot.is_widened());
    snapshot.reduce();
    assert!(!snapshot.is_doubted());
}

#[test]
fn the_listing_has_every_route_in_order() {
    let me = NodeId::new(7);
    let mut routes = Routes::new(me, 1, 16);
    // More filters than `Routes::list` visits in one call.
    let mut keys: Vec<RouteKey> = (0..3_000)
        .map(|number| TopicFilter::parse(&format!("a/{number}")).unwrap())
        .map(|filter| RouteKey { filter, share: None, durable: false })
        .collect();
    for key in &keys {
        routes.advertise(key);
    }
    keys.sort();
    let expected: Vec<_> = keys.into_iter().map(|key| (key, vec![me])).collect();
    assert_eq!(routes.listing().collect::<Vec<_>>(), expected);
}

#[test]
fn a_position_has_its_dot() {
    let dot = Position { incarnation: 2, seq: 5 }.dot(NodeId::new(7));
    assert_eq!((dot.actor.node, dot.actor.incarnation, dot.counter), (NodeId::new(7), 2, 5));
}

/// Decodes a frame with the functions of version 0.1.0, and encodes it again.
fn read_and_write(bytes: &[u8]) -> Result<Vec<u8>, FrameError> {
    let mut out = Vec::new();
    if bytes[frame::HEADER_LEN - 1] < FIRST_DATA_KIND {
        frame::decode_control(bytes)?.encode(&mut out)?;
        return Ok(out);
    }
    match frame::decode_data(bytes)? {
        Data::Publish(publish) => publish.encode(&mut out)?,
        Data::Ack(count) => frame::encode_data_ack(count, &mut out),
        Data::Retain(retain) => retain.encode(&mut out)?,
        Data::RetainDone(ask) => frame::encode_retain_done(ask, &mut out),
        Data::Order(order) => order.encode(&mut out)?,
        Data::Settled(settled) => settled.encode(&mut out)?,
        Data::Entrust(entrust) => entrust.encode(&mut out)?,
        Data::EntrustShared(entrust) => entrust.encode(&mut out)?,
        Data::Kept(kept) => kept.encode(&mut out),
        Data::RetainMoved(moved) => moved.encode(&mut out)?,
    }
    Ok(out)
}

#[test]
fn the_frames_of_the_first_release_are_read_and_written_unchanged() {
    let lines: Vec<&str> = GOLDEN_FRAMES.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(!lines.is_empty());
    for line in lines {
        let (name, hex) = line.split_once('|').unwrap();
        let hex: String = hex.split_whitespace().collect();
        let bytes: Vec<u8> =
            (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
        let again = read_and_write(&bytes).unwrap();
        // A name with `<` marks a frame that version 0.1.0 already wrote in another way.
        if name.starts_with('<') {
            assert_eq!(frame::decode_control(&again), frame::decode_control(&bytes), "{name}");
        } else {
            assert_eq!(again, bytes, "{name}");
        }
    }
}

#[test]
fn a_malformed_or_unknown_frame_is_refused() {
    let mut bytes = Vec::new();
    Control::Ping(9).encode(&mut bytes).unwrap();
    assert_eq!(frame::decode_control(&bytes), Ok(Control::Ping(9)));
    // The high bit announces another byte of the number.
    *bytes.last_mut().unwrap() |= 0x80;
    assert!(matches!(frame::decode_control(&bytes), Err(FrameError::Body(_))));
    bytes[frame::HEADER_LEN - 1] = 0xff;
    assert_eq!(frame::decode_control(&bytes), Err(FrameError::Kind(0xff)));
    assert_eq!(frame::decode_data(&bytes), Err(FrameError::Kind(0xff)));
}
