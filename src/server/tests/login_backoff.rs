//! Wrong passwords on a paused clock, which advances only when the node has nothing left to do.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Broker, Metrics, Node, Settings, packet, push_text};

const ACCEPTED: [u8; 4] = [0x20, 2, 0, 0];
const BAD_PASSWORD: [u8; 4] = [0x20, 2, 0, 4];
const MOMENT: Duration = Duration::from_millis(5);

fn connect(flags: u8, fields: &[&str]) -> Vec<u8> {
    let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', 4, flags, 0, 0];
    fields.iter().for_each(|field| push_text(&mut body, field));
    packet(0x10, &body)
}

#[tokio::test(start_paused = true)]
async fn login_backoff_delays_refusals_but_not_the_client_of_the_same_name() {
    let metrics = Arc::new(Metrics::new());
    let node = Node::around(Broker::without_users(Arc::clone(&metrics)), metrics, Settings::default());
    for attempt in 1..=5 {
        let guesser = node.arrive(&connect(0xC2, &["lamp", &format!("user{attempt}"), "guess"]));
        sleep(MOMENT).await;
        let lamp = node.arrive(&connect(0x02, &["lamp"]));
        sleep(MOMENT).await;
        assert!(lamp.has_got(&ACCEPTED), "attempt {attempt}");
        assert_eq!(guesser.has_got(&BAD_PASSWORD), attempt <= 3, "attempt {attempt}");
        sleep(Duration::from_secs(1)).await;
        assert!(guesser.has_got(&BAD_PASSWORD), "attempt {attempt}");
    }
}
