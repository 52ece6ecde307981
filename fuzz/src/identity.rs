//! Answers of HTTP services, claims of tokens, and lists of rules. These targets need only the crate `identity`.

use flockmq_auth::external::{GrantedRules, Login};
use flockmq_auth::{Permission, RULES_MAX};
use flockmq_identity::Identity;
use flockmq_identity::http::{HttpLayout, ResponseMode, answers};
use flockmq_identity::jwt::{ClaimSettings, Token};
use flockmq_identity::rule_layouts::{EmqxRule, comqtt_rules, emqx_acl};
use flockmq_identity::source::Finding;
use flockmq_identity::template::Facts;
use flockmq_mqtt::session::ClientId;
use hyper::Response;
use hyper::body::Bytes;
use serde_json::Value;

const LAYOUTS: [HttpLayout; 6] = [
    HttpLayout::Emqx,
    HttpLayout::Rmqtt,
    HttpLayout::Comqtt,
    HttpLayout::GoAuth(ResponseMode::Status),
    HttpLayout::GoAuth(ResponseMode::Json),
    HttpLayout::GoAuth(ResponseMode::Text),
];
const NOW_MS: u64 = 1_800_000_000_000;
/// A word of the corpus that no error may repeat.
const SECRET: &str = "hush";

fn login() -> Login {
    let client_id = ClientId::parse("pump", 64).expect("a valid identifier");
    Login { user_name: Some("fin".into()), cert_common_name: Some("lamp".into()), ..Login::new(client_id) }
}

/// Reads a status, one header and a body, each from a line, in every layout. The body is also read as a token.
pub fn answer(input: &[u8]) {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let [status, header, body] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let (name, value) = str::from_utf8(header).ok().and_then(|it| it.split_once(':')).unwrap_or(("x", ""));
    let Ok(response) =
        Response::builder().status(status).header(name, value).body(Bytes::copy_from_slice(body))
    else {
        return;
    };
    let login = login();
    let facts = Facts::new(&login, Identity::UserName);
    for layout in LAYOUTS {
        let is_allowed =
            answers::ruling(layout, &response).is_ok_and(|it| it.permission == Some(Permission::Allow));
        assert!(!is_allowed || response.status().is_success());
        match answers::login(layout, &response, &facts) {
            Ok(finding) => assert_eq!(matches!(finding, Finding::Account(_)), is_allowed),
            Err(error) => assert!(!error.to_string().contains(SECRET), "{error}"),
        }
    }
    assert!(answers::rule_list(&response, &facts).is_err() || response.status().is_success());

    let of_token = str::from_utf8(body).ok().and_then(Token::parse).and_then(|token| token.claims());
    let Some(claims) = of_token.or_else(|| serde_json::from_slice(body).ok()) else { return };
    if let Ok(Finding::Account(account)) = ClaimSettings::default().judge(&claims, &facts, NOW_MS) {
        assert!(!claims["exp"].is_null() && account.ends_at_unix_ms.is_some_and(|end| NOW_MS < end));
        assert!(!account.is_superuser);
    }
}

/// Reads rules from JSON, and from rows with `|` between their columns. Only a rule that allows is skipped, and none
/// loses its topic.
pub fn rules(input: &[u8]) {
    let login = login();
    let skipped = Default::default();
    let facts = Facts { skipped: Some(&skipped), ..Facts::new(&login, Identity::UserName) };
    let acl: Value = serde_json::from_slice(input).unwrap_or_default();
    let mut all = Vec::new();
    if let Ok(rules) = emqx_acl(&acl, &facts) {
        match acl.as_array() {
            Some(entries) => {
                let allows = |it: &&Value| {
                    it["permission"].as_str().is_some_and(|it| it.trim().eq_ignore_ascii_case("allow"))
                };
                let denials = rules.iter().filter(|it| it.permission == Permission::Deny).count();
                assert_eq!(entries.len() - entries.iter().filter(allows).count(), denials);
                assert!(entries.len() == rules.len() + skipped.lock().len() && rules.len() <= RULES_MAX);
            }
            None => assert_eq!(rules.last().map(ToString::to_string).as_deref(), Some("deny all")),
        }
        all.extend(rules);
    }
    let text = String::from_utf8_lossy(input);
    for line in text.lines() {
        let mut columns = line.split('|');
        let [topic, permission, action, qos, retain] = [(); 5].map(|()| columns.next().unwrap_or_default());
        all.extend(EmqxRule { permission, action, topic, qos, retain }.read(&facts));
    }
    let pairs = || text.lines().filter_map(|line| line.split_once('|'));
    skipped.lock().clear();
    if let Ok(rules) = comqtt_rules(pairs(), &facts) {
        assert!(pairs().count() <= rules.len() + skipped.lock().len());
        assert_eq!(
            comqtt_rules(pairs().rev(), &facts).as_ref(),
            Ok(&rules),
            "the order of the rows has no effect"
        );
        all.extend(rules);
    }
    let granted = GrantedRules::new("fuzz".into(), all);
    for rule in granted.rules().iter().filter(|rule| rule.permission == Permission::Allow) {
        assert!(!rule.topics.is_empty() || !rule.topics_eq.is_empty(), "{rule}");
    }
}
