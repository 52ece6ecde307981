//! Applies the listener's restrictions to a CONNECT.

use flockmq_mqtt::codec::Connect;

use super::{Conversation, End};

impl Conversation {
    /// Refuses a CONNECT that breaks a restriction. Returns it with the user name that its certificate proves, if any.
    pub(super) fn screen<'a>(
        &mut self,
        connect: &Connect<'a>,
        certified: Option<&'a str>,
    ) -> Result<Connect<'a>, End> {
        let user_name = certified.or(connect.user_name);
        let connect = Connect { user_name, ..connect.clone() };
        // Operators look for a refusal under the name that the session would have.
        if let Some(names) = self.entrance.as_mut().and_then(|entrance| entrance.names.as_mut())
            && let Some(id) = self.settings.replaced_client_id(&connect)
        {
            id.as_str().clone_into(&mut names.0);
        }
        self.settings.screen(&connect).map_err(|broken| self.refuse_connect(broken.reason, broken.cause))?;
        Ok(connect)
    }
}
