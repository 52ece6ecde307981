//! The OpenAPI document, which is built from the declarations of the operations.

use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

use crate::error::{ApiError, ErrorBody, ErrorCode};
use crate::operation::{Operation, operation};
use crate::parameters::Targets;
use crate::route::{BODY_BYTES_MAX, Role, Route};

operation! {
    /// Get this description of the API.
    pub struct GetOpenApiDocument {}
    route = Route::get("/api/v1/openapi.json", Role::Viewer)
        .returns(200, "An OpenAPI 3.1 document.");
    reply = Value;
}

const INTRODUCTION: &str = "The HTTP API of a FlockMQ node. Any node responds for the whole \
     cluster.\n\nPercent-encode paths and query values. A `+` is a literal plus sign, and a space is `%20`. Most \
     requests refuse an unknown or repeated query parameter.\n\nA list that takes `limit` and `after` is paginated: \
     pass a page's `next` as `after`, until `next` is `null`. A page can be short or empty and still have a \
     `next`.\n\nA later release may add fields to a response.";
/// The errors that every request can get, apart from the health checks.
const ERRORS: &[(u16, &str)] = &[
    (400, "A parameter or the body is invalid."),
    (401, "The credentials are wrong, or the node has `http.users_file` and they are missing."),
    (403, "The caller may not do this, or the `Host` header is not a name of this node."),
    (429, "Too many logins have failed. `Retry-After` has the seconds to wait."),
    (503, "The node is stopping, is too busy, or has timed out."),
];
/// The errors of a request with a body.
const BODY_ERRORS: &[(u16, &str)] = &[
    (413, "The body is too large."),
    (415, "The `Content-Type` is not `application/json`."),
    (422, "The body lacks a field, has an unknown one, or has one of the wrong type."),
];
/// The errors of a request that takes [`Targets`].
const SCOPE_ERRORS: &[(u16, &str)] = &[
    (404, "The node in `node` is unknown or has left."),
    (421, "`scope` is `node`, and `node` names another node."),
];

type Schemas = Vec<(String, RefOr<Schema>)>;

/// The parts of an operation's declaration that go into the document.
pub struct Description {
    route: Route,
    docs: &'static str,
    parameters: Vec<Value>,
    /// The schema of the request's body, if it has one.
    body: Option<Value>,
    reply: Value,
    /// The named schemas to which the body and the reply refer.
    schemas: Schemas,
}

impl Description {
    /// Describes the operation `O`.
    #[must_use]
    pub fn of<O: Operation>() -> Self {
        let mut schemas = Schemas::new();
        let body = O::ROUTE.verb.has_body().then(|| refer_to::<O::Body>(&mut schemas));
        let reply = refer_to::<O::Reply>(&mut schemas);
        Self { route: O::ROUTE, docs: O::DOCS, parameters: O::describe_parameters(), body, reply, schemas }
    }

    /// Builds the OpenAPI operation object.
    fn to_json(&self, method: &str, path: &str) -> Value {
        let lines: Vec<&str> = self.docs.lines().map(str::trim).collect();
        let docs = lines.join("\n");
        let (summary, description) = docs.split_once("\n\n").unwrap_or((&docs, ""));
        let resource = path.strip_prefix("/api/v1").unwrap_or(path);
        let words: Vec<&str> =
            resource.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
        let id = [&[method], &words[..]].concat().join("_");
        let mut operation = json!({
            "operationId": id,
            "tags": [words.first().unwrap_or(&"dashboard")],
            "summary": summary,
            "responses": self.responses(),
        });
        if !description.is_empty() {
            operation["description"] = description.into();
        }
        if self.route.role == Role::Probe {
            operation["security"] = json!([]);
        }
        if !self.parameters.is_empty() {
            operation["parameters"] =
                self.parameters.iter().map(|parameter| locate(parameter, path)).collect();
        }
        if let Some(schema) = &self.body {
            let usual = format!("JSON of at most {BODY_BYTES_MAX} bytes.");
            operation["requestBody"] = json!({
                "description": self.route.body_description.unwrap_or(&usual),
                "required": true,
                "content": { "application/json": { "schema": schema } },
            });
        }
        operation
    }

    fn responses(&self) -> Value {
        let route = &self.route;
        let mut content = json!({});
        for media_type in route.media_types {
            content[media_type]["schema"] = self.reply.clone();
        }
        let mut responses = json!({});
        let success = route.status.map_or_else(|| "default".to_owned(), |status| status.to_string());
        responses[success] = json!({ "description": route.success, "content": content });
        for (status, description) in route.other_replies {
            responses[status.to_string()] = json!({ "description": description, "content": content });
        }
        for (status, description) in self.errors() {
            let response = &mut responses[status.to_string()];
            response["description"] = match response["description"].as_str() {
                Some(earlier) => format!("{earlier} Or: {description}").into(),
                None => description.into(),
            };
            response["content"]["application/json"]["schema"]["$ref"] = "#/components/schemas/Error".into();
        }
        responses
    }

    /// The operation's own errors, and those that follow from its role, its body and its parameters.
    fn errors(&self) -> Vec<(u16, &'static str)> {
        let mut errors = self.route.errors.to_vec();
        if self.route.role != Role::Probe {
            errors.extend(ERRORS);
        }
        if self.body.is_some() {
            errors.extend(BODY_ERRORS);
        }
        if self.parameters.iter().any(|parameter| parameter["name"] == Targets::SCOPE) {
            errors.extend(SCOPE_ERRORS);
        }
        errors
    }
}

/// Returns a reference to the schema of `T`, and adds that schema to `schemas`. Text and arbitrary JSON need no name.
fn refer_to<T: ToSchema>(schemas: &mut Schemas) -> Value {
    match &*T::name() {
        "String" => json!({ "type": "string" }),
        "Value" => json!({}),
        name => {
            schemas.push((name.to_owned(), T::schema()));
            T::schemas(schemas);
            json!({ "$ref": format!("#/components/schemas/{name}") })
        }
    }
}

/// Adds a parameter's location, which follows from the path.
fn locate(parameter: &Value, path: &str) -> Value {
    let placeholder = format!("{{{}}}", parameter["name"].as_str().unwrap_or_default());
    let mut located = parameter.clone();
    located["in"] = if path.contains(&placeholder) { "path" } else { "query" }.into();
    located
}

/// Writes the OpenAPI document of these operations.
///
/// # Errors
/// Two different schemas have the same name.
pub fn document(operations: impl Iterator<Item = Description>) -> Result<String, ApiError> {
    let mut paths = json!({});
    let mut named = Schemas::new();
    refer_to::<ErrorBody>(&mut named);
    for mut operation in operations {
        named.append(&mut operation.schemas);
        // OpenAPI has no notation for a parameter that spans segments.
        let path = operation.route.path.replace("{*", "{");
        let method = operation.route.verb.method().as_str().to_lowercase();
        paths[&path][&method] = operation.to_json(&method, &path);
    }
    let mut schemas = Map::new();
    for (name, schema) in named {
        let schema = json!(schema);
        if *schemas.entry(&name).or_insert_with(|| schema.clone()) != schema {
            return Err(ApiError::new(
                ErrorCode::Internal,
                format!("two different schemas have the name {name}"),
            ));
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
    Ok(plain(&document))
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
