//! The key `proxy`, and the variables that `proxy = "env"` stands for.

use std::net::IpAddr;

use flockmq_bridges::server::{Proxy, Server};
use flockmq_bridges::settings::BridgeSettings;
use ipnet::IpNet;

use super::optional;
use crate::config::error::ConfigError;
use crate::config::keys::bridges as key;
use crate::config::kind::text;
use crate::config::section::Section;

/// Reads the key for a bridge whose servers have been read.
pub(super) fn read(section: &mut Section, settings: &mut BridgeSettings) -> Result<(), ConfigError> {
    let place = section.place_of(key::PROXY);
    let Some(url) = optional(section, key::PROXY, text)? else { return Ok(()) };
    if url.trim() == "env" {
        settings.takes_proxy_from_environment = true;
        return Ok(());
    }
    let proxy = Proxy::parse(&url).map_err(|problem| place.error(problem))?;
    if settings.servers.iter().any(Server::is_socket) {
        return Err(place.error("a proxy cannot reach a Unix socket"));
    }
    settings.servers.iter_mut().for_each(|server| server.proxy = Some(proxy.clone()));
    Ok(())
}

/// Gives each server the proxy that the environment has for it. An error names the variable, and not its value.
pub(super) fn apply_environment(
    servers: &mut [Server],
    environment: &[(String, String)],
) -> Result<(), String> {
    let variable = |lower: &str| {
        let named = |wanted: &str| environment.iter().find(|(name, _)| name == wanted);
        named(lower).or_else(|| named(&lower.to_uppercase())).filter(|(_, value)| !value.trim().is_empty())
    };
    let exceptions = variable("no_proxy").map_or("", |(_, list)| list);
    for server in servers.iter_mut().filter(|server| !server.is_socket()) {
        let is_direct = exceptions.split([',', ' ']).any(|entry| covers(entry, server));
        if let Some((name, url)) = variable(if server.is_tls { "https_proxy" } else { "http_proxy" })
            && !is_direct
        {
            // Other programs take these variables without a scheme.
            let url = if url.contains("://") { url.clone() } else { format!("http://{}", url.trim()) };
            server.proxy = Some(Proxy::parse(&url).map_err(|problem| format!("{name}: {problem}"))?);
        }
    }
    Ok(())
}

/// Whether an entry of `no_proxy` is `*`, the server's host or a domain above it, or a network with its address.
fn covers(entry: &str, server: &Server) -> bool {
    if entry == "*" || entry.eq_ignore_ascii_case(&server.to_string()) {
        return true;
    }
    if let Ok(address) = server.host.parse::<IpAddr>() {
        return entry.trim_matches(['[', ']']).parse() == Ok(address)
            || entry.parse::<IpNet>().is_ok_and(|network| network.contains(&address));
    }
    let dotted = |name: &str| format!(".{}", name.trim_start_matches('*').trim_matches('.').to_lowercase());
    dotted(&server.host).ends_with(&dotted(entry))
}

#[cfg(test)]
mod tests {
    use flockmq_bridges::settings::BridgeKind;

    use super::*;
    use crate::config::{Overrides, load};

    #[test]
    fn nodes_with_different_proxies_agree_on_the_bridge() {
        let digest = |more: &[(&str, &str)]| {
            let keys = [("NAME", "h"), ("URL", "http://a")].into_iter().chain(more.iter().copied());
            let environment =
                keys.map(|(key, value)| (format!("FLOCKMQ__WEBHOOK__0__{key}"), value.to_owned()));
            load(None, environment, &Overrides::default()).unwrap().bridges[0].settings.digest
        };
        assert_eq!(digest(&[]), digest(&[("PROXY", "http://u:s3cret@p:1")]));
        assert_ne!(digest(&[]), digest(&[("METHOD", "PUT")]));
    }

    #[test]
    fn the_environment_chooses_a_proxy_for_each_server() {
        for (variables, url, expected) in [
            ("", "http://a", "direct"),
            ("http_proxy=p:1 https_proxy=http://s:2/", "http://a", "p:1"),
            ("http_proxy=p:1 HTTPS_PROXY=http://s:2/", "https://a", "s:2"),
            ("http_proxy=p:1", "https://a", "direct"),
            ("HTTP_PROXY=p:1 http_proxy=", "http://a", "direct"),
            ("http_proxy=p:1 no_proxy=*", "http://a", "direct"),
            ("http_proxy=p:1 NO_PROXY=x,,.Example.org", "http://a.example.org", "direct"),
            ("http_proxy=p:1 no_proxy=example.org,", "http://anexample.org", "p:1"),
            ("http_proxy=p:1 no_proxy=a:81", "http://a:81", "direct"),
            ("http_proxy=p:1 no_proxy=a:81", "http://a", "p:1"),
            ("http_proxy=p:1 no_proxy=192.0.2.0/24", "http://192.0.2.7", "direct"),
            ("http_proxy=p:1 no_proxy=2.7", "http://192.0.2.7", "p:1"),
            ("http_proxy=p:1 no_proxy=::1", "http://[::1]", "direct"),
            ("http_proxy=socks5://u:s3cret@p:1", "http://a", "http_proxy: expected"),
        ] {
            let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            let environment: Vec<_> =
                pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            let mut servers = [Server::parse(BridgeKind::Webhook, url, false).unwrap().0];
            let found = match apply_environment(&mut servers, &environment) {
                Ok(()) => servers[0].proxy.as_ref().map_or("direct".to_owned(), Proxy::to_string),
                Err(problem) => problem,
            };
            assert!(found.starts_with(expected) && !found.contains("s3cret"), "{variables} {url}: {found}");
        }
    }
}
