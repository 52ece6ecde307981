//! JSON that passes through a node unchanged.

use std::fmt;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

/// JSON in the form of `T`, kept as its sender wrote it.
///
/// The sender may run another release. Parsing its JSON into `T` and writing that again would drop the fields of a later
/// release, and invent values for those that an earlier one lacks.
pub struct Raw<T> {
    json: Value,
    form: PhantomData<fn() -> T>,
}

impl<T: Serialize> Raw<T> {
    /// Converts a value of this node.
    #[must_use]
    pub fn new(value: &T) -> Self {
        Self::from_json(json!(value))
    }
}

impl<T: DeserializeOwned> Raw<T> {
    /// Reads the fields that this release knows.
    ///
    /// # Errors
    /// A required field is missing, or a field has another type.
    pub fn parse(&self) -> Result<T, serde_json::Error> {
        T::deserialize(&self.json)
    }
}

impl<T> Raw<T> {
    /// Wraps JSON that another process has sent as a `T`.
    #[must_use]
    pub fn from_json(json: Value) -> Self {
        Self { json, form: PhantomData }
    }

    /// The JSON, with all its fields.
    #[must_use]
    pub fn json(&self) -> &Value {
        &self.json
    }

    /// Gives up the type.
    #[must_use]
    pub fn into_json(self) -> Value {
        self.json
    }

    /// A field that is a string; empty if there is none.
    #[must_use]
    pub fn text(&self, field: &str) -> &str {
        self.json[field].as_str().unwrap_or_default()
    }

    /// Sets one field, and leaves the others as they are.
    pub fn set(&mut self, field: &str, value: impl Serialize) {
        if let Some(fields) = self.json.as_object_mut() {
            fields.insert(field.to_owned(), json!(value));
        }
    }

    /// Removes one field, and returns its value or null.
    pub fn remove(&mut self, field: &str) -> Value {
        self.json.as_object_mut().and_then(|fields| fields.remove(field)).unwrap_or_default()
    }
}

impl<T> Clone for Raw<T> {
    fn clone(&self) -> Self {
        Self::from_json(self.json.clone())
    }
}

impl<T> fmt::Debug for Raw<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.json.fmt(formatter)
    }
}

impl<T> Serialize for Raw<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl<'de, T> Deserialize<'de> for Raw<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(Self::from_json)
    }
}
