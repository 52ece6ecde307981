//! Reads the bodies of requests.

use std::fmt;
use std::marker::PhantomData;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::FromRequest as _;
use axum::extract::rejection::JsonRejection;
use axum::http::Request;
use flockmq_api::{ApiError, ErrorCode, Route};
use flockmq_runtime::net::bodies;
use flockmq_runtime::net::bodies::BodyError;
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::context::Context;

/// Reads the JSON object of a POST request. Other requests count as having the body `{}`.
pub(super) async fn read_json<T: DeserializeOwned>(
    context: &Context,
    route: &Route,
    body: Body,
) -> Result<T, ApiError> {
    if !route.verb.has_body() {
        return serde_json::from_str("{}").map_err(ApiError::bad_request);
    }
    let mut request = Request::new(body);
    *request.headers_mut() = context.headers().clone();
    match Json::<JsonObject<T>>::from_request(request, &()).await {
        Ok(Json(JsonObject(body))) => Ok(body),
        Err(rejection) => Err(explain_rejection(&rejection, route)),
    }
}

fn explain_rejection(rejection: &JsonRejection, route: &Route) -> ApiError {
    let code = ErrorCode::of_status(rejection.status());
    match (rejection, route.secret_body_form) {
        // Serde's text for a value of the wrong type quotes that value.
        (JsonRejection::JsonDataError(_), Some(form)) => ApiError::new(code, format!("expected {form}")),
        _ => ApiError::new(code, rejection.body_text()),
    }
}

/// A body that must be a JSON object. Serde also reads a struct from an array of its values, in which the audit log
/// would find no subject.
struct JsonObject<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for JsonObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<T, A::Error> {
                T::deserialize(MapAccessDeserializer::new(fields))
            }
        }
        deserializer.deserialize_map(Fields(PhantomData)).map(Self)
    }
}

/// Reads the large body of a PUT request, which the gate leaves to the handler. The result holds its share of the
/// memory budget.
pub(crate) async fn read_upload(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    bodies::read(body, bytes_max).await.map_err(|error| match error {
        BodyError::TooLarge => ApiError::bad_request("the request's body is too large"),
        BodyError::Interrupted(_) => ApiError::bad_request("the request's body was interrupted"),
    })
}
