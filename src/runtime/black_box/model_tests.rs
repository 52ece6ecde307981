//! Compares the black box with a plain list of entries, and bounds the size of its records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// The time of the ring's beginning is left out of all comparisons, since the wall clock can be set during a test.
struct Model<'a> {
    black_box: BlackBox,
    settings: Settings,
    random: StdRng,
    names: &'a [String],
    bytes: &'a [u8],
    now_us: u64,
    /// The next tags of some nodes.
    series: Vec<Tag>,
    entries: Vec<Entry<'a>>,
}

impl<'a> Model<'a> {
    fn new(seed: u64, settings: Settings, names: &'a [String], bytes: &'a [u8]) -> Self {
        let black_box = BlackBox::default();
        black_box.set_identity(seed.into(), 1);
        black_box.configure(&settings);
        // The first series wraps around.
        let mut series = vec![Tag::from_bits(u64::MAX - 200)];
        series.extend((0..seed * 3).map(|node| Tag::of(node.into(), seed, 0)));
        let (random, now_us) = (StdRng::seed_from_u64(seed), black_box.0.ring.horizon() + 1_000);
        Self { black_box, settings, random, names, bytes, now_us, series, entries: Vec::new() }
    }

    /// A number that is often 0 or 1, so that records resemble each other.
    fn below(&mut self, end: usize) -> usize {
        let end = if self.random.random_range(0..3_usize) == 0 { end } else { end.min(2) };
        self.random.random_range(0..end)
    }

    fn name(&mut self) -> &'a str {
        let names = self.names;
        &names[self.below(names.len())]
    }

    fn step(&mut self) -> Step {
        Step::numbered(self.below(Step::BridgeCondition as usize + 1) as u8).unwrap()
    }

    fn recent_tag(&mut self) -> Tag {
        let back = self.below(2_000);
        self.entries.iter().nth_back(back).map_or(self.series[0], |entry| entry.tag)
    }

    fn act(&mut self) {
        self.now_us += self.below(100_000) as u64;
        let at_us = self.now_us - self.below(1_000) as u64;
        let now = self.black_box.0.began + Duration::from_micros(at_us);
        match self.random.random_range(0..20_usize) {
            0 => {
                self.settings.payload_bytes = self.random.random_range(0..200_usize);
                self.black_box.configure(&self.settings);
            }
            1 => {
                let (tag, to) = (self.recent_tag(), self.recent_tag().plus(1 << 20));
                self.black_box.record_renaming(now, tag, to);
                self.entries.push(Entry { at_us, tag, event: Event::Renamed { to } });
            }
            2..=4 => {
                let peer = (self.below(50) as u128).wrapping_neg();
                let steps = self.steps(at_us, |step| Event::Peer { peer, step });
                self.black_box.record_for_peer(now, peer, &steps);
            }
            5..=9 => {
                let client = self.name();
                let steps = self.steps(at_us, |step| Event::Client { client, step });
                self.black_box.push_copies(format::CLIENT, now, client.as_bytes(), &steps);
            }
            _ => self.publish(now, at_us),
        }
    }

    fn steps(&mut self, at_us: u64, event: impl Fn(Step) -> Event<'a>) -> Steps {
        let (mut steps, mut noted) = (Steps::default(), Vec::new());
        for _ in 0..self.below(20) {
            let first = self.recent_tag().plus(self.below(3) as u64);
            let (step, count) = (self.step(), self.below(40));
            let tags = (0..count as u64).map(|number| first.plus(number));
            match self.below(2) {
                0 => steps.note_run(first, count, step),
                _ => tags.clone().for_each(|tag| steps.note(tag, step)),
            }
            steps.note_run(Tag::NONE, count, step);
            noted.extend(tags.clone().map(|tag| (step, tag)));
            self.entries.extend(tags.map(|tag| Entry { at_us, tag, event: event(step) }));
        }
        assert_eq!(steps.iter().collect::<Vec<_>>(), noted);
        steps
    }

    fn publish(&mut self, now: Instant, at_us: u64) {
        let (step, topic, name) = (self.step(), self.name(), self.name());
        let publisher = (self.below(4) != 1).then_some(name);
        let (qos, retain, bytes) = (self.below(3) as u8, self.below(2) == 0, self.bytes);
        let summary = |payload: &'a [u8]| Summary {
            topic,
            publisher,
            qos,
            retain,
            size: payload.len() as u32,
            payload,
        };
        let payloads: Vec<&[u8]> =
            (0..=self.below(60)).map(|_| &bytes[self.below(100)..][..self.below(300)]).collect();
        let node = self.below(self.series.len() + 1);
        let given = self.series.get(node).copied().unwrap_or_default();
        let first = match payloads[..] {
            [payload] => self.black_box.record(now, given, step, &summary(payload)),
            _ => self.black_box.record_run(now, given, step, &summary(&[]), payloads.iter().copied()),
        };
        if let Some(next) = self.series.get_mut(node) {
            assert_eq!(first, given);
            *next = first.plus(payloads.len() as u64);
        }
        for (number, whole) in (0..).zip(payloads) {
            let payload = &whole[..whole.len().min(self.settings.payload_bytes)];
            let event = Event::Message { step, summary: Summary { payload, ..summary(whole) } };
            self.entries.push(Entry { at_us, tag: first.plus(number), event });
        }
    }

    fn since_beginning(&self, at_us: u64) -> u64 {
        at_us - self.black_box.0.began_us.load(Ordering::Relaxed)
    }

    fn remembered(&self) -> impl Iterator<Item = &Entry<'a>> {
        let horizon = self.black_box.0.ring.horizon();
        self.entries.iter().filter(move |entry| horizon <= entry.at_us)
    }

    fn check_entry(&self, read: Entry<'_>, expected: Option<&Entry<'_>>) {
        assert_eq!(Some(&Entry { at_us: self.since_beginning(read.at_us), ..read }), expected);
    }

    fn check_tags(&mut self) {
        let old = self.entries[self.random.random_range(0..self.entries.len())].tag;
        let mut tags = BTreeSet::from([old, self.recent_tag(), self.recent_tag()]);
        let renamed =
            |entry: &Entry<'_>| if let Event::Renamed { to } = entry.event { Some(to) } else { None };
        tags.extend(self.entries.iter().rev().find_map(renamed));
        let mut expected = self
            .remembered()
            .filter(|it| tags.contains(&it.tag) || renamed(it).is_some_and(|to| tags.contains(&to)));
        self.black_box.read_tags(&tags, |entry| self.check_entry(entry, expected.next()));
        assert_eq!(expected.next(), None);
    }

    fn check_search(&self, sought: &Sought<'_>, limit: usize, is_sought: impl Fn(&Event<'_>) -> bool) {
        let mut newest = BTreeMap::<Tag, u64>::new();
        for entry in self.remembered().filter(|entry| is_sought(&entry.event)) {
            let known = newest.entry(entry.tag).or_default();
            *known = entry.at_us.max(*known);
        }
        let expected: BTreeSet<Position> = newest.into_iter().map(|(tag, at_us)| (at_us, tag)).collect();
        let found = self.black_box.search(sought, None, limit).into_iter();
        assert_eq!(
            found.map(|(at_us, tag)| (self.since_beginning(at_us), tag)).collect::<Vec<_>>(),
            expected.into_iter().rev().take(limit).collect::<Vec<_>>()
        );
    }
}

