//! The addresses on which a listener of mosquitto listens.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::draft::{Draft, Keys, Obstacle, left_out, quoted, quoted_path};
use super::launch::{Launch, Version};
use super::lines::Line;
use super::setup::{Listener, Setup};

const ANY: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// One socket of a listener.
pub(super) struct Bind {
    /// `None` for a Unix socket.
    address: Option<SocketAddr>,
    pub(super) keys: Keys,
}

pub(super) fn binds(
    draft: &mut Draft<'_>,
    listener: &Listener,
    launch: &Launch,
) -> Result<Vec<Bind>, Obstacle> {
    if listener.port == 0 {
        let path = listener
            .host
            .as_ref()
            .ok_or_else(|| listener.line.error("port 0 needs the path of a Unix socket"))?;
        let keys = Keys::from([("bind", quoted_path(&draft.directory.join(path)))]);
        return Ok(vec![Bind { address: None, keys }]);
    }
    let (addresses, interface) = candidates(draft, listener, launch)?;
    let mut addresses = BTreeSet::from_iter(addresses);
    match listener.options.word("socket_domain") {
        "ipv4" => addresses.retain(IpAddr::is_ipv4),
        "ipv6" if !listener.has_libwebsockets(draft.version) => addresses.retain(IpAddr::is_ipv6),
        _ => {}
    }
    if addresses.iter().any(IpAddr::is_ipv4) && !draft.host.has_ipv6() {
        addresses.retain(IpAddr::is_ipv4);
    }
    if addresses.is_empty() {
        // libwebsockets waits for an interface to appear, while any other listener stops mosquitto.
        if interface.is_some() || listener.is_websocket() {
            return left_out(&listener.line, "the host or interface has no address");
        }
        return Err(listener.line.error("the host has no address").into());
    }
    let bind = |ip: &IpAddr| {
        let written = if interface.is_some() { ANY[usize::from(ip.is_ipv6())] } else { *ip };
        let mut keys = Keys::from([("bind", quoted(&SocketAddr::new(written, listener.port).to_string()))]);
        keys.extend(interface.map(|name| ("interface", quoted(name))));
        if *ip == ANY[1] && !addresses.contains(&ANY[0]) {
            keys.insert("ipv6_only", true.to_string());
        }
        Bind { address: Some(SocketAddr::new(*ip, listener.port)), keys }
    };
    Ok(addresses.iter().map(bind).collect())
}

/// The addresses before `socket_domain` applies, and the interface if they are those of one.
fn candidates<'a>(
    draft: &mut Draft<'_>,
    listener: &'a Listener,
    launch: &Launch,
) -> Result<(Vec<IpAddr>, Option<&'a str>), Obstacle> {
    let (machine, is_library) = (draft.host, listener.has_libwebsockets(draft.version));
    let firsts = |name| -> Vec<IpAddr> {
        let all = machine.interface(name);
        ANY.iter().filter_map(|any| all.iter().find(|it| it.is_ipv4() == any.is_ipv4()).copied()).collect()
    };
    let host = listener.host.as_deref();
    // A link-local address names its interface behind a percent sign.
    if let Some((ip, name)) = host.and_then(|host| host.split_once('%')) {
        return Ok((firsts(name).into_iter().filter(|it| ip.parse() == Ok(*it)).collect(), Some(name)));
    }
    if let Some(line) = listener.options.get("bind_interface") {
        if is_library {
            draft.missing(line, "mosquitto ignores this for WebSocket, but FlockMQ does not");
        } else if draft.version < Version::V2_0 {
            draft.missing(line, "FlockMQ listens on the interface's first addresses, not on the device");
        }
        if host.is_none() {
            return Ok((firsts(line.text()?), Some(line.text()?)));
        }
    }
    let addresses = match host.map(|name| (name, name.parse::<IpAddr>())) {
        None if listener.is_local_only => LOOPBACK.to_vec(),
        None => ANY.to_vec(),
        Some((_, Ok(ip))) => vec![ip],
        Some((name, _)) if listener.is_websocket() && !firsts(name).is_empty() => {
            return Ok((firsts(name).into_iter().take(1).collect(), host));
        }
        Some((name, _)) => machine.resolve(name),
    };
    if is_library && addresses.iter().any(IpAddr::is_unspecified) {
        // One socket serves both families, unless the library was built without IPv6.
        let lacks_ipv6 = launch.sockets.contains(&SocketAddr::new(ANY[0], listener.port));
        return Ok((ANY.into_iter().filter(|it| it.is_ipv4() || !lacks_ipv6).collect(), None));
    }
    let may_be_wider =
        addresses.iter().any(IpAddr::is_ipv4) && listener.options.word("socket_domain") != "ipv4";
    if is_library && may_be_wider && launch.sockets.is_empty() {
        let text = "some builds of mosquitto serve WebSocket on every address despite this setting; the import \
             checks that while mosquitto is running";
        draft.remark(&listener.line, text);
    }
    Ok((addresses, None))
}

/// Reports each port on which the running mosquitto has other addresses than the node will have.
pub(super) fn compare(draft: &mut Draft<'_>, setup: &Setup, binds: &[&Bind], launch: &Launch) {
    if launch.sockets.is_empty() {
        return;
    }
    let new: Vec<SocketAddr> = binds.iter().filter_map(|bind| bind.address).collect();
    let certain = launch.sockets.iter().filter(|_| !launch.has_foreign_sockets);
    for port in new.iter().chain(certain).map(SocketAddr::port).collect::<BTreeSet<_>>() {
        let on_port = |all: &[SocketAddr]| -> BTreeSet<IpAddr> {
            all.iter().filter(|it| it.port() == port).map(SocketAddr::ip).collect()
        };
        let (mut before, after) = (on_port(&launch.sockets), on_port(&new));
        let listener = setup.listeners.iter().find(|listener| listener.port == port);
        if listener.is_some_and(|it| it.has_libwebsockets(draft.version)) && before.contains(&ANY[1]) {
            before.insert(ANY[0]);
            before.retain(|it| it.is_ipv4() || draft.host.has_ipv6());
        } else if !draft.host.has_ipv6() && before.contains(&ANY[0]) {
            // The wildcard can be bound although no client can reach it.
            before.remove(&ANY[1]);
        }
        if before != after {
            let unlisted = Line::implied(&setup.listeners[0].line.file, "listener", "");
            let text =
                format!("mosquitto has port {port} on {}, and FlockMQ on {}", shown(&before), shown(&after));
            draft.missing(listener.map_or(&unlisted, |it| &it.line), &text);
        }
    }
}

fn shown(addresses: &BTreeSet<IpAddr>) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    if texts.is_empty() { "no address".to_owned() } else { texts.join(" and ") }
}
