//! The ledger: each message copy is counted when it enters a place on this node, and again when it leaves by
//! exactly one way. The number of copies held must always equal the difference.
//!
//! Every holder of copies keeps an [`Account`] under the same lock as the copies. The ledger is thus exact
//! without further locking, and an imbalance shows at the event that caused it.

use std::sync::Arc;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::catalog::Catalog;

use super::Metrics;

/// A place that holds message copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Clients' queued and in-flight messages.
    Sessions,
    /// Delayed messages.
    Delayed,
    /// On the way to a peer, until it has acknowledged them.
    Links,
    /// Messages spooled for a peer's persistent sessions, until the peer has stored them.
    Spools,
    /// Shared subscription deliveries dispatched to a peer, until it reports their outcome.
    Orders,
}

/// The way a copy enters a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// A message was published, at whatever node.
    Published,
    /// A retained message, for a new subscription.
    Retained,
    /// With a session that moved here, or from a node that is drained.
    Moved,
    /// From the data directory, as the node started.
    Recovered,
}

/// The way a copy leaves a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Delivered: acknowledged or, at QoS 0, handed to the connection.
    Delivered,
    /// Dropped, and counted with its reason.
    Dropped,
    /// To another node: with its session, or because this one is drained.
    Moved,
    /// Redispatched to another receiver.
    Returned,
    /// Discarded as a duplicate.
    Doubled,
}

const ARRIVALS: [(Arrival, &str); 4] = [
    (Arrival::Published, "published"),
    (Arrival::Retained, "retained"),
    (Arrival::Moved, "moved"),
    (Arrival::Recovered, "recovered"),
];

const DEPARTURES: [(Departure, &str); 5] = [
    (Departure::Delivered, "delivered"),
    (Departure::Dropped, "dropped"),
    (Departure::Moved, "moved"),
    (Departure::Returned, "returned"),
    (Departure::Doubled, "doubled"),
];

