//! The source `jwt`.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp as now};
use rcgen::{Certificate, CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::service::{Reply, Service};
use super::{ACCEPTED, REFUSED, UNAVAILABLE, connect, log_in, rights, wait_login};
use crate::fixtures::terminal::{Terminal, documented_toml};
use crate::fixtures::tls_node::Door;
use crate::membership::secret_rotation::reload;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::PATIENCE;
use crate::support::node::flockmq;

/// An issuer of tokens with one key.
pub(super) struct Signer {
    header: Header,
    key: EncodingKey,
    public_pem: String,
    certificate: Option<Certificate>,
}

impl Signer {
    pub(super) fn of_secret(secret: &str) -> Self {
        let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
        Self { header: Header::default(), key, public_pem: String::new(), certificate: None }
    }

    pub(super) fn generate(algorithm: Algorithm, id: &str) -> Self {
        let (kind, read): (_, fn(&[u8]) -> _) = match algorithm {
            Algorithm::ES256 => (&rcgen::PKCS_ECDSA_P256_SHA256, EncodingKey::from_ec_pem),
            Algorithm::EdDSA => (&rcgen::PKCS_ED25519, EncodingKey::from_ed_pem),
            _ => (&rcgen::PKCS_RSA_SHA256, EncodingKey::from_rsa_pem),
        };
        let pair = KeyPair::generate_for(kind).unwrap();
        let header = Header { kid: Some(id.to_owned()), ..Header::new(algorithm) };
        Self {
            header,
            key: read(pair.serialize_pem().as_bytes()).unwrap(),
            public_pem: pair.public_key_pem(),
            certificate: CertificateParams::default().self_signed(&pair).ok(),
        }
    }

    /// A valid token for `fin`, with these claims added or replaced.
    pub(super) fn token(&self, changes: Value) -> String {
        let mut claims = json!({ "sub": "fin", "exp": now() + 3_600, "iss": "https://id.example.org", "aud": ["mqtt", "web"] });
        changes.as_object().unwrap().iter().for_each(|(name, value)| claims[name] = value.clone());
        jsonwebtoken::encode(&self.header, &claims, &self.key).unwrap()
    }

    /// A key set with this key among some that are not for signatures.
    pub(super) fn key_set(&self) -> Value {
        let mut key = json!(Jwk::from_encoding_key(&self.key, self.header.alg).unwrap());
        key["kid"] = json!(self.header.kid);
        let shared = json!({ "kty": "oct", "k": URL_SAFE_NO_PAD.encode("published") });
        json!({ "keys": [{ "kty": "new" }, shared, key] })
    }
}

#[test]
fn a_token_names_its_user_groups_rules_and_end() {
    let terminal = Terminal::new();
    terminal.run("echo quill > jwt");
    let source = documented_toml("/run/secrets/jwt")
        .replace("/run/secrets/jwt", &terminal.path("jwt").to_string_lossy());
    let rules = "[[auth.rule]]\npermission = 'allow'\ngroup = ['ops']\ntopic = ['ops']\n\
                 [[auth.rule]]\npermission = 'allow'\nuser = ['root']\n";
    let flock = start(&format!("{source}groups_claim = 'realm.roles'\nsuperuser_claim = 'admin'\n{rules}"));
    let (node, signer) = (&flock.nodes[0], Signer::of_secret("quill"));
    let acl = json!([{ "permission": "allow", "action": "publish", "topic": "of/${username}" }]);
    let mut fin = connect(node, "root", &signer.token(json!({ "acl": acl, "realm": { "roles": ["ops"] } })));
    assert_eq!(
        ["ops", "of/fin", "of/root"].map(|topic| rights(&mut fin, topic)),
        [(true, true), (false, true), (false, false)]
    );
    fin.disconnect();
    assert_eq!(
        rights(&mut connect(node, "admin", &signer.token(json!({ "admin": true }))), "t"),
        (true, true)
    );
    let mut nameless = connect(node, "root", &signer.token(json!({ "sub": null, "exp": now() - 1 })));
    assert_eq!(rights(&mut nameless, "t"), (false, false));
    assert_eq!(log_in(node, "", &signer.token(json!({ "acl": [{ "permission": "deny" }] }))), UNAVAILABLE);
    assert_eq!(log_in(node, "", &signer.token(json!({ "padding": "x".repeat(11_000) }))), ACCEPTED);
    let mut brief = connect(node, "brief", &signer.token(json!({ "exp": now() + 2 })));
    assert!(brief.wait_closed(2 * PATIENCE));
    assert_eq!(brief.disconnect_reason, Some(0xA0));
}

#[test]
fn a_wrong_token_is_refused_and_a_password_goes_to_the_next_source() {
    let service = Service::start(|_| Reply::status(204));
    let flock = start(&format!(
        "[[auth.source]]\ntype = 'jwt'\nsecret = 'quill'\nissuer = 'https://id.example.org'\naudience = ['mqtt']\n\
         user_claim = 'sub'\n[[auth.source]]\ntype = 'jwt'\nsecret = '{}'\nsecret_base64 = true\nidentity = 'clientid'\n{}",
        STANDARD.encode("second"),
        service.source("url = 'URL'")
    ));
    let (node, signer, second) = (&flock.nodes[0], Signer::of_secret("quill"), Signer::of_secret("second"));
    let good = signer.token(json!({}));
    let changes = [
        json!({ "exp": null }),
        json!({ "exp": "never" }),
        json!({ "exp": now() - 60 }),
        json!({ "nbf": now() + 3_000 }),
        json!({ "iss": "other" }),
        json!({ "iss": null }),
        json!({ "aud": "web" }),
        json!({ "aud": null }),
        json!({ "sub": null }),
        json!({ "sub": "a\nb" }),
    ];
    let unsigned =
        format!("{}.{}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#), good.split('.').nth(1).unwrap());
    let others = [unsigned, Signer::of_secret("guess").token(json!({})), second.token(json!({}))];
    for (index, token) in changes.map(|changes| signer.token(changes)).iter().chain(&others).enumerate() {
        assert_eq!(log_in(node, "fin", token), REFUSED, "{index}");
    }
    line(node, &["source jwt: the token has a different issuer; source jwt-2: the token's signature"]);
    for password in [&*good, &second.token(json!({ "sub": "c1" })), "no.token.here"] {
        assert_eq!(log_in(node, "fin", password), ACCEPTED);
    }
    assert_eq!(service.take_requests().len(), 1);
}

#[test]
fn a_public_key_decides_the_algorithm() {
    let signers =
        [Algorithm::PS256, Algorithm::ES256, Algorithm::EdDSA].map(|it| Signer::generate(it, "any"));
    let door = Door::new();
    let keys: String = signers.iter().map(|signer| signer.public_pem.replace('\n', "\r\n")).collect();
    fs::write(door.path("jwt.pem"), format!("\u{feff}{keys}")).unwrap();
    let door = door.start(&documented_toml("public_key_file").replace("/etc/flockmq", "DIR"));
    let outcome =
        |signer: &Signer, device| log_in(door.node(), "", &signer.token(json!({ "device": device })));
    for signer in &signers {
        assert_eq!([outcome(signer, "c1"), outcome(signer, "c2")], [ACCEPTED, REFUSED]);
        assert_eq!(outcome(&Signer::of_secret(&signer.public_pem), "c1"), REFUSED);
    }
    let (is_reloaded, said) = door.reload(&[("jwt.pem", "a/server.key")]);
    assert!(!is_reloaded && said.contains("auth.source.0") && said.contains("private key"), "{said}");
    assert_eq!(outcome(&signers[0], "c1"), ACCEPTED);
}

#[test]
fn a_key_set_is_followed_through_a_rotation_and_an_outage() {
    let [old, new, stranger] =
        [(Algorithm::RS256, "old"), (Algorithm::ES256, "new"), (Algorithm::ES256, "other")]
            .map(|(algorithm, id)| Signer::generate(algorithm, id));
    let service = Service::start(|_| Reply::body("<html>"));
    let source = documented_toml("jwks_url")
        .replace("https://id.example.org/keys", &format!("http://{}", service.address));
    let flock = start(&source);
    let node = &flock.nodes[0];
    let outcome = |signer: &Signer| log_in(node, "", &signer.token(json!({})));
    let serve = |reply: Reply| service.answer(move |_| reply.clone());
    assert_eq!(outcome(&old), UNAVAILABLE);
    line(node, &["an auth source is failing", "source=jwt", "not a JSON Web Key Set"]);
    serve(Reply::body(old.key_set()));
    wait_login(node, "", &old.token(json!({})), ACCEPTED);

    serve(Reply::body(new.key_set()));
    assert_eq!([&new, &old, &Signer::of_secret("published")].map(outcome), [ACCEPTED, REFUSED, REFUSED]);
    service.take_requests();
    assert_eq!([&stranger; 5].map(outcome), [REFUSED; 5]);
    assert!(service.take_requests().len() < 3, "unknown keys cause few fetches");

    serve(Reply::Hang);
    reload(node);
    assert_eq!(outcome(&new), ACCEPTED);
    serve(Reply::status(503));
    assert_eq!([&stranger; 6].map(outcome), [UNAVAILABLE; 6]);
    assert_eq!(outcome(&new), ACCEPTED);
    line(node, &["keeps its previous keys", "source=jwt"]);
}

#[test]
fn a_withdrawn_key_ends_within_jwks_refresh() {
    let [old, new] = ["old", "new"].map(|id| Signer::generate(Algorithm::ES256, id));
    let token = old.token(json!({}));
    let service = Service::start(move |_| Reply::body(old.key_set()));
    let flock = start(&format!(
        "[[auth.source]]\ntype = 'jwt'\njwks_url = 'http://{}'\njwks_refresh = '100ms'\n",
        service.address
    ));
    assert_eq!(log_in(&flock.nodes[0], "", &token), ACCEPTED);
    service.answer(move |_| Reply::body(new.key_set()));
    wait_login(&flock.nodes[0], "", &token, REFUSED);
}

#[test]
fn tokens_of_emqx_and_of_oauth_providers_are_understood() {
    let source = documented_toml("${claims.tenant}")
        .replace("jwks_url = \"https://id.example.org/keys\"", "secret = 'quill'");
    let rules = "[[auth.rule]]\npermission = 'allow'\ngroup = ['mqtt:admin']\ntopic = ['admin']\n";
    let flock = start(&format!("{source}require_exp = false\n{rules}"));
    let (node, signer) = (&flock.nodes[0], Signer::of_secret("quill"));
    let token = |changes: Value| {
        let mut claims = json!({ "scope": "openid mqtt", "tenant": "north" });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        signer.token(claims)
    };
    for (changes, expected) in [
        (json!({ "exp": null }), ACCEPTED),
        (json!({ "exp": (now() + 600).to_string(), "nbf": "1.5" }), ACCEPTED),
        (json!({ "exp": (now() - 600).to_string() }), REFUSED),
        (json!({ "exp": "inf" }), REFUSED),
        (json!({ "scope": ["mqtt"] }), ACCEPTED),
        (json!({ "scope": "openid mqtt:admin" }), REFUSED),
    ] {
        assert_eq!(log_in(node, "", &token(changes.clone())), expected, "{changes}");
    }
    let acl = json!([{ "permission": "allow", "action": "all", "topic": "lines/${client_attrs.line}" }]);
    let changes = json!({ "acl": acl, "client_attrs": { "line": 7 }, "scope": "mqtt mqtt:admin" });
    let mut fin = connect(node, "fin", &token(changes));
    let topics = ["lines/7", "tenants/north/a", "admin", "lines/8", "tenants/south/a"];
    assert_eq!(topics.map(|topic| rights(&mut fin, topic).1), [true, true, true, false, false]);
    // Either the login or the rule fails.
    let wildcard = token(json!({ "tenant": "+" }));
    if log_in(node, "", &wildcard) == ACCEPTED {
        assert_eq!(rights(&mut connect(node, "any", &wildcard), "tenants/south/a"), (false, false));
    }
}

#[test]
fn key_sets_are_read_as_providers_encode_them_and_an_unusable_key_is_named() {
    let [rsa, ec, certified] =
        [(Algorithm::RS256, "rsa"), (Algorithm::ES256, "ec"), (Algorithm::ES256, "x5c")]
            .map(|(algorithm, id)| Signer::generate(algorithm, id));
    // Java's sign byte, in the standard alphabet with padding.
    let signed = |signer: &Signer, names: &[&str]| {
        let mut key = signer.key_set()["keys"][2].clone();
        for &name in names {
            let number = URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap();
            key[name] = STANDARD.encode([&[0], &number[..]].concat()).into();
        }
        key
    };
    let weak = json!({ "kty": "RSA", "kid": "weak", "e": "AQAB", "n": URL_SAFE_NO_PAD.encode([0xff; 128]) });
    let certificate = certified.certificate.as_ref().unwrap();
    let chain = json!({ "kty": "EC", "kid": "x5c", "x5c": [STANDARD.encode(certificate.der())] });
    let for_encryption = json!({ "kty": "RSA", "kid": "enc", "alg": "RSA-OAEP" });
    let set =
        json!({ "keys": [signed(&rsa, &["n", "e"]), signed(&ec, &["x", "y"]), chain, weak, for_encryption] });
    let door = Door::new();
    fs::write(door.path("keys.json"), set.to_string()).unwrap();
    let service = Service::start(move |_| Reply::body(format!("\u{feff}{set}")));
    let url = format!("jwks_url = 'http://{}'", service.address);
    let door = door.start(&format!("[[auth.source]]\ntype = 'jwt'\n{url}\n"));
    let outcome = |signer: &Signer| log_in(door.node(), "", &signer.token(json!({})));
    assert_eq!([&rsa, &ec, &certified].map(outcome), [ACCEPTED; 3]);
    let named = "key \"weak\" cannot be used: an RSA key needs 2,048";
    door.wait_line(&["a key of jwks_url is ignored", "weak", "2,048"]);
    assert_eq!(outcome(&Signer::generate(Algorithm::ES256, "weak")), REFUSED);
    door.wait_line(&["the token's key", "weak", "2,048"]);

    assert!(door.reload(&[(&url, "public_key_file = 'DIR/keys.json'")]).0);
    let said = String::from_utf8(flockmq(&["check-config", &door.fill("DIR/door.toml")]).stderr).unwrap();
    assert!(said.contains(named) && !said.contains("\"enc\""), "{said}");
    // Firebase publishes certificates by their names.
    fs::write(door.path("keys.json"), json!({ "x5c": certificate.pem() }).to_string()).unwrap();
    reload(door.node());
    assert_eq!([&certified, &ec].map(outcome), [ACCEPTED, REFUSED]);
}
