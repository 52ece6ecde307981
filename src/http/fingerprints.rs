//! Finds the hidden values in which nodes differ, without showing or sending any.
//!
//! The node that is asked picks a random key, and each node answers with an HMAC of each value. Key and HMACs travel only
//! over the links, so a caller cannot test guesses. It learns which nodes agree, and nothing else.

use std::collections::BTreeMap;

use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::Method;
use flockmq_runtime::secret::Secret;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::Deserialize;
use serde_json::Value;
use sha2::Sha256;

use super::flock::Audience;
use super::state::State;

/// The start of the path of a peer's query, followed by the key. No HTTP port has this path.
pub(super) const PEER_PREFIX: &str = "/fingerprints/";
/// The text behind a value that differs between nodes, followed by a number and a parenthesis.
pub const VARIANT: &str = " (variant ";

/// The fingerprints of one node, by configuration key.
pub(super) type Fingerprints = BTreeMap<String, String>;

/// The values that a node does not display.
#[derive(Debug)]
pub struct HiddenValues {
    /// The keys on which all nodes should agree, with their values or the contents of their files.
    pub values: Vec<(String, Secret)>,
    /// Returns the value of a key as it may be displayed, if that differs.
    pub mask: fn(&str, &str) -> Option<String>,
}

impl Default for HiddenValues {
    fn default() -> Self {
        Self { values: Vec::new(), mask: |_, _| None }
    }
}

impl HiddenValues {
    fn fingerprints(&self, hmac_key: &str) -> Fingerprints {
        let fingerprint = |(key, value): &(String, Secret)| {
            let hmac = Hmac::<Sha256>::new_from_slice(hmac_key.as_bytes()).ok()?;
            let hmac = hmac.chain_update(key).chain_update([0]).chain_update(value.expose());
            let digits = hmac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
            Some((key.clone(), digits))
        };
        self.values.iter().filter_map(fingerprint).collect()
    }
}

/// Answers a query whose path begins with [`PEER_PREFIX`].
pub(super) fn answer_peer(state: &State, path: &str) -> Fingerprints {
    let key = path.trim_start_matches(PEER_PREFIX).split('?').next().unwrap_or_default();
    state.changes.configuration.hidden().fingerprints(key)
}

/// The fingerprints of this node, and of each peer that gives them.
pub(super) async fn gather(state: &State, audience: &Audience) -> BTreeMap<NodeId, Fingerprints> {
    let key = format!("{:032x}", rand::random::<u128>());
    let (replies, _) = audience.ask(&Method::GET, &format!("{PEER_PREFIX}{key}")).await;
    let replies = replies.iter().filter(|reply| reply.status.is_success());
    let of_peers = replies.filter_map(|it| Some((it.id, Fingerprints::deserialize(&it.value).ok()?)));
    let own = (state.identity.id, state.changes.configuration.hidden().fingerprints(&key));
    of_peers.chain([own]).collect()
}

/// Numbers the variants of each hidden value that differs among these `nodes` of `GET /api/v1/config`. A node without
/// fingerprints may be of a release that hides less, so its values are masked here.
pub(super) fn mark(hidden: &HiddenValues, nodes: &mut [Value], all: &BTreeMap<NodeId, Fingerprints>) {
    let of = |node: &Value| all.get(&NodeId::deserialize(&node["node_id"]).ok()?);
    let mut variants: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (key, fingerprint) in nodes.iter().filter_map(of).flatten() {
        let known = variants.entry(key).or_default();
        if !known.contains(&fingerprint.as_str()) {
            known.push(fingerprint);
        }
    }
    for node in nodes.iter_mut().filter(|node| node.is_object()) {
        let own = of(node);
        node["secrets_compared"] = own.is_some().into();
        for setting in node["settings"].as_array_mut().into_iter().flatten() {
            let (Some(key), Some(value)) = (setting["key"].as_str(), setting["value"].as_str()) else {
                continue;
            };
            let numbered = |own: &Fingerprints| {
                let (known, fingerprint) = (variants.get(key).filter(|it| 1 < it.len())?, own.get(key)?);
                Some(format!("{value}{VARIANT}{})", 1 + known.iter().position(|it| it == fingerprint)?))
            };
            if let Some(shown) = own.map_or_else(|| (hidden.mask)(key, value), numbered) {
                setting["value"] = shown.into();
            }
        }
    }
}
