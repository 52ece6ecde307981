//! The keys of a `[[listener]]` that depend on its `type`.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use flockmq_server::{
    Carrier, ForwardedHeader, ForwardedSettings, Listener, ProxyRequirement, WebSocketSettings,
};

use super::error::ConfigError;
use super::keys::listeners as key;
use super::kind::{Fit, entries, list, network, path, socket_address, text, word};
use super::section::{Place, Placed, Reader, Section};
use super::tls;
use super::tree::{Node, Value};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Tcp,
    Tls,
    Ws,
    Wss,
    Unix,
    Quic,
}

const TYPES: &[(&str, Type)] = &[
    ("tcp", Type::Tcp),
    ("tls", Type::Tls),
    ("ws", Type::Ws),
    ("wss", Type::Wss),
    ("unix", Type::Unix),
    ("quic", Type::Quic),
];

/// The permissions of a Unix socket: its owner and its group may connect.
const MODE: u32 = 0o660;

/// Reads a listener's transport; the limits keep their defaults. Also returns the source locations of `bind`
/// and of the `tls` section.
pub(super) fn read(
    reader: &mut Reader,
    section: &mut Section,
) -> Result<(Placed<Listener>, Option<Place>), ConfigError> {
    let mut kind = Type::Tcp;
    let type_place = section.fill(key::TYPE, word(TYPES), &mut kind)?;
    if kind == Type::Quic && !cfg!(feature = "quic") {
        return Err(type_place.error("this binary was built without QUIC: install it with `--features quic`"));
    }
    let port = match kind {
        Type::Tcp | Type::Unix => 1883,
        Type::Tls => 8883,
        Type::Ws => 8083,
        Type::Wss => 8084,
        Type::Quic => 14567,
    };
    let mut listener = Listener::new(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let mode = only_if(kind == Type::Unix, "unix", section.take(key::MODE, mode)?)?;
    let place = if kind == Type::Unix {
        let missing = section.place(key::BIND).error("is missing: the path of the socket");
        let Placed { value: path, place } = section.take(key::BIND, path)?.ok_or(missing)?;
        (listener.carrier, listener.bind) =
            (Carrier::Unix { path, mode: mode.unwrap_or(MODE) }, Listener::UNIX_ADDRESS);
        place
    } else {
        listener.carrier = if kind == Type::Quic { Carrier::Quic } else { Carrier::Tcp };
        section.fill(key::BIND, socket_address, &mut listener.bind)?
    };

    let is_websocket = matches!(kind, Type::Ws | Type::Wss);
    let path = only_if(is_websocket, "ws or wss", section.take(key::PATH, request_path)?)?;
    let origins = only_if(is_websocket, "ws or wss", section.take(key::ALLOWED_ORIGINS, entries(origin))?)?;
    let path = path.unwrap_or_else(|| Some("/mqtt".to_owned()));
    let origins = origins.filter(|origins| origins.iter().all(|origin| origin != "*"));
    listener.websocket = is_websocket.then(|| Arc::new(WebSocketSettings { path, origins }));

    let has_tls = matches!(kind, Type::Tls | Type::Wss | Type::Quic);
    let tls = tls::read_listener(reader, section)?;
    let tls_place = tls.as_ref().map(|it| Place { origin: it.place.origin.clone(), ..section.place("tls") });
    listener.tls = only_if(has_tls, "tls, wss or quic", tls)?;
    if has_tls && listener.tls.is_none() {
        return Err(
            type_place.error("needs [listener.tls] with cert and key; `flockmq cert demo` creates them")
        );
    }
    let record_size = section.get::<u16>(key::MAX_RECORD_SIZE)?;
    listener.record_bytes_max = only_if(matches!(kind, Type::Tls | Type::Wss), "tls or wss", record_size)?;

    read_proxy_protocol(section, &mut listener)?;
    listener.forwarded = only_if(is_websocket, "ws or wss", read_forwarded(section)?)?.map(Arc::new);
    Ok((Placed { value: listener, place }, tls_place))
}

fn read_proxy_protocol(section: &mut Section, listener: &mut Listener) -> Result<(), ConfigError> {
    let needs_proxies = "needs proxy_protocol_from, the addresses of the load balancers";
    let proxies_place = section.fill(key::PROXY_PROTOCOL_FROM, list(network), &mut listener.proxies)?;
    if listener.carrier == Carrier::Quic && !listener.proxies.is_empty() {
        return Err(proxies_place.error("QUIC does not support the PROXY protocol"));
    }
    let name_place =
        section.fill(key::PROXY_USER_NAME, word(&[("cn", true)]), &mut listener.trusts_proxied_name)?;
    if listener.trusts_proxied_name && listener.proxies.is_empty() {
        return Err(name_place.error(needs_proxies));
    }
    if let Some(Placed { value, place }) = section.take(key::PROXY_REQUIRE, word(ProxyRequirement::WORDS))? {
        if listener.proxies.is_empty() {
            return Err(place.error(needs_proxies));
        }
        listener.proxy_requirement = Some(value);
    }
    Ok(())
}

fn read_forwarded(section: &mut Section) -> Result<Option<Placed<ForwardedSettings>>, ConfigError> {
    let proxies = section.take(key::FORWARDED_FROM, list(network))?.filter(|placed| !placed.value.is_empty());
    match (proxies, section.take(key::FORWARDED_HEADER, word(ForwardedHeader::WORDS))?) {
        (Some(Placed { value: proxies, place }), header) => Ok(Some(Placed {
            value: ForwardedSettings { proxies, header: header.map(|it| it.value) },
            place,
        })),
        (None, Some(header)) => {
            Err(header.place.error("needs forwarded_from, the addresses of the HTTP proxies"))
        }
        (None, None) => Ok(None),
    }
}

/// Refuses a key that has no meaning for the listener's type, since its writer expects an effect.
fn only_if<T>(fits: bool, types: &str, placed: Option<Placed<T>>) -> Result<Option<T>, ConfigError> {
    match placed {
        Some(Placed { place, .. }) if !fits => Err(place.error(format!("needs a listener of type {types}"))),
        placed => Ok(placed.map(|placed| placed.value)),
    }
}

/// Permissions in octal digits, as for `chmod`.
fn mode(node: &Node) -> Fit<u32> {
    if let Value::Integer(_) = node.value {
        return Err("expected octal digits in quotes, such as \"660\"".to_owned().into());
    }
    let text = text(node)?;
    let mode = u32::from_str_radix(&text, 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| format!("expected octal digits such as \"660\", found {text:?}").into())
}

/// The path of an HTTP request; `None` for `*`, which stands for every path.
fn request_path(node: &Node) -> Fit<Option<String>> {
    let text = text(node)?;
    if text == "*" {
        return Ok(None);
    }
    if !text.starts_with('/') || !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)) {
        return Err(format!("expected a path such as \"/mqtt\", or \"*\" for all, found {text:?}").into());
    }
    Ok(Some(text))
}

/// An origin as browsers send it: without a path, and without the default port of its scheme.
fn origin(node: &Node) -> Fit<String> {
    let text = text(node)?.to_ascii_lowercase();
    if text == "*" || text == "null" {
        return Ok(text);
    }
    let parts = text.strip_suffix('/').unwrap_or(&text).split_once("://");
    let is_host = |host: &str| {
        !host.is_empty() && host.bytes().all(|it| it.is_ascii_graphic() && !b"/*?#".contains(&it))
    };
    let Some((scheme, host)) = parts.filter(|(_, host)| is_host(host)) else {
        return Err(format!("expected an origin such as \"https://app.example.org\", found {text:?}").into());
    };
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    Ok(format!("{scheme}://{}", host.strip_suffix(default_port).unwrap_or(host)))
}
