//! The identity of a client that requests a session.

use std::sync::Arc;

use flockmq_mqtt::session::Mountpoint;

/// The identity of the client that requests a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Applicant {
    /// Not stated: the node runs an earlier release, or takes over a session without a client.
    #[default]
    Unsaid,
    /// An unauthenticated client.
    Anonymous,
    /// A client authenticated as this user.
    User(Arc<str>),
    /// A client of a listener with this mountpoint, and its login, which is one of the other variants.
    Tenant(Mountpoint, Box<Self>),
}

impl Applicant {
    /// Adds the mountpoint of the client's listener, if it has one, to a login.
    #[must_use]
    pub fn at(self, mountpoint: Option<&Mountpoint>) -> Self {
        match mountpoint {
            Some(mountpoint) => Self::Tenant(mountpoint.clone(), Box::new(self)),
            None => self,
        }
    }

    /// The identity without its mountpoint.
    #[must_use]
    pub fn login(&self) -> &Self {
        match self {
            Self::Tenant(_, login) => login,
            Self::Unsaid | Self::Anonymous | Self::User(_) => self,
        }
    }

    /// The mountpoint of the client's listener.
    #[must_use]
    pub fn mountpoint(&self) -> Option<&Mountpoint> {
        match self {
            Self::Tenant(mountpoint, _) => Some(mountpoint),
            Self::Unsaid | Self::Anonymous | Self::User(_) => None,
        }
    }

    /// The authenticated user, if any.
    #[must_use]
    pub fn user(&self) -> Option<&Arc<str>> {
        match self {
            Self::User(user) => Some(user),
            Self::Tenant(_, login) => login.user(),
            Self::Unsaid | Self::Anonymous => None,
        }
    }

    /// Whether the two logins, or the two mountpoints, are both stated and differ.
    #[must_use]
    pub fn is_another_than(&self, other: &Self) -> bool {
        let (own, others) = (self.login(), other.login());
        Mountpoint::differ(self.mountpoint(), other.mountpoint())
            || (*own != Self::Unsaid && *others != Self::Unsaid && own != others)
    }

    /// Whether a session of this client is denied to the other one.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        Mountpoint::differ(self.mountpoint(), other.mountpoint())
            || (self.user().is_some() && self.is_another_than(other))
    }
}
