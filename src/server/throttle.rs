//! Per-client rate limits, and the pause imposed on a client that exceeds them.
//!
//! Nothing is refused or lost: excess input stays in the socket, and TCP flow control stops the client. A
//! pause does not count towards the client's Keep Alive timeout. The pause is cut short only if the client
//! closes during it: see `Conversation::on_hung_up`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::Settings;

use super::bucket::Bucket;
use super::settings::{Limited, RateLimitSettings};

/// A throttled client resumes with 1/`PORTIONS` of a second's worth of tokens, rather than one packet or byte
/// at a time.
const PORTIONS: u64 = 10;
/// Read size for a client with a message rate limit. Small, because packets that are read and must wait
/// occupy this node's memory instead of the client's.
const READ_BYTES_MAX: usize = 4 << 10;

/// The rate limit that a client has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// PUBLISH packets.
    Messages,
    /// Bytes.
    Bytes,
}

/// The token buckets of one connection.
#[derive(Debug)]
pub(super) struct Throttle {
    messages: Option<Bucket>,
    bytes: Option<Bucket>,
}

/// The rates of single clients and users.
#[derive(Default)]
pub(super) struct RateLimits(BTreeMap<Limited, RateLimitSettings>);

impl RateLimits {
    pub(super) fn new(limits: &[RateLimitSettings]) -> Self {
        Self(limits.iter().map(|it| (it.whom.clone(), it.clone())).collect())
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The throttle of a client, with its own rates or else those of its listener.
    pub(super) fn throttle(
        &self,
        now: Instant,
        listener: &Settings,
        client: &str,
        user: Option<&str>,
    ) -> Option<Throttle> {
        if self.is_empty() {
            return Throttle::new(now, listener);
        }
        let names = [Some(Limited::Client(client.to_owned())), user.map(|it| Limited::User(it.to_owned()))];
        let own = || names.iter().flatten().filter_map(|name| self.0.get(name));
        let messages = own().find_map(|it| it.message_rate_max).unwrap_or(listener.message_rate_max);
        Throttle::with_rates(
            now,
            messages,
            own().find_map(|it| it.byte_rate_max).unwrap_or(listener.byte_rate_max),
        )
    }
}

impl Limit {
    /// The label value in metrics.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Bytes => "bytes",
        }
    }
}

impl Throttle {
    /// Returns `None` for a client without limits, which then has no overhead.
    fn new(now: Instant, settings: &Settings) -> Option<Self> {
        Self::with_rates(now, settings.message_rate_max, settings.byte_rate_max)
    }

    fn with_rates(now: Instant, messages: u32, bytes: u64) -> Option<Self> {
        let bucket = |rate| NonZeroU64::new(rate).map(|rate| Bucket::new(now, rate));
        let (messages, bytes) = (bucket(messages.into()), bucket(bytes));
        let is_limited = messages.is_some() || bytes.is_some();
        is_limited.then_some(Self { messages, bytes })
    }

    /// Number of bytes that may be read now.
    pub(super) fn readable(&mut self, now: Instant) -> usize {
        let tokens = self.bytes.as_mut().map_or(u64::MAX, |bucket| bucket.available(now));
        let at_once = if self.messages.is_some() { READ_BYTES_MAX } else { usize::MAX };
        usize::try_from(tokens).unwrap_or(usize::MAX).min(at_once)
    }

    /// Charges for bytes read, which must not exceed `readable`.
    pub(super) fn on_read(&mut self, now: Instant, bytes: usize) {
        if let Some(bucket) = &mut self.bytes {
            let was_readable = bucket.take(now, bytes as u64);
            debug_assert!(was_readable, "{bytes} bytes are more than could be read");
        }
    }

    /// Takes account of one PUBLISH. False when it has to wait.
    pub(super) fn take_message(&mut self, now: Instant) -> bool {
        self.messages.as_mut().is_none_or(|bucket| bucket.take(now, 1))
    }

    /// The pause for a client that has reached `limit`.
    pub(super) fn pause(&mut self, now: Instant, limit: Limit) -> Duration {
        let bucket = match limit {
            Limit::Messages => &mut self.messages,
            Limit::Bytes => &mut self.bytes,
        };
        bucket.as_mut().map_or(Duration::ZERO, |bucket| bucket.pause_for_a_part(now, PORTIONS))
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    fn throttle(now: Instant, messages: u32, bytes: u64) -> Throttle {
        let settings = Settings { message_rate_max: messages, byte_rate_max: bytes, ..Settings::default() };
        Throttle::new(now, &settings).expect("there is a limit")
    }

    #[test]
    fn no_throttle_without_rate_limits() {
        assert!(Throttle::new(clock::now(), &Settings::default()).is_none());
    }

    #[test]
    fn message_and_byte_rate_limits_are_independent() {
        let now = clock::now();
        let mut messages = throttle(now, 2, 0);
        assert_eq!(messages.readable(now), READ_BYTES_MAX);
        messages.on_read(now, 1 << 20);
        assert_eq!([(); 3].map(|()| messages.take_message(now)), [true, true, false]);
        let mut bytes = throttle(now, 0, 100);
        bytes.on_read(now, 100);
        assert_eq!(bytes.readable(now), 0);
        assert!(bytes.take_message(now));
    }

    #[test]
    fn a_pause_lasts_until_a_tenth_of_a_second_has_been_earned_or_one_packet() {
        let now = clock::now();
        let check = |rate: u32, pause: u64| {
            let mut throttle = throttle(now, rate, 0);
            assert!((0..rate).all(|_| throttle.take_message(now)) && !throttle.take_message(now));
            let pause = Duration::from_millis(pause);
            assert_eq!(throttle.pause(now, Limit::Messages), pause, "{rate} per second");
            assert!(throttle.take_message(now + pause));
        };
        check(1, 1_000);
        check(4, 250);
        check(10, 100);
        check(1_000, 100);
    }
}
