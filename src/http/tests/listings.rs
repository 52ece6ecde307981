//! Tests of listings and related changes on a standalone node; `tests/flock/http_api/listings.rs` covers clusters.

use serde_json::{Value, json};

use super::Fixture;

async fn send(server: &Fixture, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n");
    let entity = format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (status, _, body) = server.exchange(&(head + &entity)).await;
    (status, serde_json::from_str(&body).unwrap())
}

async fn publish(server: &Fixture, body: Value) -> (u16, Value) {
    send(server, "POST", "/api/v1/publish", &body).await
}

async fn delete(server: &Fixture, path: &str) -> (u16, Value) {
    send(server, "DELETE", path, &Value::Null).await
}

#[tokio::test]
async fn an_empty_node_has_empty_lists() {
    let server = Fixture::start(None).await;
    for list in ["clients", "sessions", "subscriptions", "retained"] {
        let (status, answer) = server.get_json(&format!("/api/v1/{list}")).await;
        assert_eq!((status, &answer[list], &answer["next"]), (200, &json!([]), &Value::Null), "{answer}");
        assert_eq!((&answer["name"], &answer["unreachable"]), (&json!("node1"), &json!([])));
    }
}

#[tokio::test]
async fn invalid_listing_query_is_refused_with_the_reason() {
    let server = Fixture::start(None).await;
    let check = async |path: &str, status: u16, words: &str| {
        let (found, answer) = server.get_json(&format!("/api/v1/{path}")).await;
        assert_eq!(found, status, "{path}: {answer}");
        let error = answer["error"].as_str().unwrap();
        assert!(error.contains(words), "{path}: {error}");
    };
    check("clients?limit=0", 400, "limit: a page must have 1 to 10000 rows").await;
    check("clients?limit=10001", 400, "1 to 10000").await;
    check("clients?limit=x", 400, "limit must be a number").await;
    check("clients?client=", 400, "client: a pattern must not be empty").await;
    check("clients?connected=true", 400, "unknown parameter \"connected\"").await;
    check("sessions?connected=maybe", 400, "true or false").await;
    check("subscriptions?topic=a/%23", 400, "topic: ").await;
    check("retained?filter=a%23", 400, "filter: ").await;
    check("retained?payload=65537", 400, "at most 65536").await;
    check("retained?after=%23", 400, "after: ").await;
    check("clients?scope=all", 400, "scope must be flock or node").await;
    check("clients?node=node9", 404, "there is no node \"node9\"").await;
    check("clients?scope=node&node=node9", 421, "this is node1").await;
    check("clients/a%2Fb%25", 404, "there is no client \"a/b%\"").await;
    check("clients/%FF", 400, "UTF-8").await;
    for own in ["node1", "000000000000000000000000000000ab"] {
        let (status, _) = server.get_json(&format!("/api/v1/clients?scope=node&node={own}")).await;
        assert_eq!(status, 200, "{own}");
    }
}

#[tokio::test]
async fn http_publish_is_retained_listed_and_removed() {
    let server = Fixture::start(None).await;
    let (status, answer) =
        publish(&server, json!({ "topic": "a/1", "payload": "hé", "retain": true, "qos": 1 })).await;
    let expected = (200, &json!("a/1"), &json!(0), &json!(false));
    assert_eq!((status, &answer["topic"], &answer["copies"], &answer["matched"]), expected, "{answer}");
    let bytes = json!({ "topic": "a/2", "payload_base64": "/w==", "retain": true });
    assert_eq!(publish(&server, bytes).await.0, 200);
    let (_, answer) = server.get_json("/api/v1/retained?payload=10&limit=1").await;
    let row = &answer["retained"][0];
    assert_eq!(
        (&row["topic"], &row["payload"], &row["nodes"]),
        (&json!("a/1"), &json!("hé"), &json!(["node1"]))
    );
    assert_eq!((&row["qos"], &row["payload_bytes"], &answer["next"]), (&json!(1), &json!(3), &json!("a/1")));
    let (_, answer) = server.get_json("/api/v1/retained?payload=10&after=a/1").await;
    let row = &answer["retained"][0];
    assert_eq!(
        (&row["payload_base64"], &row["payload"], &answer["next"]),
        (&json!("/w=="), &Value::Null, &Value::Null)
    );
    assert_eq!(delete(&server, "/api/v1/retained?topic=a/1").await.0, 200);
    let (status, answer) = delete(&server, "/api/v1/retained?topic=a/1").await;
    assert_eq!((status, &answer["error"]), (404, &json!("there is no retained message for \"a/1\"")));
    assert_eq!(server.get_json("/api/v1/retained").await.1["retained"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn invalid_http_publish_is_refused() {
    let server = Fixture::start(None).await;
    let check = async |body: Value, status: u16, words: &str| {
        let (found, answer) = publish(&server, body.clone()).await;
        assert_eq!(found, status, "{body}: {answer}");
        let error = answer["error"].as_str().unwrap();
        assert!(error.contains(words), "{body}: {error}");
    };
    check(json!({}), 422, "topic").await;
    check(json!({ "topic": "" }), 400, "topic: ").await;
    check(json!({ "topic": "a/+" }), 400, "topic: ").await;
    check(json!({ "topic": "a", "qos": 3 }), 400, "qos: ").await;
    check(json!({ "topic": "a", "payload": "x", "payload_base64": "eA==" }), 400, "cannot be combined").await;
    check(json!({ "topic": "a", "payload_base64": "%" }), 400, "payload_base64: ").await;
    check(json!({ "topic": "a", "properties": { "response_topic": "#" } }), 400, "response_topic: ").await;
    check(json!({ "topic": "a", "properties": { "color": 1 } }), 422, "color").await;
    let not_text =
        json!({ "topic": "a", "payload_base64": "/w==", "properties": { "payload_format": "utf8" } });
    check(not_text, 400, "not UTF-8").await;
    check(json!({ "topic": "a", "properties": { "content_type": "a\0b" } }), 400, "properties: ").await;
    check(json!({ "topic": "$SYS/x" }), 403, "$SYS/").await;
}

#[tokio::test]
async fn payloads_and_changes_require_allow_changes() {
    let server = Fixture::start_with(None, false).await;
    let refused = async |method: &str, path: &str, body: Value| {
        let (status, answer) = send(&server, method, path, &body).await;
        assert_eq!(status, 403, "{method} {path}");
        assert!(answer["error"].as_str().unwrap().contains("http.allow_changes"), "{answer}");
    };
    refused("GET", "/api/v1/retained?payload=1", Value::Null).await;
    refused("DELETE", "/api/v1/retained?topic=a", Value::Null).await;
    refused("DELETE", "/api/v1/clients/a", Value::Null).await;
    refused("POST", "/api/v1/publish", json!({ "topic": "a" })).await;
    assert_eq!(server.get_json("/api/v1/retained").await.0, 200);

    let server = Fixture::start(None).await;
    let from_a_page = |origin| {
        format!(
            "DELETE /api/v1/clients/a HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nOrigin: {origin}\r\n\r\n"
        )
    };
    for foreign in ["http://y", "http://localhost:81", "null"] {
        let (status, _, body) = server.exchange(&from_a_page(foreign)).await;
        assert!(status == 403 && body.contains("cross-origin"), "{foreign}: {body}");
    }
    let (status, _, body) = server.exchange(&from_a_page("http://localhost")).await;
    assert_eq!(status, 404, "the node's own page may ask for the unknown client: {body}");
}
