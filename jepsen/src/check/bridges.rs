//! C22 and C23: bridges lose nothing, and their repeats can be recognized. No fault exempts a message.

use std::collections::{BTreeMap, BTreeSet};

use super::{Terms, Verdict, at};
use crate::history::{Log, Message, Nanos, What};

/// The bridge whose table has the id as its key, so that no message may be there twice.
const EXACTLY_ONCE: &str = "postgres";

/// C22: each message that a node or the bridge's source has acknowledged reaches the bridge's other end.
pub(crate) fn complete(log: &Log, terms: &Terms) -> Verdict {
    let mut verdict = Verdict::new("C22");
    for bridge in &terms.bridges {
        let arrived: BTreeSet<Message> = arrivals(log, bridge).map(|(message, _)| message).collect();
        let lost_before = verdict.violations;
        for (message, time) in owed(log, bridge) {
            verdict.checked += 1;
            if !arrived.contains(&message) {
                verdict.violation(|| format!("{bridge} lost {message:?}, acknowledged by {}", at(time)));
            }
        }
        verdict.figure(&format!("{bridge}_lost"), (verdict.violations - lost_before) as f64);
    }
    verdict
}

/// C23: each message has one id and each id one message, so a receiver that drops known ids has each message once.
pub(super) fn identified(log: &Log, terms: &Terms) -> Verdict {
    let mut verdict = Verdict::new("C23");
    // MQTT makes a new message of each retransmission at QoS 1.
    let resent = published(log, |what| matches!(what, What::Publish { qos: 1, dup: true, .. }));
    for bridge in &terms.bridges {
        let (mut ids, mut messages, mut repeats) = (BTreeMap::new(), BTreeMap::new(), 0_u32);
        for (message, id) in arrivals(log, bridge) {
            verdict.checked += 1;
            if id.is_empty() || *messages.entry(id).or_insert(message) != message {
                verdict.violation(|| format!("{bridge} has {message:?} without an id of its own: {id:?}"));
            }
            let Some(earlier) = ids.insert(message, id) else { continue };
            repeats += 1;
            let is_new = earlier != id && resent.contains(&message);
            if !is_new && (earlier != id || bridge == EXACTLY_ONCE) {
                verdict.violation(|| format!("{bridge} has {message:?} as {earlier} and again as {id}"));
            }
        }
        verdict.figure(&format!("{bridge}_repeats"), f64::from(repeats));
    }
    verdict
}

/// The number of acknowledged messages of the bridge that has the fewest. `None` for a cell without bridges.
pub(crate) fn fewest_owed(log: &Log, terms: &Terms) -> Option<u64> {
    terms.bridges.iter().map(|bridge| owed(log, bridge).count() as u64).min()
}

fn owed<'a>(log: &'a Log, name: &'a str) -> impl Iterator<Item = (Message, Nanos)> {
    // No bridge subscribes to the topics of retained messages.
    let retained = published(log, |what| matches!(what, What::Publish { retain: true, .. }));
    log.events.iter().filter_map(move |event| match event.what {
        What::Acked { message, reason: ..0x80 } if !retained.contains(&message) => Some((message, event.at)),
        What::Sourced { bridge, message } if log.text(bridge) == name => Some((message, event.at)),
        _ => None,
    })
}

fn published(log: &Log, is_meant: fn(&What) -> bool) -> BTreeSet<Message> {
    let messages = log.events.iter().filter_map(|event| match event.what {
        What::Publish { message, .. } if is_meant(&event.what) => Some(message),
        _ => None,
    });
    messages.collect()
}

fn arrivals<'a>(log: &'a Log, name: &'a str) -> impl Iterator<Item = (Message, &'a str)> {
    log.events.iter().filter_map(move |event| match &event.what {
        What::Bridged { bridge, message, id } if log.text(*bridge) == name => Some((*message, id.as_str())),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use crate::check::Terms;
    use crate::history::{History, Message, What};

    /// Checks the violations of C22 and C23 if message 1 was acknowledged by a node, 2 by the source, and 3 refused.
    fn check(name: &str, arrivals: &[(u64, &str)], expected: [u64; 2]) {
        let history = History::new();
        let bridge = history.text(name);
        history.note(What::Acked { message: Message(1), reason: 0x10 });
        history.note(What::Sourced { bridge, message: Message(2) });
        history.note(What::Acked { message: Message(3), reason: 0x97 });
        history.note(What::Bridged {
            bridge: history.text("other"),
            message: Message(1),
            id: "z".to_owned(),
        });
        for &(number, id) in arrivals {
            history.note(What::Bridged { bridge, message: Message(number), id: id.to_owned() });
        }
        let (log, terms) = (history.take(), Terms { bridges: vec![name.to_owned()], ..Terms::default() });
        let verdicts = [super::complete(&log, &terms), super::identified(&log, &terms)];
        assert_eq!(verdicts.map(|it| it.violations), expected, "{name} {arrivals:?}");
    }

    #[test]
    fn losses_and_repeats_that_cannot_be_recognized_are_violations() {
        check("kafka", &[(1, "a"), (2, "b"), (1, "a")], [0, 0]);
        check("kafka", &[(1, "a")], [1, 0]);
        check("kafka", &[(2, "b")], [1, 0]);
        check("kafka", &[(1, "a"), (2, "b"), (1, "c")], [0, 1]);
        check("kafka", &[(1, "a"), (2, "a")], [0, 1]);
        check("kafka", &[(1, "a"), (2, "")], [0, 1]);
        check("postgres", &[(1, "a"), (2, "b"), (1, "a")], [0, 1]);
    }
}
