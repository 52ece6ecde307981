//! Checks and resolves the `host:port` entries that a source has returned.

use std::net::SocketAddr;
use std::time::Duration;

use flockmq_runtime::net::names;
use flockmq_runtime::net::seeds::SeedListing;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rand::seq::SliceRandom as _;

/// Most entries of one source: a full cluster, and as many nodes that have gone.
pub(crate) const HOSTS_MAX: usize = 2_048;
/// Most names of one source that are looked up at a time.
const LOOKUPS_MAX: usize = 16;
/// Time for which slow names may delay the others.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(6);

/// Builds the listing of these entries. A wrong entry becomes its problem, and does not hide the others.
pub(crate) async fn listing<F: Future<Output = Vec<SocketAddr>>>(
    entries: Vec<String>,
    look_up: impl Fn(String) -> F,
) -> Result<SeedListing, String> {
    let mut listing = checked(entries)?;
    let mut names = unresolved(&listing);
    // In a fixed order, the same slow names would use up the time in every poll.
    names.shuffle(&mut rand::rng());
    let resolve = async {
        let mut lookups = FuturesUnordered::new();
        loop {
            while lookups.len() < LOOKUPS_MAX
                && let Some(name) = names.pop()
            {
                let found = look_up(name.clone());
                lookups.push(async move { (name, found.await) });
            }
            let Some((name, mut found)) = lookups.next().await else { return };
            found.retain(is_of_one_node);
            listing.hosts.insert(name, found);
        }
    };
    // The names that are left are reported below.
    _ = tokio::time::timeout(RESOLVE_TIME_MAX, resolve).await;
    if let Some(name) = unresolved(&listing).first() {
        listing.problem.get_or_insert_with(|| format!("the listed host {name} does not resolve"));
    }
    Ok(listing)
}

/// Looks up `host:port` with the system's resolver.
pub(crate) async fn by_system(name: String) -> Vec<SocketAddr> {
    names::look_up(&name).await.unwrap_or_default()
}

fn checked(entries: Vec<String>) -> Result<SeedListing, String> {
    let count = entries.len();
    if HOSTS_MAX < count {
        return Err(format!("the response lists more than {HOSTS_MAX} nodes"));
    }
    let (right, wrong): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| is_host_port(entry));
    // An entry is not quoted, since it may be another program's secret.
    let problem = (!wrong.is_empty())
        .then(|| format!("{} of {count} entries are not the host:port of a node", wrong.len()));
    match problem {
        Some(problem) if right.is_empty() => Err(problem),
        problem => {
            let hosts = right.into_iter().map(|host| (host.clone(), Vec::from_iter(host.parse().ok())));
            Ok(SeedListing { hosts: hosts.collect(), is_partial: problem.is_some(), problem })
        }
    }
}

fn unresolved(listing: &SeedListing) -> Vec<String> {
    listing.hosts.iter().filter(|(_, found)| found.is_empty()).map(|(name, _)| name.clone()).collect()
}

pub(crate) fn is_host_port(text: &str) -> bool {
    if let Ok(address) = text.parse() {
        return is_of_one_node(&address);
    }
    text.split_once(':')
        .is_some_and(|(host, port)| is_dns_name(host) && matches!(port.parse::<u16>(), Ok(1..)))
}

pub(crate) fn is_of_one_node(address: &SocketAddr) -> bool {
    address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()
}

pub(crate) fn is_dns_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_entry_does_not_hide_the_others() {
        for wrong in ["", "a", "a:0", "a b:1", "a\n:1", "0.0.0.0:1", "239.192.0.1:1", "::1:1", "a:65536"] {
            let listing =
                checked(vec![wrong.to_owned(), "[::1]:1".to_owned(), "a.test:1".to_owned()]).unwrap();
            assert_eq!((listing.hosts.len(), listing.is_partial), (2, true), "{wrong:?}");
            assert!(checked(vec![wrong.to_owned()]).is_err());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_names_without_an_answer_do_not_hide_another_for_ever() {
        let look_up = |name: String| async move {
            if name == "node0:1" { vec![([127, 0, 0, 1], 1).into()] } else { std::future::pending().await }
        };
        for _ in 0..100 {
            let entries = (0..2 * LOOKUPS_MAX).map(|number| format!("node{number}:1")).collect();
            if listing(entries, look_up).await.unwrap().addresses().count() == 1 {
                return;
            }
        }
        panic!("the name is never looked up");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_without_an_answer_does_not_hide_the_others() {
        let entries = (0..100).map(|number| format!("node{number}:1")).collect();
        let look_up = |name: String| async move {
            if name == "node99:1" { std::future::pending().await } else { vec![([127, 0, 0, 1], 1).into()] }
        };
        let listing = listing(entries, look_up).await.unwrap();
        assert_eq!(unresolved(&listing), ["node99:1"]);
        assert!(listing.problem.unwrap().contains("node99:1"));
    }
}
