//! The syntax of the seeds that name a source.

use std::net::SocketAddr;

use percent_encoding::percent_decode_str;

use crate::hosts::is_dns_name;
use crate::json_api::ServerUrl;

/// An entry of `cluster.node_address` that has a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// `srv:NAME`: the targets of the SRV records of a name.
    Srv(String),
    /// `etcd:URL/PREFIX`: the nodes that have registered there.
    Etcd {
        /// One server of the etcd cluster.
        server: ServerUrl,
        /// The beginning of the keys, without a final slash.
        prefix: String,
    },
    /// `k8s:NAMESPACE/SERVICE`: the endpoints of a Service.
    Kubernetes {
        /// The Service's namespace.
        namespace: String,
        /// The Service's name.
        service: String,
    },
    /// `mcast:IP:PORT`: the nodes that announce themselves to a group.
    Multicast(SocketAddr),
}

impl Seed {
    /// Parses a seed. Returns `None` if it has no prefix: `etcd:7946` is a port of the host `etcd`.
    ///
    /// # Errors
    /// A sentence with the expected form. It does not quote the seed, which may have a password.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let Some((kind, rest)) = text.split_once(':').filter(|(_, rest)| rest.parse::<u16>().is_err()) else {
            return Ok(None);
        };
        let (seed, example) = match kind {
            "srv" => (srv(rest), "srv:_flock._tcp.example.org"),
            "etcd" => (etcd(rest), "etcd:http://10.0.0.9:2379/flock"),
            "k8s" => (kubernetes(rest), "k8s:default/flockmq-nodes"),
            "mcast" => (multicast(rest), "mcast:239.192.0.1:7947"),
            _ => return Ok(None),
        };
        seed.map(Some).map_err(|reason| format!("expected a seed such as {example:?}: {reason}"))
    }
}

fn srv(name: &str) -> Result<Seed, &'static str> {
    is_dns_name(name).then(|| Seed::Srv(name.to_owned())).ok_or("it needs a DNS name, without a port")
}

fn etcd(url: &str) -> Result<Seed, &'static str> {
    let (server, path) = ServerUrl::parse(url)?.split_path();
    let prefix = path.strip_prefix('/').ok_or("the key prefix is missing after the port")?;
    let prefix = percent_decode_str(prefix).decode_utf8().map_err(|_| "the prefix is not UTF-8")?;
    Ok(Seed::Etcd { server, prefix: prefix.into_owned() })
}

fn kubernetes(path: &str) -> Result<Seed, &'static str> {
    let (namespace, service) = path.split_once('/').ok_or("it needs a namespace and a Service")?;
    let is_label = |name: &str| {
        (1..=63).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    };
    if !is_label(namespace) || !is_label(service) {
        return Err("each name must have 1 to 63 lower-case letters, digits and hyphens");
    }
    Ok(Seed::Kubernetes { namespace: namespace.to_owned(), service: service.to_owned() })
}

fn multicast(group: &str) -> Result<Seed, &'static str> {
    let group = group.parse().ok().filter(|it: &SocketAddr| it.port() != 0 && !it.ip().is_unspecified());
    group.map(Seed::Multicast).ok_or("it needs an IP address and a port")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_may_have_the_name_of_a_prefix() {
        for text in ["etcd:7946", "srv:1", "k8s:7946", "mcast:7946", "node:7946", "[::1]:7946"] {
            assert_eq!(Seed::parse(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn the_prefix_of_etcd_follows_the_first_slash() {
        for (path, prefix) in [("/flock", "flock"), ("/a/b%20c/", "a/b c"), ("//flock", "/flock")] {
            let server = ServerUrl::parse("https://[::1]:2379").unwrap();
            let expected = Seed::Etcd { server, prefix: prefix.to_owned() };
            assert_eq!(Seed::parse(&format!("etcd:https://[::1]:2379{path}")), Ok(Some(expected)));
        }
    }

    #[test]
    fn a_wrong_seed_is_refused_without_its_password() {
        for (text, reason) in [
            ("srv:", "DNS name"),
            ("srv:a.test:53", "without a port"),
            ("etcd:127.0.0.1:2379/flock", "http://"),
            ("etcd:http://127.0.0.1:2379/", "prefix"),
            ("etcd:http://root:hunter2@127.0.0.1:2379/flock", "password"),
            ("etcd:http://127.0.0.1:2379/flock?hunter2", "query"),
            ("k8s:nodes", "namespace"),
            ("k8s:default/../secrets", "letters"),
            ("mcast:239.192.0.1", "port"),
        ] {
            let error = Seed::parse(text).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
