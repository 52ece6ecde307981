//! An Ethernet switch in this process, for lines that lose, delay, double and damage frames: the kernels of test machines
//! often have no netem.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::air::Air;
use crate::chance::Chance;
use crate::history::Node;

/// Maximum number of delayed frames. Further frames are dropped, as in a real switch.
const WAITING_MAX: usize = 100_000;

/// Maximum queueing delay on a bandwidth-limited link. Frames that would wait longer are dropped.
const TURN_MAX: Duration = Duration::from_millis(200);

/// Link quality by (from, to). Pairs without an entry have a perfect link.
type Lines = BTreeMap<(Node, Node), Air>;

/// The running switch; dropping it ends it.
#[derive(Debug)]
pub(crate) struct Switch {
    lines: Arc<Mutex<Lines>>,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    /// Creates a TAP interface `mesh0` in each namespace and connects them.
    pub(crate) fn start(namespaces: &[String], seed: u64) -> Result<Self> {
        let cards: Result<Vec<OwnedFd>> = namespaces.iter().map(|name| card_in(name)).collect();
        let (lines, over) = (Arc::<Mutex<Lines>>::default(), Arc::new(AtomicBool::new(false)));
        let board = Board {
            cards: cards?,
            lines: Arc::clone(&lines),
            homes: BTreeMap::new(),
            waiting: BinaryHeap::new(),
            free: BTreeMap::new(),
            count: 0,
            chance: Chance::new(seed, "switch"),
        };
        let ended = Arc::clone(&over);
        let thread = std::thread::Builder::new().name("switch".into()).spawn(move || board.run(&ended))?;
        Ok(Self { lines, over, thread: Some(thread) })
    }

