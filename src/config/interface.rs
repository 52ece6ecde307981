//! The keys of a `[[listener]]` that narrow its address: `interface` and `ipv6_only`.

use std::net::{SocketAddr, SocketAddrV6};

use flockmq_server::{Carrier, Listener};

use super::error::ConfigError;
use super::keys::listeners as key;
use super::kind::text;
use super::section::{Placed, Section};

/// Reads both keys, and replaces a wildcard in `bind` by the interface's first address of that family.
pub(super) fn read(section: &mut Section, listener: &mut Listener) -> Result<(), ConfigError> {
    let place = section.set(key::IPV6_ONLY, &mut listener.is_ipv6_only)?;
    let bind = listener.bind;
    if listener.is_ipv6_only && (bind.is_ipv4() || listener.carrier != Carrier::Tcp) {
        return Err(place.error("needs a TCP port on an IPv6 address, such as bind = \"[::]:1883\""));
    }
    let Some(Placed { value: name, place }) = section.take(key::INTERFACE, text)? else { return Ok(()) };
    if !bind.ip().is_unspecified() {
        return Err(place.error("needs 0.0.0.0 or [::] in bind, which chooses between IPv4 and IPv6"));
    }
    let all =
        if_addrs::get_if_addrs().map_err(|error| place.error(format!("cannot list interfaces: {error}")))?;
    let found =
        all.iter().find(|it| it.name.eq_ignore_ascii_case(&name) && it.ip().is_ipv4() == bind.is_ipv4());
    let family = if bind.is_ipv4() { "IPv4" } else { "IPv6" };
    let found = found.ok_or_else(|| place.error(format!("no interface {name:?} has an {family} address")))?;
    listener.bind = match SocketAddr::new(found.ip(), bind.port()) {
        SocketAddr::V6(it) if found.is_link_local() => {
            SocketAddrV6::new(*it.ip(), it.port(), 0, found.index.unwrap_or(0)).into()
        }
        address => address,
    };
    Ok(())
}
