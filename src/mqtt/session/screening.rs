//! The restrictions of a listener that a CONNECT must meet before its credentials are checked.

use super::settings::Settings;
use crate::codec::{Connect, ProtocolVersion, ReasonCode};
use crate::topic::unmounted_id;

/// A restriction that a CONNECT breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokenRestriction {
    /// The code for the CONNACK: that of mosquitto, where it has the restriction too.
    pub reason: ReasonCode,
    /// The name in the log, under which the remedy is found.
    pub cause: &'static str,
}

impl Settings {
    /// Checks a CONNECT. Restrictions of the Client Identifier apply to the one that was sent, even if the User Name
    /// replaces it.
    ///
    /// # Errors
    /// The first restriction that it breaks.
    pub fn screen(&self, connect: &Connect<'_>) -> Result<(), BrokenRestriction> {
        let broken = |reason, cause| Err(BrokenRestriction { reason, cause });
        let by_version = |v5, v3| if connect.version == ProtocolVersion::V5 { v5 } else { v3 };
        if !self.versions.contains(&connect.version) {
            return broken(ReasonCode::UnsupportedProtocolVersion, "version_not_allowed");
        }
        if connect.client_id.is_empty() && !self.empty_client_id_allowed {
            let reason = by_version(ReasonCode::UnspecifiedError, ReasonCode::ClientIdentifierNotValid);
            return broken(reason, "empty_client_id");
        }
        let id = if connect.client_id.is_empty() { &self.assigned_id_prefix } else { connect.client_id };
        if !id.starts_with(&self.client_id_prefix) {
            return broken(ReasonCode::NotAuthorized, "client_id_prefix");
        }
        let is_longer = !(1..=self.keep_alive_max).contains(&connect.keep_alive);
        if self.longer_keep_alive_refused && is_longer && connect.version != ProtocolVersion::V5 {
            return broken(ReasonCode::ClientIdentifierNotValid, "keep_alive_too_long");
        }
        if connect.will.as_ref().is_some_and(|will| !self.takes_payload(will.payload)) {
            let reason = by_version(ReasonCode::PacketTooLarge, ReasonCode::NotAuthorized);
            return broken(reason, "will_too_large");
        }
        if self.user_name_is_client_id && connect.user_name.is_none_or(str::is_empty) {
            return broken(ReasonCode::NotAuthorized, "user_name_missing");
        }
        let name = connect.user_name.filter(|_| self.user_name_is_client_id).unwrap_or(id);
        if unmounted_id(name) != name || name.starts_with("$bridge/") {
            return broken(ReasonCode::ClientIdentifierNotValid, "reserved_client_id");
        }
        Ok(())
    }
}
