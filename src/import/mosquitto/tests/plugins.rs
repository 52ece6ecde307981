//! The parts of plugins that are not carried over. tests/flock runs the others against real servers.

use super::translation::{notes, translate_launched};
use crate::mosquitto::{Launch, Translation};

const POSTGRES: &str = "backends postgres; pg_user a@b; pg_dbname d; pg_password hunter2; pg_userquery Q";

fn go_auth(options: &str, files: &[(&str, &str)]) -> Translation {
    let options: String = options.split("; ").map(|it| format!("auth_opt_{it}\n")).collect();
    let text = format!("listener 1\nallow_anonymous true\nauth_plugin /lib/go-auth.so\n{options}");
    translate_launched(&text, files, &Launch::default()).unwrap()
}

#[test]
fn a_source_keeps_the_defaults_of_go_auth_and_shows_no_password() {
    let translation = go_auth(&format!("{POSTGRES}; pg_superquery S; disable_superuser true"), &[]);
    let config = &translation.config;
    assert!(config.contains("postgres://a%40b@localhost:5432/d?sslmode=require"), "{config}");
    for absent in ["missing", "hunter2", "superuser_query", "allow_anonymous = true"] {
        assert!(!config.contains(absent), "{absent} in {config}");
    }
    assert_eq!(translation.files[0].text, "hunter2");
}

#[test]
fn a_part_of_go_auth_that_is_not_exact_is_missing_and_opens_nothing() {
    let ldap = "backends ldap; ldap_user_dn u; ldap_bind_dn b; ldap_user_filter (uid=%s)";
    for options in [
        "backends jwt",
        "backends redis; redis_mode cluster",
        "backends redis; check_prefix true",
        "backends redis; redis_register user",
        "backends files; files_password_path passwd; files_acl_path denials",
        &format!("{ldap}; ldap_acl_topic_pattern_attribute topic"),
        &format!("{POSTGRES}; backends postgres, redis"),
    ] {
        let translation = go_auth(options, &[("/m/denials", "pattern deny %u/locked")]);
        let last = options.rsplit("; ").next().unwrap().split(' ').next().unwrap();
        let is_reported = |note: &str| note.starts_with("missing: ") && note.contains(last);
        assert!(notes(&translation).lines().any(is_reported), "{}", translation.config);
        assert!(translation.config.contains("no_match = \"deny\""), "{options}");
    }
}

#[test]
fn dynamic_security_reports_what_clients_lose() {
    let check = |acl: &str, more: &str, expected: &[&str]| {
        let file =
            format!(r#"{{"defaultACLAccess": {{"unsubscribe": true}}, "roles": [{{"acls": [{acl}]}}]}}"#);
        let text = format!("plugin /lib/mosquitto_dynamic_security.so\nplugin_opt_config_file d\n{more}");
        let notes = notes(&translate_launched(&text, &[("/m/d", &file)], &Launch::default()).unwrap());
        assert_eq!(notes.matches("missing: ").count(), expected.len(), "{notes}");
        assert!(expected.iter().all(|part| notes.contains(part)), "{notes}");
    };
    check("", "", &[]);
    check(r#"{"acltype": "publishClientSend", "topic": "$CONTROL/#", "allow": true}"#, "", &["$CONTROL"]);
    check(r#"{"acltype": "unsubscribePattern", "topic": "a", "allow": false}"#, "", &["unsubscribe"]);
    check(r#"{"acltype": "subscribePattern", "topic": "$share/g/%u", "allow": true}"#, "", &["$share", "%u"]);
    check(r##"{"acltype": "subscribePattern", "topic": "#", "allow": false}"##, "", &["covers $ topics"]);
    check("", "password_file passwd", &["the same clients"]);
    let text = "per_listener_settings true\nlistener 1\npassword_file passwd\n\
        listener 2\nplugin mosquitto_dynamic_security.so\nplugin_opt_config_file d";
    let beside = translate_launched(text, &[("/m/d", "{}")], &Launch::default()).unwrap();
    assert!(notes(&beside).contains("missing: m.conf:5: plugin: its users are refused"));
}
