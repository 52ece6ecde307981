//! The types that a path or query parameter can have.

use flockmq_broker::Page;
use flockmq_cluster::NodeId;
use serde_json::{Value, json};

use crate::error::{ApiError, ErrorCode};
use crate::query::Input;

/// A field of a request, which stands for one parameter or for a group of them.
pub(crate) trait Parameter: Sized {
    fn add_names(field: &'static str, names: &mut Vec<&'static str>) {
        names.push(field);
    }

    /// Returns OpenAPI parameter objects. `keywords` are those of the field's `#[schema]` attribute.
    fn describe(field: &'static str, docs: &str, keywords: &[(&str, Value)]) -> Vec<Value>;

    fn read(field: &'static str, input: &Input) -> Result<Self, ApiError>;

    fn write(&self, field: &'static str, parameters: &mut Vec<(&'static str, String)>);
}

/// The value of one parameter.
pub(crate) trait Scalar: Sized {
    fn json_schema() -> Value;

    fn parse(name: &str, text: &str) -> Result<Self, ApiError>;

    fn text(&self) -> String;
}

impl<T: Scalar> Parameter for T {
    fn describe(field: &'static str, docs: &str, keywords: &[(&str, Value)]) -> Vec<Value> {
        vec![describe(field, docs, true, T::json_schema(), keywords)]
    }

    fn read(field: &'static str, input: &Input) -> Result<Self, ApiError> {
        let text = input.get(field).ok_or_else(|| ApiError::bad_request(format!("{field} is missing")))?;
        T::parse(field, text)
    }

    fn write(&self, field: &'static str, parameters: &mut Vec<(&'static str, String)>) {
        parameters.push((field, self.text()));
    }
}

impl<T: Scalar> Parameter for Option<T> {
    fn describe(field: &'static str, docs: &str, keywords: &[(&str, Value)]) -> Vec<Value> {
        vec![describe(field, docs, false, T::json_schema(), keywords)]
    }

    fn read(field: &'static str, input: &Input) -> Result<Self, ApiError> {
        input.get(field).map(|text| T::parse(field, text)).transpose()
    }

    fn write(&self, field: &'static str, parameters: &mut Vec<(&'static str, String)>) {
        parameters.extend(self.as_ref().map(|value| (field, value.text())));
    }
}

fn describe(name: &str, docs: &str, is_required: bool, schema: Value, keywords: &[(&str, Value)]) -> Value {
    let mut object =
        json!({ "name": name, "description": docs.trim(), "required": is_required, "schema": schema });
    for (keyword, value) in keywords {
        let place = match *keyword {
            "example" => &mut object["example"],
            "min_length" => &mut object["schema"]["minLength"],
            "max_length" => &mut object["schema"]["maxLength"],
            other => &mut object["schema"][other],
        };
        *place = value.clone();
    }
    object
}

impl Scalar for String {
    fn json_schema() -> Value {
        json!({ "type": "string" })
    }

    fn parse(_: &str, text: &str) -> Result<Self, ApiError> {
        Ok(text.to_owned())
    }

    fn text(&self) -> String {
        self.clone()
    }
}

