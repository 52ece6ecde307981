use std::fs;

use super::*;
use crate::config::{Overrides, load};

const FILE: &str = r#"
mqtt.max_qos = 1
[[webhook]]
name = "a.b"
url = "https://u:hush@one.test/T0123456789/${clientid}?hush"
headers = { authorization = "hush", device = "${clientid}" }
body = "temperature_c=${json.t} key=hush1234"
[[rewrite]]
source = "a"
pattern = "a"
target = "b"
"#;

fn applied(current: &Entries, text: &str) -> Entries {
    apply(current, "f", text, |_| false).unwrap()
}

fn with_own(own: &str, entries: &Entries) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), own).unwrap();
    let config = load(Some(file.path()), [], &Overrides::default()).unwrap();
    config.successor(&config, entries).map_err(|error| error.to_string())
}

#[track_caller]
fn check_refused<T>(outcome: Result<T, String>, words: &str) {
    let error = outcome.err().expect(words);
    assert!(error.contains(words) && !error.contains("hush"), "{words:?} is not in {error:?}");
}

#[test]
fn an_export_has_no_secret_and_applying_it_changes_nothing() {
    let entries = applied(&Entries::new(), FILE);
    let text = export(&entries);
    assert!(!text.contains("hush") && !text.contains("T012") && text.contains("temperature_c"), "{text}");
    assert!(!format!("{:?}", differences(&Entries::new(), &entries)).contains("hush"));
    assert_eq!((&applied(&entries, &text), &applied(&entries, FILE)), (&entries, &entries));
    assert_eq!(apply(&entries, "f", "mqtt.max_qos = 1", |_| true).unwrap().len(), 1);
    check_refused(apply(&Entries::new(), "f", &text, |_| false), "enter all of it");
}

#[test]
fn a_secret_never_follows_its_entry_to_a_new_address() {
    let entries = applied(&Entries::new(), FILE);
    let changed = set(&entries, "webhook.a.b.batch", "5").unwrap();
    let expected = Difference { key: "webhook.a.b.batch".into(), before: None, after: Some("5".into()) };
    assert_eq!(differences(&entries, &changed), [expected]);
    assert_eq!(unset(&changed, "webhook.a.b.batch").unwrap(), entries);
    assert!(set(&entries, "webhook.a.b.url", "https://one.test/other").is_ok());
    for url in ["https://two.test", "http://one.test", "https://one.test:1", "https://one.test@two.test"] {
        check_refused(set(&entries, "webhook.a.b.url", url), "webhook.a.b.headers.authorization");
    }
    check_refused(set(&entries, "webhook.a.b.proxy", "http://two.test:1"), "entered again");
    check_refused(
        apply(&entries, "f", &export(&entries).replace("one.test", "two.test"), |_| false),
        "enter all",
    );
    assert!(apply(&entries, "f", &FILE.replace("one.test", "two.test"), |_| false).is_ok());
}

#[test]
fn only_the_keys_of_the_whole_cluster_can_be_set() {
    for (key, words) in [
        ("node.name", "is specific to one node"),
        ("mqtt.max_packet_size", "only at startup"),
        ("auth.allow_anonymous", "access to"),
        ("listener.0.max_connections", "access to"),
        ("log.file", "is specific to one node"),
        ("mqtt.max_qso", "did you mean \"mqtt.max_qos\""),
        ("bridge.none.timeout", "a table in braces"),
    ] {
        check_refused(set(&Entries::new(), key, "1"), words);
    }
    check_refused(apply(&Entries::new(), "f", "\n[mqtt", |_| false), "f:2");
    check_refused(apply(&Entries::new(), "f", "[[stream]]\nsource = 'a'", |_| false), "needs a name");
}

#[test]
fn sources_keep_the_order_of_their_file() {
    let file =
        |names: &str| names.chars().map(|it| format!("[[auth.source]]\nname = '{it}'\n")).collect::<String>();
    let mut entries = Entries::new();
    for (names, expected) in [("cab", "cab"), ("d", "cabd"), ("bc", "bacd"), ("ea", "becda")] {
        entries = applied(&entries, &file(names));
        assert_eq!(change::sources(&entries).concat().replace("auth.source.", ""), expected);
    }
}

