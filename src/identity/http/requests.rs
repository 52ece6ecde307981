//! Builds the requests to a service. A client's text is encoded for the place where it stands. Sans-io.

use bytes::Bytes;
use flockmq_runtime::net::ask::encode_segment;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request};
use serde_json::{Map, Value};

use super::layout::HttpLayout;
use crate::endpoint::Endpoint;
use crate::rule_layouts::plain_text;
use crate::template::{Facts, Piece, Placeholder, Placeholders, Template};

/// One kind of request to a service.
#[derive(Clone, Debug)]
pub struct RequestSettings {
    /// The URL.
    pub url: Endpoint,
    /// The method. With GET the parameters are in the query.
    pub method: HttpMethod,
    /// The form of the body.
    pub encoding: Encoding,
    /// Further headers.
    pub headers: Vec<(HeaderName, Template)>,
    /// The parameters.
    pub params: Params,
}

/// Parameters with their names.
pub type Params = Vec<(String, Param)>;

/// The value of a parameter.
#[derive(Clone, Debug)]
pub enum Param {
    /// Text with placeholders.
    Text(Template),
    /// A number or a flag.
    Fixed(Value),
    /// A JSON object.
    Nested(Params),
}

/// The key `method`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpMethod {
    /// POST.
    Post,
    /// GET.
    Get,
    /// PUT.
    Put,
}

impl HttpMethod {
    /// The configuration names of the values.
    pub const WORDS: &[(&str, Self)] = &[("post", Self::Post), ("get", Self::Get), ("put", Self::Put)];
}

/// The key `encoding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A JSON object.
    Json,
    /// An HTML form.
    Form,
}

impl Encoding {
    /// The configuration names of the values.
    pub const WORDS: &[(&str, Self)] = &[("json", Self::Json), ("form", Self::Form)];

    /// The encoding that a `Content-Type` names.
    #[must_use]
    pub fn of_content_type(text: &str) -> Option<Self> {
        [Self::Json, Self::Form]
            .into_iter()
            .find(|it| text.to_ascii_lowercase().starts_with(it.content_type()))
    }

    fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Form => "application/x-www-form-urlencoded",
        }
    }
}

impl RequestSettings {
    /// The facts that the request carries.
    #[must_use]
    pub fn placeholders(&self) -> Placeholders {
        let of_headers: Placeholders = self.headers.iter().map(|(_, value)| value).collect();
        self.url.placeholders() | of_headers | placeholders_of(&self.params)
    }

    /// Returns `None` if the service would read another text than the client has given.
    pub(super) fn build(&self, layout: HttpLayout, facts: &Facts<'_>) -> Option<Request<Bytes>> {
        let fields = fill(&self.params, layout, facts);
        let (query, body) = match (self.method, self.encoding) {
            (HttpMethod::Get, _) => (form(&fields), String::new()),
            (_, Encoding::Form) => (String::new(), form(&fields)),
            (_, Encoding::Json) => (String::new(), Value::Object(fields).to_string()),
        };
        let accepted = if layout == HttpLayout::Emqx { Encoding::Json.content_type() } else { "*/*" };
        let request = self.url.request(facts, &query)?.header(ACCEPT, accepted);
        let request = match self.method {
            HttpMethod::Get => request,
            HttpMethod::Post => {
                request.method(Method::POST).header(CONTENT_TYPE, self.encoding.content_type())
            }
            HttpMethod::Put => request.method(Method::PUT).header(CONTENT_TYPE, self.encoding.content_type()),
        };
        let mut request = request.body(Bytes::from(body)).ok()?;
        for (name, template) in &self.headers {
            // A server strips the spaces around a header's value, and would take `fin ` for `fin`.
            if template.placeholders().iter().map(|it| facts.value(it)).any(|value| value.trim() != value) {
                return None;
            }
            let mut value = HeaderValue::from_bytes(template.fill(facts).as_bytes()).ok()?;
            value.set_sensitive(true);
            request.headers_mut().insert(name, value);
        }
        Some(request)
    }
}

fn placeholders_of(params: &Params) -> Placeholders {
    params.iter().fold(Placeholders::NONE, |all, (_, param)| match param {
        Param::Text(template) => all | template.placeholders(),
        Param::Fixed(_) => all,
        Param::Nested(params) => all | placeholders_of(params),
    })
}

fn fill(params: &Params, layout: HttpLayout, facts: &Facts<'_>) -> Map<String, Value> {
    let value = |param: &Param| match (param, layout) {
        // The other brokers send all values as text.
        (Param::Text(template), HttpLayout::GoAuth(_))
            if template.pieces() == [Piece::Value(Placeholder::Access)] =>
        {
            Value::from(facts.access)
        }
        (Param::Text(template), _) => Value::String(template.fill(facts)),
        (Param::Fixed(value), _) => value.clone(),
        (Param::Nested(params), _) => Value::Object(fill(params, layout, facts)),
    };
    params.iter().map(|(name, param)| (name.clone(), value(param))).collect()
}

fn form(fields: &Map<String, Value>) -> String {
    let pairs = fields
        .iter()
        .map(|(name, value)| format!("{}={}", encode_segment(name), encode_segment(&plain_text(value))));
    pairs.collect::<Vec<_>>().join("&")
}
