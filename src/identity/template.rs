//! Configured text with placeholders such as `${username}`, and the facts that fill them. Sans-io.

use std::borrow::Cow;
use std::fmt;
use std::ops::BitOr;

use flockmq_auth::external::{AccessQuestion, Login};
use parking_lot::Mutex;

use crate::settings::Identity;

/// Text with placeholders. Filled values are never searched for further placeholders.
#[derive(Clone, PartialEq, Eq)]
pub struct Template(Vec<Piece>);

/// A part of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Configured text, never empty.
    Text(Box<str>),
    /// A placeholder.
    Value(Placeholder),
}

/// The reason a template is invalid. It does not quote the template, which may hold a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// A `${` has no `}`.
    #[error("a placeholder begins with ${{ and has no }}")]
    Unclosed,
    /// A placeholder is not among these.
    #[error("unknown placeholder: this key accepts {0}")]
    Unknown(Placeholders),
}

impl Template {
    /// Parses text that may have the `allowed` placeholders. `${$}` is a dollar sign.
    ///
    /// # Errors
    /// The text has a placeholder that is not allowed.
    pub fn parse(text: &str, allowed: Placeholders) -> Result<Self, TemplateError> {
        let literal = |text: &str| (!text.is_empty()).then(|| Piece::Text(text.into()));
        let (mut pieces, mut rest) = (Vec::new(), text);
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or(TemplateError::Unclosed)?;
            pieces.extend(literal(before));
            pieces.push(match allowed.iter().find(|it| it.name() == name) {
                Some(placeholder) => Piece::Value(placeholder),
                None if name == "$" => Piece::Text(name.into()),
                None => return Err(TemplateError::Unknown(allowed)),
            });
            rest = after;
        }
        pieces.extend(literal(rest));
        Ok(Self(pieces))
    }

    /// The parts, for a source that binds the values as parameters.
    #[must_use]
    pub fn pieces(&self) -> &[Piece] {
        &self.0
    }

    /// The placeholders that occur.
    #[must_use]
    pub fn placeholders(&self) -> Placeholders {
        self.0.iter().fold(Placeholders::NONE, |all, piece| match piece {
            Piece::Text(_) => all,
            Piece::Value(placeholder) => all.with(*placeholder),
        })
    }

    /// Fills in the values as they are.
    #[must_use]
    pub fn fill(&self, facts: &Facts<'_>) -> String {
        self.fill_escaped(facts, str::to_owned)
    }

    /// Fills in each value after passing it through `escape`.
    #[must_use]
    pub fn fill_escaped(&self, facts: &Facts<'_>, escape: impl Fn(&str) -> String) -> String {
        let pieces = self.0.iter().map(|piece| match piece {
            Piece::Text(text) => Cow::Borrowed(&**text),
            Piece::Value(placeholder) => Cow::Owned(escape(&facts.value(*placeholder))),
        });
        pieces.collect()
    }
}

impl From<Placeholder> for Template {
    fn from(placeholder: Placeholder) -> Self {
        Self(vec![Piece::Value(placeholder)])
    }
}

/// Omits the text, which may hold a secret.
impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Template({})", self.placeholders())
    }
}

/// A fact that a template can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placeholder {
    /// `${username}`
    UserName,
    /// `${clientid}`
    ClientId,
    /// `${password}`
    Password,
    /// `${peerhost}`: the client's IP address.
    PeerHost,
    /// `${listener}`
    Listener,
    /// `${cert_common_name}`
    CertCommonName,
    /// `${cert_subject}`
    CertSubject,
    /// `${action}`: `publish` or `subscribe`.
    Action,
    /// `${topic}`
    Topic,
    /// `${qos}`
    Qos,
    /// `${retain}`: `true` or `false`.
    Retain,
    /// `${access}`: the layout's number for the action.
    Access,
}

impl Placeholder {
    /// All placeholders with their names, in the order of the variants.
    const ALL: [(Self, &str); 12] = [
        (Self::UserName, "username"),
        (Self::ClientId, "clientid"),
        (Self::Password, "password"),
        (Self::PeerHost, "peerhost"),
        (Self::Listener, "listener"),
        (Self::CertCommonName, "cert_common_name"),
        (Self::CertSubject, "cert_subject"),
        (Self::Action, "action"),
        (Self::Topic, "topic"),
        (Self::Qos, "qos"),
        (Self::Retain, "retain"),
        (Self::Access, "access"),
    ];