#[test]
fn all_answers_are_those_of_a_plain_list() {
    let bytes: Vec<u8> = (0..=255).cycle().take(400).collect();
    let mut names: Vec<String> = (0..1_500).map(|n| format!("{n}é").repeat(n % 7)).collect();
    names.extend(["l".repeat(65_535), "m".repeat(40_000)]);
    for seed in 0..10 {
        let bytes_max = if seed < 5 { 768 << 10 } else { usize::MAX };
        let mut model = Model::new(seed, Settings { bytes_max, ..Settings::default() }, &names, &bytes);
        let (mut follower, horizon) = (model.black_box.follow(), model.black_box.0.ring.horizon());
        for round in 1..=100 {
            let known = model.entries.len();
            (0..60).for_each(|_| model.act());
            let mut expected = model.entries[known..].iter();
            assert!(follower.read(|entry| model.check_entry(entry, expected.next())), "seed {seed}");
            assert_eq!(expected.next(), None, "seed {seed}");
            assert!(model.black_box.bytes() <= bytes_max, "seed {seed}");
            if round % 20 == 0 {
                model.check_tags();
                let (name, limit) = (model.name(), 1 + model.below(5_000));
                model.check_search(
                    &Sought::ForClient(name),
                    limit,
                    |event| matches!(event, Event::Client { client, .. } if *client == name),
                );
                model.check_search(
                    &Sought::Messages(&|it| it.topic == name),
                    limit,
                    |event| matches!(event, Event::Message { summary, .. } if summary.topic == name),
                );
            }
        }
        assert_eq!(horizon < model.black_box.0.ring.horizon(), seed < 5, "seed {seed}");
    }
}

/// Records messages between 50 pairs at QoS 1, `run` at a time. Returns the box and the first tag of each run.
fn pairs(messages: u64, run: usize) -> (BlackBox, Vec<Tag>) {
    let black_box = BlackBox::default();
    black_box.configure(&Settings::default());
    let names = |n| [format!("site/1/device/{n}/state"), format!("publisher-{n}"), format!("subscriber-{n}")];
    let (names, began): (Vec<_>, _) = ((0..50).map(names).collect(), clock::now());
    let mut firsts = Vec::new();
    for (number, [topic, publisher, client]) in (0..messages).step_by(run).zip(names.iter().cycle()) {
        let now = began + Duration::from_micros(100 * number);
        let summary =
            Summary { topic, publisher: Some(publisher), qos: 1, retain: false, size: 0, payload: &[] };
        let payloads = std::iter::repeat_n([7; 128].as_slice(), run);
        let first = black_box.record_run(now, Tag::NONE, Step::Accepted, &summary, payloads);
        for step in [Step::Sent, Step::Acknowledged] {
            let mut steps = Steps::default();
            steps.note_run(first, run, step);
            black_box.push_copies(format::CLIENT, now, client.as_bytes(), &steps);
        }
        firsts.push(first);
    }
    (black_box, firsts)
}

#[test]
fn the_last_million_messages_of_bursts_take_less_than_40_mb() {
    let (black_box, firsts) = pairs(1_200_000, 20);
    let entries = |message: usize| {
        let mut count = 0;
        black_box.read_tags(&BTreeSet::from([firsts[message / 20]]), |_| count += 1);
        count
    };
    assert_eq!([100_000, 200_000, 1_199_999].map(entries), [0, 3, 3]);
    assert!(black_box.bytes() < 40_000_000, "{}", black_box.bytes());
}

#[test]
fn a_single_message_with_known_names_takes_less_than_60_bytes() {
    let bytes = pairs(50_000, 1).0.bytes();
    assert!((32 * 50_000..60 * 50_000).contains(&bytes), "{bytes}");
}
