//! The clients and nodes that would get a message.

use flockmq_broker::{Explanation, QuestionError};
use flockmq_cluster::NodeId;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::error::ApiError;
use crate::operation::operation;
use crate::parameters::Scalar;
use crate::route::{Role, Route};

operation! {
    /// Explain which clients and nodes would get a message, and why the others would not.
    ///
    /// Nothing is published. The response is this node's part; `nodes` names the peers to ask next.
    pub struct Explain {
        /// The Topic Name.
        #[schema(min_length = 1, example = "lights/hall")]
        pub topic: String,
        /// The client ID of one subscriber to explain.
        pub client: Option<String>,
        /// The client ID of the publisher.
        pub publisher: Option<String>,
        /// The QoS of the message.
        #[schema(format = "uint32", maximum = 2)]
        pub qos: Option<QosNumber>,
        /// Whether the message comes from a peer.
        pub forwarded: Option<bool>,
    }
    route = Route::get("/api/v1/explain", Role::Viewer)
        .returns(200, "The explanation.");
    reply = NodeExplanation;
}

/// The node that responds, and its response.
#[derive(Serialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct NodeExplanation {
    /// The id of the node that responds.
    pub id: NodeId,
    /// The name of the node that responds.
    pub name: String,
    /// Whether the cluster has forgotten this node, so that no peer receives its messages.
    pub forgotten: bool,
    /// This node's bridges whose `source` matches. Their `when` is not evaluated. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bridges: Vec<String>,
    /// This node's streams whose `source` matches. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<String>,
    #[serde(flatten)]
    pub explanation: Explanation,
}

/// A QoS level as the caller has written it. The broker checks its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QosNumber(pub u8);

impl Scalar for QosNumber {
    fn json_schema() -> Value {
        json!({ "type": "integer", "minimum": 0 })
    }

    fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        text.parse().map(Self).map_err(|_| ApiError::bad_field(name, QuestionError::Qos))
    }

    fn text(&self) -> String {
        self.0.to_string()
    }
}
