//! The public paths behind the features `simulation` and `seeded-bugs`, which the lists of the releases lack.

#[cfg(feature = "simulation")]
use flockmq::net::clock::skip_ms as _;
#[cfg(feature = "seeded-bugs")]
use flockmq::seeded_bugs::put_in as _;

#[cfg(feature = "simulation")]
#[allow(clippy::all, reason = "the list only names paths")]
mod simulated {
    use flockmq::simulated as module;
    items! { Fate Node UdpSocket }
    members! { Fate; variants[Sent Lost Doubled Repeated] }
    members! { Node; values[pause resume] calls[new(|_| any()) run(any(), async {})] }
    members! { UdpSocket; values[bind local_addr send_to recv_from] }
}
