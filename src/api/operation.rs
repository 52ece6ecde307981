//! The traits of requests, and the macro that declares an operation.

use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::{encode, encode_segment};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::parameters::Targets;
use crate::query::Input;
use crate::route::{Role, Route, Verb};

/// One operation of the HTTP API. A value of the type is a request. Declare it with `operation!`.
pub trait Operation: Sized + Send + Sync + 'static {
    /// Its method, path and required role.
    const ROUTE: Route;
    /// Its documentation: a summary, and optionally an empty line and a description.
    const DOCS: &'static str;

    /// The body of a request with the method POST or PUT.
    type Body: DeserializeOwned + ToSchema + Send;
    /// The body of a successful response.
    type Reply: Serialize + ToSchema + Send;

    /// The names of its path and query parameters.
    fn parameter_names() -> Vec<&'static str>;

    /// Its parameters as OpenAPI objects, without their location.
    fn describe_parameters() -> Vec<Value>;

    /// Builds a request from what the server has received.
    ///
    /// # Errors
    /// A parameter is missing or invalid.
    fn read(input: &Input, body: Self::Body) -> Result<Self, ApiError>;

    /// Encodes the request for sending.
    fn to_http(&self) -> HttpRequest;
}

/// One step of an operation on all nodes, which the leading node sends over the links. No HTTP client can request it.
pub trait Step: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The end of its path.
    const NAME: &'static str;
    /// With [`Role::Operator`], a node that allows no changes through its API refuses the step.
    const ROLE: Role;

    /// The outcome at one node.
    type Reply: Serialize + DeserializeOwned + Send;
}

