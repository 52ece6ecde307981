//! Sources of the addresses of other nodes. This crate knows nothing of gossip or of who is a member.
//!
//! Each kind of [`Seed`] has one file with its settings and its [`SeedSource`].

mod etcd;
mod hosts;
mod json_api;
mod kubernetes;
mod multicast;
mod seed;
mod srv;

use flockmq_runtime::net::seeds::{SeedSource, SeedSources};

pub use self::etcd::EtcdSettings;
pub use self::json_api::ServerUrl;
pub use self::kubernetes::{AddressType, KubernetesSettings};
pub use self::multicast::MulticastSettings;
pub use self::seed::Seed;
pub use self::srv::DnsSettings;

/// The settings of all kinds of sources.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// `[cluster.dns]`.
    pub dns: DnsSettings,
    /// `[cluster.etcd]`.
    pub etcd: EtcdSettings,
    /// `[cluster.k8s]`.
    pub kubernetes: KubernetesSettings,
    /// `[cluster.mcast]`.
    pub multicast: MulticastSettings,
}

/// Creates the sources of the seeds that have a prefix. It checks their files, and opens no socket.
///
/// # Errors
/// A sentence about the first seed that cannot be used.
pub fn open(seeds: &[String], settings: &Settings) -> Result<SeedSources, String> {
    let mut sources = SeedSources::new();
    for text in seeds {
        if let Some(seed) = Seed::parse(text)? {
            let source = open_one(seed, settings).map_err(|problem| format!("{text}: {problem}"))?;
            sources.insert(text.clone(), source);
        }
    }
    Ok(sources)
}

fn open_one(seed: Seed, settings: &Settings) -> Result<Box<dyn SeedSource>, String> {
    Ok(match seed {
        Seed::Srv(name) => Box::new(srv::Srv::new(name, &settings.dns)),
        Seed::Etcd { server, prefix } => Box::new(etcd::Etcd::open(server, prefix, &settings.etcd)?),
        Seed::Kubernetes { namespace, service } => {
            Box::new(kubernetes::Kubernetes::open(namespace, service, &settings.kubernetes)?)
        }
        Seed::Multicast(group) => Box::new(multicast::Multicast::new(group, &settings.multicast)?),
    })
}
