//! The route of an operation: its method, its path, the role that it requires, and its statuses.

use flockmq_runtime::net::ask::Method;

/// The maximum size of a request's body, unless the operation has its own limit.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// The callers who may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Anybody, even without TLS, because the probes of load balancers have neither a login nor a certificate.
    Probe,
    /// Anybody. The reply must have no data of the node.
    Public,
    /// Every caller that the node lets in. The reply must have no payloads and no secrets.
    ///
    /// A request with the parameter `payload` needs the operator role in any case.
    Viewer,
    /// Callers who may make changes and see payloads.
    Operator,
}

/// The HTTP method of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Reads.
    Get,
    /// Makes a change, and has a JSON object as its body.
    Post,
    /// Uploads a large body, which the handler reads by itself.
    Put,
    /// Removes something, and has no body.
    Delete,
}

impl Verb {
    /// The method in the type of the HTTP library.
    #[must_use]
    pub fn method(self) -> Method {
        match self {
            Self::Get => Method::GET,
            Self::Post => Method::POST,
            Self::Put => Method::PUT,
            Self::Delete => Method::DELETE,
        }
    }

    /// Whether a request with this method has a body.
    #[must_use]
    pub fn has_body(self) -> bool {
        matches!(self, Self::Post | Self::Put)
    }
}

/// A status, and its description in the OpenAPI document.
type DescribedStatus = (u16, &'static str);

/// The place of an operation in the API. Every constructor takes a [`Role`], so a route without one does not compile:
///
/// ```compile_fail
/// const ROUTE: flockmq_api::Route = flockmq_api::Route::get("/api/v1/bans");
/// ```
///
/// ```
/// const ROUTE: flockmq_api::Route = flockmq_api::Route::get("/api/v1/bans", flockmq_api::Role::Viewer);
/// ```
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Route {
    /// The method.
    pub verb: Verb,
    /// The path. `{name}` stands for one segment, and `{*name}` for the rest of the path.
    pub path: &'static str,
    /// The role that a caller needs.
    pub role: Role,
    /// The status of a successful reply; `None` if the route relays the status of another node.
    pub status: Option<u16>,
    /// Replaces the usual advice for a caller who is refused at a node that has no accounts.
    pub remedy_without_accounts: Option<&'static str>,
    /// The expected form of a body that has passwords. An error names this form, and does not quote the body.
    pub secret_body_form: Option<&'static str>,
    /// `None` leaves it to the operation: it refuses unknown query parameters if it has known ones.
    pub(crate) refuses_unknown_parameters: Option<bool>,
    pub(crate) success: &'static str,
    pub(crate) media_types: &'static [&'static str],
    pub(crate) other_replies: &'static [DescribedStatus],
    pub(crate) errors: &'static [DescribedStatus],
    pub(crate) body_description: Option<&'static str>,
}

impl Route {
    /// A route with the method GET.
    #[must_use]
    pub const fn get(path: &'static str, role: Role) -> Self {
        Self::new(Verb::Get, path, role)
    }

    /// A route with the method POST.
    #[must_use]
    pub const fn post(path: &'static str, role: Role) -> Self {
        Self::new(Verb::Post, path, role)
    }

    /// A route with the method PUT.
    #[must_use]
    pub const fn put(path: &'static str, role: Role) -> Self {
        Self::new(Verb::Put, path, role)
    }

    /// A route with the method DELETE.
    #[must_use]
    pub const fn delete(path: &'static str, role: Role) -> Self {
        Self::new(Verb::Delete, path, role)
    }

    const fn new(verb: Verb, path: &'static str, role: Role) -> Self {
        Self {
            verb,
            path,
            role,
            status: Some(200),
            remedy_without_accounts: None,
            secret_body_form: None,
            refuses_unknown_parameters: None,
            success: "",
            media_types: &["application/json"],
            other_replies: &[],
            errors: &[],
            body_description: None,
        }
    }

    /// Whether a request's path is this route's. Only for routes whose one parameter, if any, is the rest of the path.
    #[must_use]
    pub fn has_path(&self, path: &str) -> bool {
        match self.path.split_once("{*") {
            Some((prefix, _)) => path.starts_with(prefix),
            None => path == self.path,
        }
    }

    pub(crate) const fn returns(self, status: u16, success: &'static str) -> Self {
        Self { status: Some(status), success, ..self }
    }

    pub(crate) const fn relays(self, success: &'static str) -> Self {
        Self { status: None, success, ..self }
    }

    /// Replaces JSON as the format of the reply.
    pub(crate) const fn media_types(self, media_types: &'static [&'static str]) -> Self {
        Self { media_types, ..self }
    }

    /// Lists statuses that are no success, but still have the operation's reply as their body.
    pub(crate) const fn also_returns(self, other_replies: &'static [DescribedStatus]) -> Self {
        Self { other_replies, ..self }
    }

    /// Lists the errors of this operation. The OpenAPI document adds those that every request can get.
    pub(crate) const fn errors(self, errors: &'static [DescribedStatus]) -> Self {
        Self { errors, ..self }
    }

    pub(crate) const fn describe_body(self, description: &'static str) -> Self {
        Self { body_description: Some(description), ..self }
    }

    pub(crate) const fn refuses_unknown_parameters(self, refuses: bool) -> Self {
        Self { refuses_unknown_parameters: Some(refuses), ..self }
    }

    pub(crate) const fn remedy_without_accounts(self, remedy: &'static str) -> Self {
        Self { remedy_without_accounts: Some(remedy), ..self }
    }

    pub(crate) const fn secret_body(self, form: &'static str) -> Self {
        Self { secret_body_form: Some(form), ..self }
    }
}
