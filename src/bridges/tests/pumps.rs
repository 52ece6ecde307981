//! The order of the pumps' steps, in simulated time.

use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::budget::{Budget, UNRESERVED_BYTES_MAX};
use flockmq_runtime::workers::{Content, Event};

use super::fakes::{Fault, Rig};
use super::{content, published, rule_in, rule_out, settings};
use crate::Qos;
use crate::connector::{Batching, Received};
use crate::settings::BridgeSettings;
use crate::template::BodyTemplate;

/// One message of a client for each word.
fn events(client: &str, payloads: &str) -> Vec<Event> {
    payloads.split(' ').map(|payload| published(client, content("t", payload))).collect()
}

fn rig(settings: BridgeSettings, faults: &[Fault]) -> Rig {
    let rig = Rig::start(settings, Batching::default());
    rig.state.lock().faults.extend(faults);
    rig
}

#[tokio::test(start_paused = true)]
async fn an_outage_rejects_nothing_however_long_it_lasts() {
    let rig = rig(settings(), &[Fault::Fail; 500]);
    rig.deliver(events("c", "a b"));
    assert!(rig.after(600).await.split(", ").all(|step| matches!(step, "connect" | "send a b")));
    let status = rig.worker.health.status();
    assert_eq!((status.is_connected, status.last_error.as_deref()), (false, Some("it is away")));
    rig.deliver(events("c", "c"));
    assert!(
        rig.after(500 * 30)
            .await
            .ends_with("connect, send a b, Delivered 1, Delivered 2, send c, Delivered 3")
    );
    assert_eq!((rig.worker.counters.sent.get(), rig.worker.counters.retries.get()), (3, 500));
    assert!(rig.worker.health.status().is_connected);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hangs_is_replaced_and_gets_a_smaller_batch() {
    let rig = rig(settings(), &[Fault::Hang; 2]);
    rig.deliver(events("c", "a b"));
    assert_eq!(rig.after(9).await, "connect, send a b");
    assert_eq!(rig.after(60).await, "connect, send a, connect, send a, Delivered 1, send b, Delivered 2");
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_split_and_the_dead_letter_is_stored_before_the_acknowledgement() {
    let rig = rig(settings(), &[]);
    rig.deliver(events("c", "a bad c odd"));
    let splitting = "connect, send a bad c odd, send a bad, send a, Delivered 1, send bad, publish dead bad";
    assert_eq!(rig.after(60).await, splitting);
    rig.answer(ReasonCode::QuotaExceeded);
    assert_eq!(rig.after(60).await, "send bad, publish dead bad");
    rig.answer(ReasonCode::Success);
    assert_eq!(rig.after(60).await, "Rejected 2, send c odd, Delivered 3, publish dead odd");
    rig.answer(ReasonCode::NoMatchingSubscribers);
    assert_eq!(rig.after(60).await, "Rejected 4");
}

#[tokio::test(start_paused = true)]
async fn a_failed_template_blocks_no_other_message() {
    let rig = rig(BridgeSettings { outgoing: vec![rule_out("#", "t/${payload}")], ..settings() }, &[]);
    rig.after(1).await;
    rig.deliver(events("c", "a # c"));
    assert_eq!(rig.after(60).await, "publish dead #, send a c, Delivered 1, Delivered 3");
    rig.answer(ReasonCode::Success);
    assert_eq!(rig.after(1).await, "Rejected 2");
}

#[tokio::test(start_paused = true)]
async fn each_client_has_one_open_batch_and_delays_no_other() {
    let rig = Rig::start(settings(), Batching { records_max: 1, open_max: 2, ..Batching::default() });
    rig.deliver([events("x", "slow x2"), events("y", "y1 slow"), events("z", "z1")].concat());
    assert_eq!(rig.after(4).await, "connect, send slow, send y1, Delivered 3, send slow");
    let rest = rig.after(2).await;
    assert!(rest.find("Delivered 1").unwrap() < rest.find("send x2").unwrap(), "{rest}");
    assert_eq!(rig.worker.counters.sent.get(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_record_above_the_size_of_a_batch_goes_alone() {
    let rig = Rig::start(settings(), Batching { bytes_max: 1, ..Batching::default() });
    rig.deliver(events("c", "a b"));
    assert_eq!(rig.after(1).await, "connect, send a, Delivered 1, send b, Delivered 2");
}

#[tokio::test(start_paused = true)]
async fn an_outage_drops_only_expired_messages_and_unqueued_qos0() {
    let rig = rig(BridgeSettings { queue_qos0: false, ..settings() }, &[Fault::Hang]);
    let mut expiring = content("t", "b");
    expiring.properties.expiry_s = Some(3);
    let volatile = Content { qos: Qos::AtMostOnce, ..content("t", "a") };
    rig.deliver([volatile.clone(), expiring, content("t", "c")].map(|it| published("c", it)));
    assert_eq!(
        rig.after(60).await,
        "connect, send a b c, Offline 1, Expired 2, connect, send c, Delivered 3"
    );
    rig.deliver([published("c", volatile)]);
    assert_eq!(rig.after(1).await, "send a, Delivered 4");
}

#[tokio::test(start_paused = true)]
async fn the_workers_share_the_rate() {
    let rig = rig(BridgeSettings { message_rate_max: 200, workers: 2, ..settings() }, &[]);
    rig.deliver(events("c", &["a"; 900].join(" ")));
    rig.after(5).await;
    assert!((500..=510).contains(&rig.worker.counters.sent.get()), "{:?}", rig.worker.counters);
}

fn source(keys: &[&'static str], faults: &[Fault]) -> Rig {
    let rig = rig(
        BridgeSettings { outgoing: Vec::new(), incoming: vec![rule_in("t", "in/${key}")], ..settings() },
        faults,
    );
    let record = |key: &&'static str| Received {
        id: String::new(),
        unix_ns: 0,
        key: Some((*key).into()),
        content: content("t", "x"),
    };
    rig.state.lock().backlog = keys.iter().map(record).collect();
    rig
}

#[tokio::test(start_paused = true)]
async fn a_source_waits_for_the_start_delay_and_is_acknowledged_last() {
    let rig = source(&["a", "b/c", "d"], &[]);
    assert_eq!(rig.after(4).await, "subscribe");
    assert_eq!(rig.after(60).await, "publish in/a x, publish in/d x");
    rig.answer(ReasonCode::QuotaExceeded);
    for step in ["publish in/a x", "publish in/d x", "publish dead x", "commit"] {
        assert_eq!(rig.after(60).await, step);
        rig.answer(ReasonCode::Success);
    }
    assert_eq!((rig.worker.counters.received.get(), rig.worker.counters.skipped.get()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_source_that_hangs_is_replaced() {
    let rig = source(&["a"], &[Fault::Hang]);
    for steps in ["subscribe, publish in/a x", "commit, subscribe, publish in/a x", "commit"] {
        assert_eq!(rig.after(60).await, steps);
        rig.answer(ReasonCode::Success);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_of_an_unknown_rule_waits_while_a_peer_may_have_it_and_is_never_guessed() {
    let rig = rig(BridgeSettings { outgoing: vec![rule_out("t", "public")], ..settings() }, &[]);
    rig.state.lock().has_other_rules = true;
    let foreign = |topic, payload| Event { rule: Some(7), ..published(payload, content(topic, payload)) };
    rig.deliver([
        foreign("billing", "private"),
        foreign("t", "narrow"),
        published("c", content("t", "known")),
    ]);
    assert_eq!(rig.after(3_600).await, "connect, send known, Delivered 3");
    assert!(!rig.worker.health.status().is_connected);
    rig.state.lock().has_other_rules = false;
    let steps = rig.after(60).await;
    assert!(steps.contains("publish dead private") && steps.contains("send narrow"), "{steps}");
    assert!(!steps.contains("send private"), "{steps}");
}

#[tokio::test(start_paused = true)]
async fn a_template_that_fails_for_everything_keeps_the_queue() {
    let rig = rig(BridgeSettings { outgoing: vec![rule_out("#", "${json.tmep}")], ..settings() }, &[]);
    rig.deliver([events("x", "{} {}"), events("y", "{} {}")].concat());
    assert_eq!(rig.after(300).await, "");
    let status = rig.worker.health.status();
    assert!(!status.is_connected && status.last_error.unwrap().contains("json.tmep"));
    // One that works shows the others to be at fault.
    rig.deliver(events("z", r#"{"tmep":"t"}"#));
    assert_eq!(rig.after(1).await.matches("publish dead {}").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn dead_letters_are_retried_when_they_arrive_and_discarded_only_when_all_rules_are_known() {
    let rig =
        rig(BridgeSettings { outgoing: Vec::new(), incoming: vec![rule_in("t", "in")], ..settings() }, &[]);
    let calls_after_a_minute = async || {
        rig.after(60).await;
        let state = rig.state.lock();
        (state.retries, state.discards)
    };
    rig.state.lock().has_other_rules = true;
    // Each direction retries once at the start.
    assert_eq!(calls_after_a_minute().await, (2, 0));
    rig.state.lock().lacking_sources = vec!["orders".to_owned()];
    rig.state.lock().has_other_rules = false;
    assert_eq!(calls_after_a_minute().await, (2, 0));
    rig.state.lock().lacking_sources.clear();
    assert_eq!(calls_after_a_minute().await, (2, 1));
    rig.dead_letters_arrived.notify_waiters();
    assert_eq!(calls_after_a_minute().await, (3, 2));
}

#[tokio::test(start_paused = true)]
async fn a_large_record_is_sent_alone_and_whole_and_only_within_the_budget() {
    let mut settings = settings();
    settings.outgoing[0].mapping.body = Some(BodyTemplate::parse_text("<${payload}>").unwrap());
    let rig = rig(settings, &[]);
    let large = "x".repeat(UNRESERVED_BYTES_MAX);
    let whole_budget = Budget::for_records().reserve(usize::MAX).await;
    rig.deliver(events("c", &format!("a {large} b")));
    assert_eq!(rig.after(60).await, "connect, send <a>, Delivered 1");
    drop(whole_budget);
    assert_eq!(
        rig.after(1).await.replace(&large, "large"),
        "send <large>, Delivered 2, send <b>, Delivered 3"
    );
}
