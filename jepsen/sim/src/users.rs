//! The users of a simulated flock: roamers belong to one, and another one takes their names.

use flockmq::auth::{Authenticator, Credentials, Password, UserName, Verifier};
use flockmq::broker::{Admission, Broker};
use flockmq::codec::Connect;
use flockmq::session::{Negotiated, Settings};

use std::sync::{Arc, OnceLock};

/// The user of all roamers.
pub const OWNER: &str = "owner";
/// Another user, who takes their names.
pub const STRANGER: &str = "stranger";
const PASSWORD: &[u8] = b"feather";
const ITERATIONS: u32 = 4_096;

/// A node's knowledge of both. Anonymous clients are taken, too.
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

/// Lets a client in that proves to be this user. The proof itself takes time on another thread, which no two runs have alike.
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