impl Scalar for bool {
    fn json_schema() -> Value {
        json!({ "type": "boolean" })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        text.parse().map_err(|_| ApiError::bad_request(format!("{name} must be true or false")))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Scalar for u64 {
    fn json_schema() -> Value {
        json!({ "type": "integer", "format": "uint64", "minimum": 0 })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        text.parse().map_err(|_| ApiError::bad_request(format!("{name} must be a whole number, 0 or more")))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Scalar for usize {
    fn json_schema() -> Value {
        json!({ "type": "integer", "minimum": 0 })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        text.parse().map_err(|_| ApiError::bad_request(format!("{name} must be a number")))
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

impl Scalar for NodeId {
    fn json_schema() -> Value {
        json!({ "$ref": "#/components/schemas/NodeId" })
    }

    fn parse(_: &str, text: &str) -> Result<Self, ApiError> {
        text.parse().map_err(|_| {
            ApiError::new(ErrorCode::UnknownNode, format!("no node with the id {text:?} is known"))
        })
    }

    fn text(&self) -> String {
        self.to_string()
    }
}

/// A number of rows, from 1 to `MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit<const MAX: usize>(pub usize);

impl<const MAX: usize> Scalar for Limit<MAX> {
    fn json_schema() -> Value {
        json!({ "type": "integer", "minimum": 1, "maximum": MAX })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        let limit = text.parse().ok().filter(|limit| (1..=MAX).contains(limit));
        limit
            .map(Self)
            .ok_or_else(|| ApiError::bad_request(format!("{name} must be a number from 1 to {MAX}")))
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

/// The number of bytes to show of each payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadBytes(pub usize);

impl PayloadBytes {
    const MAX: usize = 64 << 10;
}

impl Scalar for PayloadBytes {
    fn json_schema() -> Value {
        json!({ "type": "integer", "format": "uint32", "minimum": 0, "maximum": Self::MAX })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        let bytes = text.parse().ok().filter(|bytes| *bytes <= Self::MAX);
        let error =
            || ApiError::bad_request(format!("{name} must be a number of bytes, at most {}", Self::MAX));
        bytes.map(Self).ok_or_else(error)
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}

/// The parameters `scope` and `node`, which select the nodes that a request is about. By default those are all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    /// `scope=node`: only the node that receives the request.
    pub is_local: bool,
    /// Only the node with this name, id or short id.
    pub node: Option<String>,
}

impl Targets {
    pub(crate) const SCOPE: &str = "scope";
    pub(crate) const NODE: &str = "node";
    pub(crate) const NAMES: [&str; 2] = [Self::NODE, Self::SCOPE];

    /// Whether the request is about the whole cluster.
    #[must_use]
    pub fn are_all(&self) -> bool {
        !self.is_local && self.node.is_none()
    }
}

impl Parameter for Targets {
    fn add_names(_: &'static str, names: &mut Vec<&'static str>) {
        names.extend(Self::NAMES);
    }

    fn describe(_: &'static str, _: &str, _: &[(&str, Value)]) -> Vec<Value> {
        let scopes = json!({ "type": "string", "enum": ["flock", "node"], "default": "flock" });
        let scope = "`node` restricts the request to the node that receives it.";
        let node = "Restricts the request to the node with this name, id or short id.";
        vec![
            describe(Self::SCOPE, scope, false, scopes, &[]),
            describe(Self::NODE, node, false, String::json_schema(), &[]),
        ]
    }

    fn read(_: &'static str, input: &Input) -> Result<Self, ApiError> {
        let is_local = match input.get(Self::SCOPE) {
            None | Some("flock") => false,
            Some("node") => true,
            Some(_) => return Err(ApiError::bad_request("scope must be flock or node")),
        };
        Ok(Self { is_local, node: Parameter::read(Self::NODE, input)? })
    }

    fn write(&self, _: &'static str, parameters: &mut Vec<(&'static str, String)>) {
        if self.is_local {
            parameters.push((Self::SCOPE, "node".to_owned()));
        }
        self.node.write(Self::NODE, parameters);
    }
}

/// The parameters `limit` and `after`, which select a page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paging {
    /// The maximum number of rows.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub after: Option<String>,
}

impl Paging {
    const LIMIT_DEFAULT: usize = 100;

    /// The maximum number of rows, or the default.
    #[must_use]
    pub fn rows_max(&self) -> usize {
        self.limit.unwrap_or(Self::LIMIT_DEFAULT)
    }

    /// The page to read from the broker.
    ///
    /// # Errors
    /// The limit is 0 or too high.
    pub fn page(&self) -> Result<Page, ApiError> {
        let first = Page::first(self.rows_max()).map_err(|error| ApiError::bad_field("limit", error))?;
        Ok(match &self.after {
            Some(after) => first.after(after),
            None => first,
        })
    }
}

impl Parameter for Paging {
    fn add_names(_: &'static str, names: &mut Vec<&'static str>) {
        names.extend(["limit", "after"]);
    }

    fn describe(_: &'static str, _: &str, _: &[(&str, Value)]) -> Vec<Value> {
        let limits = json!({ "type": "integer", "minimum": 1, "maximum": Page::ROWS_MAX, "default": Self::LIMIT_DEFAULT });
        let limit =
            "The maximum number of rows per page. Rows with the same key stay together and can exceed it.";
        vec![
            describe("limit", limit, false, limits, &[]),
            describe("after", "The `next` of the previous page.", false, String::json_schema(), &[]),
        ]
    }

    fn read(_: &'static str, input: &Input) -> Result<Self, ApiError> {
        let paging =
            Self { limit: Parameter::read("limit", input)?, after: Parameter::read("after", input)? };
        paging.page()?;
        Ok(paging)
    }

    fn write(&self, _: &'static str, parameters: &mut Vec<(&'static str, String)>) {
        self.limit.write("limit", parameters);
        self.after.write("after", parameters);
    }
}
