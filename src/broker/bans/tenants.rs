//! Bans of clients that have a mountpoint. A plain identifier stands for the clients of all tenants, and a mounted one
//! for the client of one tenant, whether or not its listener mounts identifiers.

use std::sync::Arc;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{ClientId, Mountpoint, Negotiated};

use super::Bans;
use crate::clients::Client;

impl Bans {
    /// Checks both names of a client that has a mountpoint.
    ///
    /// # Errors
    /// 0x8A: the client is banned.
    pub(crate) fn check_within_tenant(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        let Some(mountpoint) = negotiated.mountpoint() else { return Ok(()) };
        let plain = negotiated.client_id.unmounted();
        [plain.mounted(mountpoint), plain]
            .iter()
            .try_for_each(|name| self.check(name.as_str(), negotiated.user.as_deref(), negotiated.address))
    }

    /// The local clients that a ban of this identifier is for.
    pub(super) fn clients_named(&self, id: &str) -> Vec<Arc<Client>> {
        let Ok(id) = ClientId::parse(id, usize::MAX) else { return Vec::new() };
        let plain = id.unmounted();
        let mut names = vec![plain.clone()];
        for name in self.clients.settings().mountpoints.iter().map(|it| plain.mounted(it)) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let is_meant = |client: &Arc<Client>| {
            id == plain || id == client.with_state(|state| full_name(&plain, state.session.mountpoint()))
        };
        names.iter().filter_map(|name| self.clients.find(name)).filter(is_meant).collect()
    }
}

/// The name that tells a client from those of other tenants.
pub(super) fn full_name(id: &ClientId, mountpoint: Option<&Mountpoint>) -> ClientId {
    mountpoint.map_or_else(|| id.clone(), |mountpoint| id.unmounted().mounted(mountpoint))
}
