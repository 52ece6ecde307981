use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_auth::http_users::{Role, Users, password_line, token_line};

use super::Fixture;
use crate::logins::failures::FAILURES_MAX;
use crate::logins::token::Token;

const NODE_TOKEN: &str = "0123456789abcdef";
const BAN: &str = r#"{"who":"client:x"}"#;

/// A server that would let anonymous callers make changes, with the users `ann`, `fin` and `robot`. Also returns
/// the `Authorization` of `robot`, a viewer.
async fn with_users() -> (Fixture, String) {
    let server = Fixture::start(None).await;
    let (token, robot) = token_line("robot", Role::Viewer, 1);
    let text =
        password_line("ann", Role::Operator, "a:ü") + &password_line("fin", Role::Viewer, "x") + &robot;
    server.accounts.renew(Token::new(NODE_TOKEN).ok(), Users::parse(&text, [0; 32]).ok());
    (server, format!("Bearer {token}"))
}

fn basic(pair: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(pair))
}

async fn ask(server: &Fixture, authorization: &str, request: &str, body: &str) -> (u16, String, String) {
    let login =
        if authorization.is_empty() { String::new() } else { format!("Authorization: {authorization}\r\n") };
    let length = body.len();
    let head = format!("Connection: close\r\nContent-Type: application/json\r\nContent-Length: {length}");
    server.exchange(&format!("{request} HTTP/1.1\r\n{login}{head}\r\n\r\n{body}")).await
}

#[tokio::test]
async fn the_role_decides_what_a_caller_may_do() {
    let (server, robot) = with_users().await;
    let requests = [
        ("GET /health/ready", ""),
        ("GET /metrics", ""),
        ("GET /api/v1/config", ""),
        ("GET /api/v1/retained?payload=9", ""),
        ("POST /api/v1/bans", BAN),
    ];
    for (authorization, expected) in [
        (String::new(), [200, 401, 401, 401, 401]),
        (basic("ann:x"), [200, 401, 401, 401, 401]),
        (basic("fin:x"), [200, 200, 200, 403, 403]),
        (robot, [200, 200, 200, 403, 403]),
        (basic("ann:a:ü"), [200; 5]),
        (basic("token:x"), [200, 401, 401, 401, 401]),
        (basic(&format!("token:{NODE_TOKEN}")), [200; 5]),
        (format!("bearer {NODE_TOKEN}"), [200; 5]),
    ] {
        for ((request, body), expected) in requests.into_iter().zip(expected) {
            let (status, head, answer) = ask(&server, &authorization, request, body).await;
            assert_eq!(status, expected, "{authorization} {request}: {answer}");
            assert_eq!(head.contains("www-authenticate: basic"), status == 401, "{head}");
            assert_eq!(answer.contains("the operator role"), status == 403, "{answer}");
        }
    }
}

#[tokio::test]
async fn malformed_credentials_and_odd_paths_get_no_answer() {
    let (server, _) = with_users().await;
    for authorization in ["Basic", "Basic !", "Basic /zo=", "Bearer ", "Digest x", &basic("ann"), &basic(":")]
    {
        assert_eq!(ask(&server, authorization, "GET /metrics", "").await.0, 401, "{authorization}");
    }
    for path in ["/", "/health/../metrics", "/health/live/", "//metrics", "/api/v1/at/1/ledger"] {
        assert_eq!(ask(&server, "", &format!("GET {path}"), "").await.0, 401, "{path}");
    }
}

