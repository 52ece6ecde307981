//! The parts of the cluster, as callers name them.

impl super::Cluster {
    /// The calls of this part.
    #[must_use]
    pub fn context(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn membership(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn routing(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn forwarding(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn shared(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn retained(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn takeover(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn session_registry(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn publish_order(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn wills(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn bans(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn queries(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn admin(&self) -> &Self {
        self
    }

    /// The calls of this part.
    #[must_use]
    pub fn route_inspector(&self) -> &Self {
        self
    }
}