    /// The name between `${` and `}`.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// A set of placeholders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Placeholders(u16);

impl Placeholders {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// The facts about a client, without its password.
    pub const CLIENT: Self = Self::NONE
        .with(Placeholder::UserName)
        .with(Placeholder::ClientId)
        .with(Placeholder::PeerHost)
        .with(Placeholder::Listener)
        .with(Placeholder::CertCommonName)
        .with(Placeholder::CertSubject);
    /// The facts about one action.
    pub const ACTION: Self = Self::NONE
        .with(Placeholder::Action)
        .with(Placeholder::Topic)
        .with(Placeholder::Qos)
        .with(Placeholder::Retain)
        .with(Placeholder::Access);

    /// Adds a placeholder.
    #[must_use]
    pub const fn with(self, placeholder: Placeholder) -> Self {
        Self(self.0 | (1 << placeholder as u16))
    }

    /// Whether the set has this placeholder.
    #[must_use]
    pub fn contains(self, placeholder: Placeholder) -> bool {
        self.with(placeholder) == self
    }

    /// The members, in a fixed order.
    pub fn iter(self) -> impl Iterator<Item = Placeholder> {
        Placeholder::ALL.into_iter().map(|(it, _)| it).filter(move |it| self.contains(*it))
    }
}

impl BitOr for Placeholders {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Collects the placeholders of several templates.
impl<'a> FromIterator<&'a Template> for Placeholders {
    fn from_iter<I: IntoIterator<Item = &'a Template>>(templates: I) -> Self {
        templates.into_iter().fold(Self::NONE, |all, template| all | template.placeholders())
    }
}

impl fmt::Display for Placeholders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.iter().map(|it| format!("${{{}}}", it.name())).collect();
        f.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(", ") })
    }
}

/// The values of the placeholders for one request.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    /// The client.
    pub login: &'a Login,
    /// The source's `identity`.
    pub identity: Identity,
    /// `${username}`: the User Name at a login, and the proven user for permissions. It is empty if there is none.
    pub user_name: &'a str,
    /// The action that is asked about.
    pub question: Option<&'a AccessQuestion>,
    /// `${access}`, which the source sets by itself.
    pub access: Option<u8>,
    /// Takes the descriptions of the rules that are skipped while the answer is read.
    pub skipped: Option<&'a Mutex<Vec<String>>>,
}

impl<'a> Facts<'a> {
    /// Creates the facts of a login.
    #[must_use]
    pub fn new(login: &'a Login, identity: Identity) -> Self {
        let user_name = login.user_name.as_deref().unwrap_or_default();
        Self { login, identity, user_name, question: None, access: None, skipped: None }
    }

    /// The name under which the source has the user: the User Name or the Client Identifier.
    #[must_use]
    pub fn name(&self) -> &'a str {
        match self.identity {
            Identity::UserName => self.user_name,
            Identity::ClientId => self.login.client_id.as_str(),
        }
    }

    /// The Password, which is empty if there is none.
    #[must_use]
    pub fn password(&self) -> &'a [u8] {
        self.login.password.as_deref().unwrap_or_default()
    }

    /// The text of a placeholder, which is empty if the fact is missing or no text.
    #[must_use]
    pub fn value(&self, placeholder: Placeholder) -> Cow<'a, str> {
        let Self { login, question, .. } = *self;
        let value: Option<Cow<'a, str>> = match placeholder {
            Placeholder::UserName => Some(self.user_name.into()),
            Placeholder::ClientId => Some(login.client_id.as_str().into()),
            Placeholder::Password => str::from_utf8(self.password()).ok().map(Cow::from),
            Placeholder::PeerHost => login.address.map(|it| it.to_canonical().to_string().into()),
            Placeholder::Listener => login.listener.as_deref().map(Cow::from),
            Placeholder::CertCommonName => login.cert_common_name.as_deref().map(Cow::from),
            Placeholder::CertSubject => login.cert_subject.as_deref().map(Cow::from),
            Placeholder::Action => {
                question.map(|it| Cow::from(if it.retain.is_some() { "publish" } else { "subscribe" }))
            }
            Placeholder::Topic => question.map(|it| Cow::from(&*it.topic)),
            Placeholder::Qos => question.map(|it| it.qos.to_string().into()),
            Placeholder::Retain => question.map(|it| it.retain.unwrap_or(false).to_string().into()),
            Placeholder::Access => self.access.map(|it| it.to_string().into()),
        };
        value.unwrap_or_default()
    }
}
