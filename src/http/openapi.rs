//! `GET /api/v1/openapi.json`: the description of the API, made from the handlers' attributes.
//!
//! A handler gets into the router only through [`serve!`], which takes its method and path from its
//! `#[utoipa::path]` attribute. The same list of handlers yields the document, at the first request for it.

use std::sync::LazyLock;

use axum::Router;
use axum::handler::Handler;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use flockmq_broker::Page;
use hyper::body::Bytes;
use serde_json::{Map, Value, json};
use utoipa::__dev::SchemaReferences;
use utoipa::openapi::path::{Operation, Parameter, ParameterIn};
use utoipa::openapi::{HttpMethod, RefOr, Schema};
use utoipa::{IntoParams, PartialSchema, Path, ToSchema};
use utoipa_axum::PathItemExt;

use super::answer::{self, refuse};
use super::flock::{NODE, SCOPE};
use super::gate::OPEN_PATHS;
use super::listings::LIMIT_DEFAULT;
use super::settings::BODY_BYTES_MAX;
use super::shapes::ErrorBody;
use super::state::State;

const INTRODUCTION: &str = "The HTTP API of a FlockMQ node. Any node responds for the whole \
     cluster.\n\nPercent-encode paths and query values. A `+` is a literal plus sign, and a space is `%20`. Most \
     requests refuse an unknown or repeated query parameter.\n\nA list that takes `limit` and `after` is paginated: \
     pass a page's `next` as `after`, until `next` is `null`. A page can be short or empty and still have a \
     `next`.\n\nA later release may add fields to a response.";

/// The errors that every request can get, apart from the health checks.
const ERRORS: &[(&str, &str)] = &[
    ("400", "A parameter or the body is invalid."),
    ("401", "The credentials are wrong, or the node has `http.users_file` and they are missing."),
    ("403", "The caller may not do this, or the `Host` header is not a name of this node."),
    ("429", "Too many logins have failed. `Retry-After` has the seconds to wait."),
    ("503", "The node is stopping, is too busy, or has timed out."),
];
/// The errors of a request with a body.
const BODY_ERRORS: &[(&str, &str)] = &[
    ("413", "The body is too large."),
    ("415", "The `Content-Type` is not `application/json`."),
    ("422", "The body lacks a field, has an unknown one, or has one of the wrong type."),
];
/// The errors of a request that takes [`Scope`].
const SCOPE_ERRORS: &[(&str, &str)] = &[
    ("404", "The node in `node` is unknown or has left."),
    ("421", "`scope` is `node`, and `node` names another node."),
];

type Schemas = Vec<(String, RefOr<Schema>)>;

/// Adds handlers of the current module to [`Routes`]. Each needs a `#[utoipa::path]` attribute.
macro_rules! serve {
    ($routes:ident, $($handler:ident),+ $(,)?) => {
        utoipa_axum::paste! { $($routes.add::<[<__path_ $handler>], _, _>($handler);)+ }
    };
}
pub(super) use serve;

/// The routes of the API: their handlers, and the functions that describe them.
#[derive(Default)]
pub(super) struct Routes {
    router: Router<State>,
    described: Vec<Described>,
}

/// One handler's description, not yet built.
struct Described {
    path: String,
    methods: Vec<HttpMethod>,
    operation: fn() -> Operation,
    schemas: fn(&mut Schemas),
}

impl Routes {
    /// Adds a handler with the description `P`; [`serve!`] pairs the two.
    pub(super) fn add<P: Path + SchemaReferences, H: Handler<T, State>, T: 'static>(&mut self, handler: H) {
        let (path, methods) = (P::path(), P::methods());
        let filter = methods.iter().map(PathItemExt::to_method_filter).reduce(MethodFilter::or);
        let handler = on(filter.unwrap_or(MethodFilter::GET), handler);
        self.router = std::mem::take(&mut self.router).route(&path, handler);
        self.described.push(Described { path, methods, operation: P::operation, schemas: P::schemas });
    }

    pub(super) fn into_router(self) -> Router<State> {
        self.router
    }

    /// Builds the OpenAPI document. Fails if two different schemas have the same name.
    fn document(&self) -> Result<Value, String> {
        let (mut paths, mut named) = (json!({}), Schemas::new());
        for Described { path, methods, operation, schemas } in &self.described {
            schemas(&mut named);
            // OpenAPI has no notation for a parameter that spans segments.
            let path = path.replace("{*", "{");
            for method in methods {
                let method = json!(method).as_str().unwrap_or_default().to_owned();
                paths[&path][&method] = complete(json!(operation()), &method, &path);
            }
        }
        named.push((ErrorBody::name().into(), ErrorBody::schema()));
        ErrorBody::schemas(&mut named);
        let mut schemas = Map::new();
        for (name, schema) in named {
            let schema = json!(schema);
            if *schemas.entry(&name).or_insert_with(|| schema.clone()) != schema {
                return Err(format!("two different schemas have the name {name}"));
            }
        }
        let mut document = json!({
            "openapi": "3.1.0",
            "info": {
                "title": "FlockMQ",
                "version": env!("CARGO_PKG_VERSION"),
                "description": INTRODUCTION,
                "license": { "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") },
            },
            "paths": paths,
            "components": { "schemas": schemas, "securitySchemes": security_schemes() },
            // The empty entry is the anonymous caller of a node without `http.users_file`.
            "security": [{ "basic": [] }, { "bearer": [] }, {}],
        });
        mend_schemas(&mut document);
        Ok(document)
    }
}

