//! The two users of a simulated flock: the owner of the roamers, and a stranger who uses their Client
//! Identifiers.

use std::sync::{Arc, OnceLock};

use flockmq_auth::{Authenticator, Credentials, Password, UserName, Verifier};
use flockmq_broker::{Admission, Broker};
use flockmq_mqtt::codec::Connect;
use flockmq_mqtt::session::{Negotiated, Settings};

/// The user of all roamers.
pub const OWNER: &str = "owner";
/// Another user, who connects with the roamers' Client Identifiers.
pub const STRANGER: &str = "stranger";
const PASSWORD: &[u8] = b"feather";
const ITERATIONS: u32 = 4_096;

/// An authenticator that knows both users and also accepts anonymous clients.
pub fn authenticator() -> Authenticator {
    static FILE: OnceLock<String> = OnceLock::new();
    let file = FILE.get_or_init(|| {
        let verifier = Password::parse(PASSWORD)
            .ok()
            .zip(ITERATIONS.try_into().ok())
            .map(|(password, iterations)| Verifier::new(&password, &[7; 16], iterations).text().to_owned());
        let verifier = verifier.unwrap_or_default();
        format!("{OWNER}:{verifier}\n{STRANGER}:{verifier}\n")
    });
    Authenticator::with_credentials(true, Credentials::parse(file).ok())
}

/// Admits a client as `user`. Skips the password check, which runs on another thread and would make runs
/// nondeterministic.
pub fn admit(
    broker: &Broker,
    connect: &Connect<'_>,
    user: &str,
    sessions: &Arc<Settings>,
) -> Option<Box<Negotiated>> {
    let connect = Connect { user_name: Some(user), password: Some(PASSWORD), ..connect.clone() };
    let Ok(Admission::Password(negotiated, _)) = broker.gatekeeper().admit(&connect, sessions, 0, None)
    else {
        return None;
    };
    let user = UserName::parse(user).ok();
    broker.gatekeeper().on_password_checked(*negotiated, user).map(Box::new).ok()
}