    pub(crate) fn set(&self, pairs: &[(Node, Node)], air: Option<Air>) {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        for pair in pairs {
            match air {
                Some(air) => lines.insert(*pair, air),
                None => lines.remove(pair),
            };
        }
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// A delayed frame: due time, sequence number, destination, bytes.
type Waiting = Reverse<(Instant, u64, usize, Vec<u8>)>;

struct Board {
    cards: Vec<OwnedFd>,
    lines: Arc<Mutex<Lines>>,
    /// The interface index of each learned MAC address.
    homes: BTreeMap<[u8; 6], usize>,
    waiting: BinaryHeap<Waiting>,
    /// The time at which each bandwidth-limited link becomes idle.
    free: BTreeMap<(usize, usize), Instant>,
    count: u64,
    chance: Chance,
}

impl Board {
    fn run(mut self, over: &AtomicBool) {
        let mut frame = vec![0; 65_536];
        while !over.load(Ordering::Relaxed) {
            let readable = self.wait();
            self.send_due();
            for card in readable {
                // Bound the reads per interface, so that a busy interface does not starve the others.
                for _ in 0..64 {
                    match rustix::io::read(&self.cards[card], &mut frame) {
                        Ok(size) if size >= 14 => self.on_frame(card, &frame[..size]),
                        _ => break,
                    }
                }
            }
        }
    }

    /// Waits for new frames or for the next delayed frame to become due. Returns the readable interfaces.
    fn wait(&self) -> Vec<usize> {
        let longest = Duration::from_millis(50);
        let pause = self
            .waiting
            .peek()
            .map_or(longest, |Reverse((due, ..))| due.saturating_duration_since(Instant::now()).min(longest));
        let mut fds: Vec<PollFd<'_>> =
            self.cards.iter().map(|card| PollFd::new(card, PollFlags::IN)).collect();
        let pause = Timespec { tv_sec: 0, tv_nsec: pause.subsec_nanos().into() };
        if poll(&mut fds, Some(&pause)).is_err() {
            return Vec::new();
        }
        let readable = fds.iter().enumerate().filter(|(_, fd)| fd.revents().contains(PollFlags::IN));
        readable.map(|(card, _)| card).collect()
    }

    fn send_due(&mut self) {
        let now = Instant::now();
        while self.waiting.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            if let Some(Reverse((_, _, to, frame))) = self.waiting.pop() {
                self.send(to, &frame);
            }
        }
    }

    fn send(&self, to: usize, frame: &[u8]) {
        // An interface with a full queue drops the frame, as a real one does.
        let _ = rustix::io::write(&self.cards[to], frame);
    }

    fn on_frame(&mut self, from: usize, frame: &[u8]) {
        let (Some(target), Some(source)) = (address(frame, 0), address(frame, 6)) else { return };
        self.homes.insert(source, from);
        let is_for_all = target[0] & 1 == 1;
        let targets = match self.homes.get(&target) {
            Some(home) if !is_for_all => *home..*home + 1,
            _ => 0..self.cards.len(),
        };
        for to in targets.filter(|to| *to != from) {
            let air = {
                let lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
                lines.get(&(from as Node, to as Node)).copied()
            };
            match air.filter(|air| !air.udp_only || is_udp(frame)) {
                Some(air) => self.send_through((from, to), frame, air),
                None => self.send(to, frame),
            }
        }
    }

    /// The time at which the link finishes sending a frame. `None` if the queue is full and the frame is
    /// dropped.
    fn turn(&mut self, line: (usize, usize), now: Instant, size: usize, air: Air) -> Option<Instant> {
        if air.kbytes_per_s == 0 {
            return Some(now);
        }
        let turn = turn(self.free.get(&line).copied(), now, size, air.kbytes_per_s)?;
        self.free.insert(line, turn);
        Some(turn)
    }

    fn send_through(&mut self, (from, to): (usize, usize), frame: &[u8], air: Air) {
        if self.chance.happens(air.loss) {
            return;
        }
        let now = Instant::now();
        let Some(turn) = self.turn((from, to), now, frame.len(), air) else { return };
        let copies = if self.chance.happens(air.twice) { 2 } else { 1 };
        for _ in 0..copies {
            let mut frame = frame.to_vec();
            // Corrupt only bytes after the Ethernet and IP headers, so that the frame still arrives.
            if frame.len() > 34 && self.chance.happens(air.damage) {
                let place = 34 + self.chance.below(frame.len() - 34);
                frame[place] ^= 1 << self.chance.below(8);
            }
            let late = air.delay_ms * 1_000 + self.chance.within([0, air.jitter_ms * 1_000]);
            if late == 0 && turn <= now {
                self.send(to, &frame);
            } else if self.waiting.len() < WAITING_MAX {
                self.count += 1;
                let due = turn + Duration::from_micros(late);
                self.waiting.push(Reverse((due, self.count, to, frame)));
            }
        }
    }
}

/// The time at which a link of `kbytes_per_s` finishes sending a frame. `None` if the frame would wait too
/// long.
fn turn(free: Option<Instant>, now: Instant, size: usize, kbytes_per_s: u64) -> Option<Instant> {
    let begin = free.map_or(now, |free| free.max(now));
    let takes = Duration::from_micros(size as u64 * 1_000 / kbytes_per_s.max(1));
    (begin - now <= TURN_MAX).then_some(begin + takes)
}

fn address(frame: &[u8], at: usize) -> Option<[u8; 6]> {
    frame.get(at..at + 6)?.try_into().ok()
}

/// IPv4 with protocol 17.
fn is_udp(frame: &[u8]) -> bool {
    frame.get(12..14) == Some(&[8, 0]) && frame.get(23) == Some(&17)
}

/// Creates a TAP interface in a namespace. Closing the descriptor removes the interface.
fn card_in(namespace: &str) -> Result<OwnedFd> {
    let here = File::open("/proc/thread-self/ns/net")?;
    let path = format!("/run/netns/{namespace}");
    let there = File::open(&path).context(path)?;
    move_into_link_name_space(there.as_fd(), Some(LinkNameSpaceType::Network))?;
    let card = open_card();
    move_into_link_name_space(here.as_fd(), Some(LinkNameSpaceType::Network))?;
    card
}

fn open_card() -> Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let card = rustix::fs::open("/dev/net/tun", flags, Mode::empty()).context("/dev/net/tun")?;
    name_card(&card).context("TUNSETIFF")?;
    Ok(card)
}

/// `struct ifreq` as TUNSETIFF reads it.
#[repr(C)]
struct Request {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

#[expect(unsafe_code, reason = "the only way to make a card is an ioctl")]
fn name_card(card: &OwnedFd) -> rustix::io::Result<()> {
    const TUNSETIFF: rustix::ioctl::Opcode = 0x4004_54ca;
    /// Frames with their Ethernet header, and nothing in front of it.
    const TAP_WITHOUT_INFO: u16 = 0x0002 | 0x1000;
    let mut name = [0; 16];
    name[..5].copy_from_slice(b"mesh0");
    let request = Request { name, flags: TAP_WITHOUT_INFO, rest: [0; 22] };
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`, 40 bytes, which `Request` is; the descriptor is a tun device.
    unsafe { rustix::ioctl::ioctl(card, rustix::ioctl::Setter::<TUNSETIFF, Request>::new(request)) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{TURN_MAX, turn};

    #[test]
    fn bandwidth_limit_serializes_frames_and_drops_on_overflow() {
        let now = Instant::now();
        let (mut free, mut taken) = (None, 0);
        while let Some(next) = turn(free, now, 1_000, 100) {
            assert_eq!(next - free.unwrap_or(now), Duration::from_millis(10));
            (free, taken) = (Some(next), taken + 1);
        }
        assert_eq!(taken, TURN_MAX.as_millis() / 10 + 1);
        assert_eq!(turn(free, now + Duration::from_secs(1), 0, 100), Some(now + Duration::from_secs(1)));
    }
}
