//! Finds the hidden values in which nodes differ, without showing or sending any.
//!
//! The node that is asked picks a random key, and each node answers with an HMAC of each value. Key and HMACs travel only
//! over the links, so a caller cannot test guesses. It learns which nodes agree, and nothing else.

use std::collections::BTreeMap;

use flockmq_api::config::{Fingerprints, GetFingerprints, NodeConfiguration, VARIANT};
use flockmq_api::{ApiError, ErrorCode, Operation as _, Raw};
use flockmq_cluster::NodeId;
use serde_json::json;

use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;
use crate::state::configuration::HiddenValues;

pub(super) fn register(routes: &mut Routes) {
    let route = GetFingerprints::ROUTE;
    let prefix = route.path.trim_end_matches("{key}").to_owned();
    let denial = || ApiError::new(ErrorCode::Forbidden, "it does not compare its hidden values");
    routes.add_for_peers(prefix, route.role, denial, |context, rest, _| async move {
        let key = rest.split('?').next().unwrap_or_default();
        Ok(json!(context.changes.configuration.hidden().fingerprints(key)).to_string().into_bytes())
    });
}

/// The fingerprints of this node, and of each peer that gives them.
pub(super) async fn gather(state: &State, nodes: &TargetNodes) -> BTreeMap<NodeId, Fingerprints> {
    let request = GetFingerprints { key: format!("{:032x}", rand::random::<u128>()) };
    let of_peers = nodes.ask_peers(&request).await.parts.into_iter().map(|part| (part.id, part.reply));
    let own = state.changes.configuration.hidden().fingerprints(&request.key);
    of_peers.chain([(state.identity.id, own)]).collect()
}

/// Numbers the variants of each hidden value that differs among these nodes. A node without fingerprints may be of a release
/// that hides less, so its values are masked here.
pub(super) fn mark(
    hidden: &HiddenValues,
    nodes: &mut [Raw<NodeConfiguration>],
    all: &BTreeMap<NodeId, Fingerprints>,
) {
    let fingerprints_of =
        |node: &Raw<NodeConfiguration>| Some(&all.get(&node.text("node_id").parse().ok()?)?.0);
    let mut variants: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (key, fingerprint) in nodes.iter().filter_map(fingerprints_of).flatten() {
        let known = variants.entry(key).or_default();
        if !known.contains(&fingerprint.as_str()) {
            known.push(fingerprint);
        }
    }
    for node in nodes {
        let fingerprints = fingerprints_of(node);
        let mut settings = node.remove("settings");
        for setting in settings.as_array_mut().into_iter().flatten() {
            let (Some(key), Some(value)) = (setting["key"].as_str(), setting["value"].as_str()) else {
                continue;
            };
            let numbered = |fingerprints: &BTreeMap<String, String>| {
                let known = variants.get(key).filter(|known| 1 < known.len())?;
                let fingerprint = fingerprints.get(key)?;
                let number = 1 + known.iter().position(|variant| variant == fingerprint)?;
                Some(format!("{value}{VARIANT}{number})"))
            };
            if let Some(shown) = fingerprints.map_or_else(|| (hidden.mask)(key, value), numbered) {
                setting["value"] = shown.into();
            }
        }
        node.set("settings", settings);
        node.set("secrets_compared", fingerprints.is_some());
    }
}