/// A place, its name, and its possible ways in and out.
type Description = (Place, &'static str, &'static [Arrival], &'static [Departure]);

const PLACES: [Description; 5] = {
    use Arrival::{Moved as FromElsewhere, Published, Recovered, Retained};
    use Departure::{Delivered, Doubled, Dropped, Moved, Returned};
    [
        (
            Place::Sessions,
            "sessions",
            &[Published, Retained, FromElsewhere, Recovered],
            &[Delivered, Dropped, Moved, Returned, Doubled],
        ),
        (Place::Delayed, "delayed", &[Published, FromElsewhere, Recovered], &[Delivered, Dropped, Moved]),
        (Place::Links, "links", &[Published], &[Delivered, Dropped]),
        (Place::Spools, "spools", &[Published, Recovered], &[Delivered, Dropped, Returned]),
        (Place::Orders, "orders", &[Published], &[Delivered, Dropped, Returned]),
    ]
};

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct PlaceLabel {
    place: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct WayLabel {
    place: &'static str,
    way: &'static str,
}

/// The totals of a node, by place.
#[derive(Debug)]
pub struct Ledger {
    pages: [Page; PLACES.len()],
}

#[derive(Debug)]
struct Page {
    came: [Counter; ARRIVALS.len()],
    left: [Counter; DEPARTURES.len()],
    held: Gauge,
    difference: Gauge,
}

/// The report for one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageReport {
    /// Its name.
    pub place: &'static str,
    /// Copies that entered, by way.
    pub came: Vec<(&'static str, u64)>,
    /// Copies that left, by way.
    pub left: Vec<(&'static str, u64)>,
    /// Copies currently held.
    pub held: i64,
    /// Missing or surplus copies, summed over all accounts.
    pub difference: i64,
}

impl Ledger {
    pub(super) fn new(catalog: &mut Catalog) -> Self {
        let (came, left) = (Family::<WayLabel, Counter>::default(), Family::<WayLabel, Counter>::default());
        let (held, difference) =
            (Family::<PlaceLabel, Gauge>::default(), Family::<PlaceLabel, Gauge>::default());
        let pages = PLACES.map(|(_, place, arrivals, departures)| {
            let counter = |family: &Family<WayLabel, Counter>, way| {
                family.get_or_create(&WayLabel { place, way }).clone()
            };
            let gauge =
                |family: &Family<PlaceLabel, Gauge>| family.get_or_create(&PlaceLabel { place }).clone();
            Page {
                // Ways that do not apply to this place are not exported.
                came: ARRIVALS.map(|(way, name)| match arrivals.contains(&way) {
                    true => counter(&came, name),
                    false => Counter::default(),
                }),
                left: DEPARTURES.map(|(way, name)| match departures.contains(&way) {
                    true => counter(&left, name),
                    false => Counter::default(),
                }),
                held: gauge(&held),
                difference: gauge(&difference),
            }
        });
        catalog.register_handle(
            "ledger_came", "Messages that entered a queue or buffer of the ledger, once per recipient. Labels: `place`, `way`",
            came,
        );
        catalog.register_handle(
            "ledger_left",
            "Messages that left a queue or buffer of the ledger. Labels: `place`, `way`",
            left,
        );
        catalog.register_handle(
            "ledger_held",
            "Messages now in a queue or buffer of the ledger. Label: `place`",
            held,
        );
        catalog.register_handle(
            "ledger_difference",
            "Messages that the ledger cannot account for; must be 0. Label: `place`",
            difference,
        );
        Self { pages }
    }

    /// Copies unaccounted for, over all places; 0 when the ledger balances.
    #[must_use]
    pub fn difference(&self) -> i64 {
        self.pages.iter().map(|page| page.difference.get()).sum()
    }

    /// Reports all places. The counters are not read atomically, but each `difference` is exact.
    #[must_use]
    pub fn report(&self) -> Vec<PageReport> {
        let pages = PLACES.iter().zip(&self.pages);
        let report = |((_, place, arrivals, departures), page): (&Description, &Page)| {
            let came = ARRIVALS.iter().zip(&page.came).filter(|((way, _), _)| arrivals.contains(way));
            let left = DEPARTURES.iter().zip(&page.left).filter(|((way, _), _)| departures.contains(way));
            PageReport {
                place,
                came: came.map(|((_, name), count)| (*name, count.get())).collect(),
                left: left.map(|((_, name), count)| (*name, count.get())).collect(),
                held: page.held.get(),
                difference: page.difference.get(),
            }
        };
        pages.map(report).collect()
    }
}

/// The account of one holder of copies, such as a session. Must be updated under the lock that guards the
/// copies.
#[derive(Debug)]
pub struct Account {
    metrics: Arc<Metrics>,
    place: Place,
    /// Arrivals minus departures.
    due: i64,
    /// Copies held at the last settlement. `u32` saves memory across many accounts, and none has four billion
    /// copies.
    held: u32,
}

impl Account {
    /// Creates an empty account.
    #[must_use]
    pub fn new(metrics: &Arc<Metrics>, place: Place) -> Self {
        Self { metrics: Arc::clone(metrics), place, due: 0, held: 0 }
    }

    /// The node's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Records arriving copies.
    pub fn add(&mut self, way: Arrival, copies: usize) {
        if 0 < copies {
            self.due += copies as i64;
            self.page().came[way as usize].inc_by(copies as u64);
        }
    }

    /// Records departing copies.
    pub fn remove(&mut self, way: Departure, copies: usize) {
        if 0 < copies {
            self.due -= copies as i64;
            self.page().left[way as usize].inc_by(copies as u64);
        }
    }

    /// Compares the account with the number of copies actually held. Must be called before the lock is
    /// released.
    pub fn settle(&mut self, held: usize) {
        let held = u32::try_from(held).unwrap_or(u32::MAX);
        if held != self.held {
            self.page().held.inc_by(i64::from(held) - i64::from(self.held));
            self.held = held;
        }
        let held = i64::from(held);
        if held != self.due {
            // Count each discrepancy once, so that it does not mask later ones.
            self.page().difference.inc_by((held - self.due).abs());
            self.due = held;
        }
    }

    fn page(&self) -> &Page {
        &self.metrics.ledger.pages[self.place as usize]
    }
}

impl Drop for Account {
    /// Counts any copies still held as missing.
    fn drop(&mut self) {
        self.settle(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ledger_tables_are_indexed_by_discriminant() {
        assert!(PLACES.iter().enumerate().all(|(at, (place, ..))| *place as usize == at));
        assert!(ARRIVALS.iter().enumerate().all(|(at, (way, _))| *way as usize == at));
        assert!(DEPARTURES.iter().enumerate().all(|(at, (way, _))| *way as usize == at));
    }

    #[test]
    fn ledger_counts_a_missing_or_surplus_copy_once() {
        let metrics = Arc::new(Metrics::new());
        let check = |held, difference| {
            let page = &metrics.ledger.report()[0];
            assert_eq!((page.held, page.difference), (held, difference));
        };
        let mut account = Account::new(&metrics, Place::Sessions);
        account.add(Arrival::Published, 3);
        account.remove(Departure::Delivered, 1);
        account.settle(2);
        check(2, 0);
        account.settle(1);
        check(1, 1);
        account.settle(1);
        check(1, 1);
        account.settle(3); // Two surplus copies do not offset the missing one.
        check(3, 3);
        drop(account);
        check(0, 6);
        let text = metrics.encode().unwrap();
        assert!(text.contains(r#"flockmq_ledger_left_total{place="sessions",way="delivered"} 1"#), "{text}");
    }
}