/// Adds the parts that follow from an operation's path, parameters and body: id, tag, security and errors.
fn complete(mut operation: Value, method: &str, path: &str) -> Value {
    let within = path.strip_prefix("/api/v1").unwrap_or(path);
    let words: Vec<&str> = within.split(|c: char| !c.is_alphanumeric()).filter(|it| !it.is_empty()).collect();
    operation["operationId"] = json!([&[method], &words[..]].concat().join("_"));
    operation["tags"] = json!([words.first().unwrap_or(&"dashboard")]);
    let mut errors = Vec::new();
    if OPEN_PATHS.contains(&path) {
        operation["security"] = json!([]);
    } else {
        errors.extend(ERRORS);
    }
    if let Some(body) = operation.get_mut("requestBody") {
        if body["description"].as_str().is_none_or(str::is_empty) {
            body["description"] = json!(format!("JSON of at most {BODY_BYTES_MAX} bytes."));
        }
        errors.extend(BODY_ERRORS);
    }
    if operation["parameters"].as_array().is_some_and(|all| all.iter().any(|it| it["name"] == SCOPE)) {
        errors.extend(SCOPE_ERRORS);
    }
    for (status, description) in errors {
        let response = &mut operation["responses"][status];
        response["description"] = match response["description"].as_str() {
            Some(own) => json!(format!("{own} Or: {description}")),
            None => json!(description),
        };
    }
    for (status, response) in operation["responses"].as_object_mut().into_iter().flatten() {
        if status.starts_with(['4', '5']) && response.get("content").is_none() {
            response["content"]["application/json"]["schema"]["$ref"] = json!("#/components/schemas/Error");
        }
    }
    operation
}

/// Corrects utoipa's schemas of two types. Unsigned integers get `int32` and `int64`, which exclude their upper half,
/// and tuples get no least length and `"items": false`, which generators of clients reject.
fn mend_schemas(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mend_schemas),
        Value::Object(fields) => {
            if fields.get("minimum").and_then(Value::as_f64).is_some_and(|minimum| 0.0 <= minimum)
                && let Some(Value::String(format)) = fields.get_mut("format")
                && format.starts_with("int")
            {
                format.insert(0, 'u');
            }
            if let Some(length) = fields.get("prefixItems").and_then(Value::as_array).map(Vec::len) {
                fields.remove("items");
                fields.extend(["minItems", "maxItems"].map(|name| (name.to_owned(), length.into())));
            }
            fields.values_mut().for_each(mend_schemas);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Writes the document, with the Rust notation of its doc comments put into JSON's terms.
fn plain(document: &Value) -> String {
    document.to_string().replace("`None`", "`null`").replace("[`", "`").replace("`]", "`")
}

fn security_schemes() -> Value {
    json!({
        "basic": {
            "type": "http",
            "scheme": "basic",
            "description": "Name and password of a user in `http.users_file`. A viewer reads; an operator also makes \
                            changes and sees payloads.",
        },
        "bearer": {
            "type": "http",
            "scheme": "bearer",
            "description": "A user's token, or the token of `http.token_file`, which has the operator role.",
        },
    })
}

/// The query parameters that select the nodes to ask.
pub(super) struct Scope;

impl IntoParams for Scope {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        query_parameters(&[
            (
                SCOPE,
                "`node` restricts the request to the node that receives it.",
                json!({ "type": "string", "enum": ["flock", "node"], "default": "flock" }),
            ),
            (
                NODE,
                "Restricts the request to the node with this name, id or short id.",
                json!({ "type": "string" }),
            ),
        ])
    }
}

/// The query parameters that select a page of a list.
pub(super) struct Paging;

impl IntoParams for Paging {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        query_parameters(&[
            (
                "limit",
                "The maximum number of rows per page. Rows with the same key stay together and can exceed it.",
                json!({ "type": "integer", "minimum": 1, "maximum": Page::ROWS_MAX, "default": LIMIT_DEFAULT }),
            ),
            ("after", "The `next` of the previous page.", json!({ "type": "string" })),
        ])
    }
}

/// Makes optional query parameters from their names, descriptions and schemas.
fn query_parameters(parameters: &[(&str, &str, Value)]) -> Vec<Parameter> {
    let parameter = |(name, description, schema): &(&str, &str, Value)| {
        let mut parameter = Parameter::new(*name);
        parameter.parameter_in = ParameterIn::Query;
        parameter.required = utoipa::openapi::Required::False;
        parameter.description = Some((*description).to_owned());
        parameter.schema =
            serde_json::from_value::<utoipa::openapi::Object>(schema.clone()).ok().map(Into::into);
        parameter
    };
    parameters.iter().map(parameter).collect()
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, document);
}

/// Get this description of the API.
#[utoipa::path(get, path = "/api/v1/openapi.json",
    responses((status = 200, description = "An OpenAPI 3.1 document.", body = Value)))]
async fn document() -> Response {
    static DOCUMENT: LazyLock<Result<Bytes, String>> =
        LazyLock::new(|| answer::routes().document().map(|document| plain(&document).into()));
    match &*DOCUMENT {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text.clone()).into_response(),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, error),
    }
}