#[tokio::test]
async fn an_address_that_keeps_failing_has_no_password_checked() {
    let (server, robot) = with_users().await;
    assert_eq!(ask(&server, &basic("fin:x"), "GET /metrics", "").await.0, 200);
    let server = std::sync::Arc::new(server);
    let mut guesses = tokio::task::JoinSet::new();
    for n in 0..3 * FAILURES_MAX {
        let server = std::sync::Arc::clone(&server);
        guesses.spawn(async move { ask(&server, &basic(&format!("fin:{n}")), "GET /metrics", "").await.0 });
    }
    let statuses = guesses.join_all().await;
    let count = |status| statuses.iter().filter(|it| **it == status).count() as u32;
    assert_eq!((count(401), count(429)), (FAILURES_MAX, 2 * FAILURES_MAX), "all at once gain nothing");

    let (status, head, _) = ask(&server, &basic("fin:x"), "GET /metrics", "").await;
    assert!(status == 429 && head.contains("retry-after: "), "{head}");
    assert_eq!(ask(&server, "Bearer wrong", "GET /metrics", "").await.0, 429);
    assert_eq!(ask(&server, &basic("fin:y"), "GET /health/live", "").await.0, 200);
    let (status, _, metrics) = ask(&server, &robot, "GET /metrics", "").await;
    assert_eq!(status, 200, "a right token is let in");
    assert!(metrics.contains("flockmq_http_logins_refused_total{reason=\"wrong\"} 10\n"), "{metrics}");
}

#[tokio::test]
async fn a_renewal_ends_a_password_that_was_recalled() {
    let (server, _) = with_users().await;
    assert_eq!(ask(&server, &basic("fin:x"), "GET /metrics", "").await.0, 200);
    server.accounts.renew(None, Users::parse(&password_line("fin", Role::Viewer, "y"), [0; 32]).ok());
    assert_eq!(ask(&server, &basic("fin:x"), "GET /metrics", "").await.0, 401);
    assert_eq!(ask(&server, &basic("fin:y"), "GET /metrics", "").await.0, 200);
}

#[tokio::test]
async fn the_form_needs_no_login_and_a_browser_that_logged_out_is_not_locked_out() {
    let (server, _) = with_users().await;
    for (path, status) in
        [("/login", 200), ("/assets/main.js", 200), ("/assets/../metrics", 404), ("/logout", 401)]
    {
        assert_eq!(ask(&server, "", &format!("GET {path}"), "").await.0, status, "{path}");
    }
    assert_eq!(ask(&server, &basic("fin:x"), "GET /logout", "").await.0, 401);
    assert_eq!(ask(&server, &basic("logged-out:-"), "GET /logout", "").await.0, 200);
    for _ in 0..2 * FAILURES_MAX {
        assert_eq!(ask(&server, &basic("logged-out:-"), "GET /metrics", "").await.0, 401);
    }
    let (status, head, body) = server.exchange("GET / HTTP/1.0\r\nAccept: text/html\r\n\r\n").await;
    assert!(
        status == 401 && head.contains("www-authenticate: basic") && body.contains("url=login"),
        "{head}"
    );
    server.accounts.renew(Token::new(NODE_TOKEN).ok(), None);
    assert_eq!(ask(&server, &basic("logged-out:-"), "GET /metrics", "").await.0, 200);
}

#[tokio::test]
async fn a_viewer_browses_without_payloads_changes_or_archives() {
    let (server, viewer) = with_users().await;
    for path in ["topics?", "topics/history?topic=a", "clients/a/details?"] {
        assert_eq!(ask(&server, &viewer, &format!("GET /api/v1/{path}"), "").await.0, 200, "{path}");
        assert_eq!(
            ask(&server, &viewer, &format!("GET /api/v1/{path}&payload=0"), "").await.0,
            403,
            "{path}"
        );
    }
    for (request, body) in [
        ("DELETE /api/v1/retained/tree?under=a", ""),
        ("POST /api/v1/clients/a/subscriptions", r#"{"filter":"a"}"#),
        ("DELETE /api/v1/clients/a/subscriptions?filter=a", ""),
        ("POST /api/v1/archives", r#"{"kind":"backup"}"#),
        ("GET /api/v1/archives/1", ""),
        ("GET /api/v1/archives/1/file", ""),
    ] {
        assert_eq!(ask(&server, &viewer, request, body).await.0, 403, "{request}");
    }
}
