//! The parameters that each broker sends to its service.

use flockmq_auth::external::AccessQuestion;

use super::requests::{Encoding, Param, Params};
use crate::settings::Identity;
use crate::template::Placeholder::{
    self, Access, Action, ClientId, Password, PeerHost, Qos, Retain, Topic, UserName,
};

/// The broker that a service was written for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpLayout {
    /// EMQX 5.
    Emqx,
    /// RMQTT.
    Rmqtt,
    /// The plugin mosquitto-go-auth.
    GoAuth(ResponseMode),
    /// comqtt.
    Comqtt,
}

/// The way in which a service for mosquitto-go-auth says yes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseMode {
    /// A status of 2xx.
    Status,
    /// `{"ok": true}`.
    Json,
    /// The text `ok`.
    Text,
}

impl ResponseMode {
    /// The configuration names of the values.
    pub const WORDS: &[(&str, Self)] =
        &[("status", Self::Status), ("json", Self::Json), ("text", Self::Text)];
}

impl HttpLayout {
    /// The configuration names of the values.
    pub const WORDS: &[(&str, Self)] = &[
        ("emqx", Self::Emqx),
        ("rmqtt", Self::Rmqtt),
        ("go-auth", Self::GoAuth(ResponseMode::Status)),
        ("comqtt", Self::Comqtt),
    ];

    /// The default of `encoding`.
    #[must_use]
    pub fn encoding(self) -> Encoding {
        if self == Self::Rmqtt { Encoding::Form } else { Encoding::Json }
    }

    /// Whether `acl_url` returns all rules of a user. Otherwise it is asked about each action.
    #[must_use]
    pub fn lists_rules(self) -> bool {
        self == Self::Comqtt
    }

    /// The default of `params`.
    #[must_use]
    pub fn login_params(self, identity: Identity) -> Params {
        match self {
            Self::Emqx => params(&[ClientId, UserName, Password, PeerHost], &[]),
            Self::Rmqtt | Self::GoAuth(_) => params(&[ClientId, UserName, Password], &[]),
            Self::Comqtt => params(&[Password], &[("user", identity.placeholder())]),
        }
    }

    /// The default of `acl_params`.
    #[must_use]
    pub fn acl_params(self, identity: Identity) -> Params {
        match self {
            Self::Emqx => params(&[ClientId, UserName, PeerHost, Action, Topic, Qos, Retain], &[]),
            Self::Rmqtt => params(&[Access, UserName, ClientId, Topic], &[("ipaddr", PeerHost)]),
            Self::GoAuth(_) => params(&[UserName, ClientId, Topic], &[("acc", Access)]),
            Self::Comqtt => params(&[], &[("user", identity.placeholder())]),
        }
    }

    /// The parameters for `superuser_url`, which name only the proven user.
    #[must_use]
    pub fn superuser_params(self, identity: Identity) -> Params {
        params(&[], &[(if self == Self::Comqtt { "user" } else { "username" }, identity.placeholder())])
    }

    /// The value of `${access}`.
    pub(super) fn access(self, question: &AccessQuestion) -> u8 {
        match (question.retain, self) {
            (Some(_), _) => 2,
            (None, Self::GoAuth(_)) => 4,
            (None, Self::Emqx | Self::Rmqtt | Self::Comqtt) => 1,
        }
    }
}

/// Lists the parameters that are named after their placeholders, and the `renamed` ones.
fn params(plain: &[Placeholder], renamed: &[(&'static str, Placeholder)]) -> Params {
    let all = plain.iter().map(|it| (it.name(), *it)).chain(renamed.iter().copied());
    all.map(|(name, placeholder)| (name.to_owned(), Param::Text(placeholder.into()))).collect()
}
