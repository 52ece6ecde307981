//! The interface of enhanced authentication: challenges and responses until success or denial [MQTT5-4.12].

use std::fmt;

use super::user_name::UserName;

/// Number of random bytes that an exchange gets for its nonces.
pub const RANDOM_BYTES: usize = 24;

/// One Authentication Method.
pub trait Mechanism: Send + Sync + fmt::Debug {
    /// The Authentication Method of CONNECT and AUTH that selects it, byte for byte.
    fn name(&self) -> &'static str;

    /// Begins one authentication of one client. `random` comes from the caller and is used for it alone.
    fn start(&self, random: [u8; RANDOM_BYTES]) -> Box<dyn Exchange>;
}

/// An authentication in progress. Must accept any bytes without panicking, and keep its state small and
/// bounded.
pub trait Exchange: Send {
    /// Takes the client's Authentication Data, empty when the packet had none. After [`Step::Done`] and
    /// [`Step::Denied`] every further step is denied.
    fn step(&mut self, data: &[u8]) -> Step;
}

/// The result of one authentication step.
#[derive(PartialEq, Eq)]
pub enum Step {
    /// Send this data and wait for the answer.
    Continue(Vec<u8>),
    /// The client is authenticated.
    Done {
        /// The last data for the client; may be empty.
        data: Vec<u8>,
        /// The authenticated user.
        user: UserName,
    },
    /// The proof is wrong or the data is malformed. The two are deliberately indistinguishable.
    Denied,
}

/// Omits the data, which must not appear in logs.
impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Continue(data) => write!(f, "Continue({} bytes)", data.len()),
            Self::Done { data, user } => write!(f, "Done({} bytes, {user:?})", data.len()),
            Self::Denied => f.write_str("Denied"),
        }
    }
}