/// The body of a request without arguments: `{}`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// A request in the form in which it is sent.
#[derive(Clone)]
pub struct HttpRequest {
    /// The method.
    pub verb: Verb,
    /// The path, percent-encoded.
    pub path: String,
    query: Vec<(&'static str, String)>,
    /// The JSON body; empty if the method has none.
    pub body: String,
}

impl HttpRequest {
    pub(crate) fn new(route: &Route, parameters: Vec<(&'static str, String)>, body: &impl Serialize) -> Self {
        // Our types have only strings as the keys of their maps, so serializing them cannot fail.
        let body = if route.verb.has_body() {
            serde_json::to_string(body).unwrap_or_default()
        } else {
            String::new()
        };
        Self::with_body(route, parameters, body)
    }

    fn with_body(route: &Route, parameters: Vec<(&'static str, String)>, body: String) -> Self {
        let mut path = route.path.to_owned();
        let mut query = Vec::new();
        for (name, value) in parameters {
            let segment = format!("{{{name}}}");
            let rest = format!("{{*{name}}}");
            if route.path.contains(&segment) {
                path = path.replacen(&segment, &encode_segment(&value), 1);
            } else if route.path.contains(&rest) {
                path = path.replacen(&rest, &value, 1);
            } else {
                query.push((name, value));
            }
        }
        Self { verb: route.verb, path, query, body }
    }

    /// Restricts the request to one node, which then replies only for itself. Any other node refuses it.
    #[must_use]
    pub fn for_node(&self, node: NodeId) -> Self {
        let mut request = self.clone();
        request.query.retain(|(name, _)| !Targets::NAMES.contains(name));
        request.query.push((Targets::SCOPE, "node".to_owned()));
        request.query.push((Targets::NODE, node.to_string()));
        request
    }

    /// The path and the query.
    #[must_use]
    pub fn target(&self) -> String {
        let mut target = self.path.clone();
        for (index, (name, value)) in self.query.iter().enumerate() {
            let separator = if index == 0 { "?" } else { "&" };
            target.extend([separator, name, "=", &encode(value)]);
        }
        target
    }
}

/// Declares an operation: the struct of its request, and its [`Operation`].
///
/// The doc comments become the texts of the OpenAPI document. A field is a path parameter if the route's path names it,
/// and otherwise a query parameter. `#[schema(…)]` adds keywords to the field's JSON Schema, which document a constraint
/// and do not check it. With `body`, the struct also gets a field of that name.
macro_rules! operation {
    (
        $(#[doc = $doc:literal])+
        $(#[derive($($derive:ident),+)])?
        pub struct $name:ident {
            $(
                $(#[doc = $field_doc:literal])*
                $(#[schema($($keyword:ident = $value:literal),+)])?
                pub $field:ident: $field_type:ty,
            )*
        }
        route = $route:expr;
        $(body = $body:ty;)?
        reply = $reply:ty;
    ) => {
        $(#[doc = $doc])+
        #[derive(Clone $($(, $derive)+)?)]
        #[allow(missing_docs, reason = "the types of the body, the targets and the paging document them")]
        pub struct $name {
            $($(#[doc = $field_doc])* pub $field: $field_type,)*
            $(pub body: $body,)?
        }

        #[allow(unused_mut, unused_variables, reason = "an operation may have no parameters and no body")]
        impl $crate::operation::Operation for $name {
            const ROUTE: $crate::route::Route = $route;
            const DOCS: &'static str = concat!($($doc, "\n"),+);

            type Body = $crate::operation::operation!(@first $($body,)? $crate::operation::Nothing);
            type Reply = $reply;

            fn parameter_names() -> Vec<&'static str> {
                let mut names = Vec::new();
                $(<$field_type as $crate::parameters::Parameter>::add_names(stringify!($field), &mut names);)*
                names
            }

            fn describe_parameters() -> Vec<serde_json::Value> {
                let mut objects = Vec::new();
                $(
                    let docs = concat!($($field_doc),*);
                    let keywords = [$($((stringify!($keyword), serde_json::Value::from($value))),+)?];
                    objects.extend(<$field_type as $crate::parameters::Parameter>::describe(
                        stringify!($field), docs, &keywords,
                    ));
                )*
                objects
            }

            fn read(input: &$crate::query::Input, body: Self::Body) -> Result<Self, $crate::error::ApiError> {
                Ok(Self {
                    $($field: $crate::parameters::Parameter::read(stringify!($field), input)?,)*
                    $(body: std::convert::identity::<$body>(body),)?
                })
            }

            fn to_http(&self) -> $crate::operation::HttpRequest {
                let mut parameters = Vec::new();
                $($crate::parameters::Parameter::write(&self.$field, stringify!($field), &mut parameters);)*
                let body = &$crate::operation::Nothing {};
                $(let body: &$body = &self.body;)?
                $crate::operation::HttpRequest::new(&Self::ROUTE, parameters, body)
            }
        }
    };
    (@first $first:ty $(, $rest:ty)?) => { $first };
}
pub(crate) use operation;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bans::{AddBan, NewBan};
    use crate::clients::subscriptions::RemoveSubscription;

    #[test]
    fn a_request_is_read_as_it_was_written() {
        let targets = Targets { is_local: false, node: Some("node 2".to_owned()) };
        let request =
            RemoveSubscription { id: "a/{id}".to_owned(), targets, filter: "a/b\0 c%+é".to_owned() };
        let target = request.to_http().target();
        let (path, query) = target.split_once('?').unwrap();
        assert_eq!(path, "/api/v1/clients/a%2F%7Bid%7D/subscriptions");

        let input =
            Input::new::<RemoveSubscription>(&[("id".to_owned(), request.id.clone())], query).unwrap();
        let read = RemoveSubscription::read(&input, Nothing {}).unwrap();
        assert_eq!((read.id, read.targets, read.filter), (request.id, request.targets, request.filter));
    }

    #[test]
    fn a_request_for_one_node_replaces_the_callers_targets() {
        let targets = Targets { is_local: false, node: Some("node2".to_owned()) };
        let request = RemoveSubscription { id: "a".to_owned(), targets, filter: "b".to_owned() };
        let node = NodeId::new(7);
        let expected = format!("/api/v1/clients/a/subscriptions?filter=b&scope=node&node={node}");
        assert_eq!(request.to_http().for_node(node).target(), expected);
    }

    /// Released nodes refuse fields that they do not know.
    #[test]
    fn a_body_omits_the_fields_that_are_not_set() {
        let body = NewBan { who: "user:eve".to_owned(), seconds: None, reason: "spam".to_owned() };
        assert_eq!(AddBan { body }.to_http().body, r#"{"who":"user:eve","reason":"spam"}"#);
    }
}