#[test]
fn a_nodes_own_setting_wins_and_is_named_unless_it_is_the_same() {
    let entries = applied(&Entries::new(), FILE);
    let config = with_own("[[webhook]]\nname = 'own'\nurl = 'http://own.test'", &entries).unwrap();
    assert_eq!((config.bridges.len(), config.overridden().len()), (2, 0));
    assert_ne!(config.broker.rewrite, Default::default());
    assert!(
        config.effective().iter().any(|(key, _, from)| key == "mqtt.max_qos" && from.starts_with("cluster"))
    );
    assert_eq!(config.values.tree().len(), 1, "an invitation passes on only the node's own settings");
    assert!(with_own(FILE, &entries).unwrap().overridden().is_empty());
    let config = with_own("\nmqtt.max_qos = 0", &entries).unwrap();
    let [Overridden { name, by }] = config.overridden() else { panic!("{:?}", config.overridden()) };
    assert!(name == "mqtt.max_qos" && by.ends_with(":2") && config.session.qos_max as u8 == 0, "{by}");
}

#[test]
fn an_entry_reaches_only_the_files_that_the_node_offers_for_its_servers() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("token"), "hush").unwrap();
    fs::write(directory.path().join("bare"), "hush").unwrap();
    fs::write(directory.path().join("token.hosts"), "\u{feff}One.test # ours\r\ntwo.test:8080\r\n").unwrap();
    let own = format!("node.files_dir = {:?}", directory.path());
    let hook = |own: &str, url: &str, more: &str| {
        with_own(own, &applied(&Entries::new(), &format!("[[webhook]]\nname = 'a'\nurl = '{url}'\n{more}")))
    };
    let token = "token_file = 'token'";
    assert!(
        hook(&own, "https://one.test:1/a", token).is_ok()
            && hook(&own, "http://two.test:8080", token).is_ok()
    );
    check_refused(hook("", "https://one.test", token), "no node.files_dir");
    check_refused(hook(&own, "http://two.test", token), "does not list two.test");
    check_refused(hook(&own, "http://one.test", &format!("{token}\nproxy = 'http://p.test:1'")), "p.test");
    check_refused(hook(&own, "http://one.test", "token_file = 'bare'"), "bare.hosts");
    for file in ["/etc/hostname", "../token", "a/../../token", ""] {
        check_refused(hook(&own, "https://one.test", &format!("cafile = '{file}'")), "only files in");
    }
    for url in
        [r"https://two.test\@one.test", "https:///two.test", "https:two.test/://one.test", "http://%41"]
    {
        check_refused(hook(&own, url, token), "fixed host");
    }
    check_refused(hook(&own, "file:///tmp/a", ""), "belongs to one node");
    for url in ["postgres://h/d?sslrootcert=a", "postgres:///d?host=/run", "mysql://h/d?socket=/a"] {
        let source = format!("[[auth.source]]\ntype = 'postgres'\nurl = '{url}'");
        check_refused(with_own(&own, &applied(&Entries::new(), &source)), "a socket or a file");
    }
}

#[test]
fn entries_that_are_valid_by_themselves_can_contradict_each_other() {
    let check = |text: &str| check_together(&applied(&Entries::new(), text));
    assert_eq!(check(FILE), Ok(()));
    check_refused(check("mqtt = { min_keep_alive = 9, max_keep_alive = 8 }"), "more than max_keep_alive");
    check_refused(check("bridge = [{ name = 'a' }]\nwebhook = [{ name = 'a' }]"), "both named");
}

#[test]
fn a_path_shows_only_words_versions_and_placeholders() {
    let url = "https://one.test/api/v2/T0/SEKRETp/abcdefghij/${clientid}/x${id}";
    let entries = applied(&Entries::new(), &format!("[[webhook]]\nname = 'a'\nurl = '{url}'"));
    let expected = "https://one.test/api/v2/(not shown)/(not shown)/(not shown)/${clientid}/(not shown)";
    assert_eq!(shown(&entries)[0].1["url"].as_str(), Some(expected));
}
