//! Invitations at the node that makes them. `invited` is the other end.

mod invited;
mod members;

use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_api::cluster::members::IssuedInvitation;
use flockmq_cluster::{AccessEntry, AccessRegistry, Cluster, InvitationOffer, InvitationSource};
use flockmq_http::Inviter;
use flockmq_runtime::info;
use flockmq_runtime::net::clock;
use serde::{Deserialize, Serialize};

pub(crate) use self::invited::Invited;
pub(super) use self::members::recorded_members;
use super::reload::ConfigInForce;
use crate::config::{Config, Inheritance};

/// The message that an invited node gets once, as JSON.
#[derive(Serialize, Deserialize)]
struct Contents {
    configuration: Inheritance,
    /// The users, rules and keys of the API in base64, so that they hold before the node has met a peer.
    access: String,
}

/// Makes the invitations of a member of a cluster.
pub(super) struct NodeInviter {
    pub(super) config: ConfigInForce,
    pub(super) cluster: Arc<Cluster>,
    pub(super) registry: Arc<AccessRegistry>,
}

impl NodeInviter {
    fn inheritance(&self, config: &Config) -> Result<Inheritance, String> {
        // A node that has not caught up may lack rules.
        if let Some(obstacle) = self.cluster.obstacle().filter(|_| !self.cluster.is_ready()) {
            return Err(format!("the inviting node is not ready: {obstacle}"));
        }
        let members = self.cluster.admin().status().nodes.into_iter().filter(|node| node.state == "live");
        Inheritance::of(config, members.map(|node| node.address).collect())
    }
}

impl Inviter for NodeInviter {
    fn invite(self: Arc<Self>, lifetime: Duration) -> Result<IssuedInvitation, String> {
        let config = (self.config)();
        let mut notes = self.inheritance(&config)?.notes;
        let source: Weak<Self> = Arc::downgrade(&self);
        let token = self.cluster.invitations().issue(lifetime, source);
        let token = token.ok_or("too many invitations are open: wait until some are used or expire")?;
        let (id, invitation) = (token.id(), format!("{}@{}", token.expose(), self.cluster.address()));
        let mut arguments = ["flockmq", "serve", "--invitation", &invitation].map(str::to_owned).to_vec();
        if config.values.iter().any(|(key, ..)| key == "data_dir" || key.starts_with("store.")) {
            arguments.extend(["--data-dir".to_owned(), format!("flockmq-{}", node_name(&id))]);
        } else {
            notes
                .push("add --data-dir DIR, or the new node needs a new invitation for each start".to_owned());
        }
        info!(target: "flockmq::audit", invitation = id, seconds = lifetime.as_secs(), "invitation created");
        let command = arguments.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ");
        let expires_ms = clock::unix_ms() + lifetime.as_secs() * 1_000;
        Ok(IssuedInvitation { id, command, arguments, expires_ms, notes })
    }
}

impl InvitationSource for NodeInviter {
    fn offer(&self) -> Result<InvitationOffer, String> {
        let configuration = self.inheritance(&(self.config)())?;
        let (entries, _) = self.registry.since(0, usize::MAX);
        let access = AccessEntry::encode_all(entries.iter().map(|it| &**it)).map_err(|it| it.to_string())?;
        let outline = serde_json::to_vec(&configuration.outline()).map_err(|it| it.to_string())?;
        let contents = Contents { configuration, access: STANDARD.encode(access) };
        Ok(InvitationOffer { outline, contents: serde_json::to_vec(&contents).map_err(|it| it.to_string())? })
    }
}

/// The name of the node that uses an invitation. A host name would not tell nodes on one machine apart.
fn node_name(invitation_id: &str) -> String {
    format!("node-{invitation_id:.6}")
}

/// Quotes a word for a POSIX shell, if it needs that.
fn quoted(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:@".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
