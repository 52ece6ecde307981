//! Archives whose tables are written by Mnesia, with the call that `emqx ctl data export` uses.

use std::fs;
use std::process::Command;

use serde_json::Value::Null;

use super::{Api, Site, may_publish, may_subscribe};
use crate::support::mqtt::{Client, Options, Version};

/// Creates the tables, and writes each to `export/mnesia`. The largest message has the longer header of a disk log.
const EXPORT: &str = r#"
    Sha = fun(Data) -> crypto:hash(sha256, Data) end,
    User = fun(Name, Super) ->
        Salt = string:lowercase(binary:encode_hex(crypto:strong_rand_bytes(16))),
        {{'mqtt:global', Name}, string:lowercase(binary:encode_hex(Sha([Salt, "password of ", Name]))), Salt, Super}
    end,
    Salted = fun(Secret) -> <<"1f2e", (Sha(["1f2e", Secret]))/binary>> end,
    Message = fun(Topic, Payload, Expiry) ->
        Headers = #{peerhost => {10, 0, 0, 1}, properties => #{'Content-Type' => <<"text/plain">>}},
        {binary:split(Topic, <<"/">>, [global]), {message, <<0:128>>, 1, <<"c">>, #{retain => true}, Headers, Topic, Payload, 1700000000000, #{}}, Expiry}
    end,
    Tables = [
        {emqx_authn_mnesia, [user_id, password_hash, salt, is_superuser],
            [User(<<"root">>, true), User(<<"r\x{e9}my"/utf8>>, false) | [User(<<"u", (integer_to_binary(N))/binary>>, false) || N <- lists:seq(1, 3000)]]},
        {emqx_acl, [who, rules], [
            {0, [{allow, subscribe, <<"news/#">>}]},
            {{2, <<"muted">>}, [{deny, publish, <<"of/#">>}]},
            {{1, <<"u7">>}, [{allow, {publish, [{qos, [0, 1]}, {retain, all}]}, <<"of/${username}">>}, {allow, subscribe, {eq, <<"of/+">>}}]}]},
        {emqx_banned, [who, by, reason, at, until], [
            {{clientid, <<"noisy">>}, <<"admin">>, <<"floods">>, 1700000000, 4102444800},
            {{username, <<"u8">>}, <<"admin">>, <<>>, 1700000000, infinity},
            {{username, <<"u9">>}, <<"admin">>, <<>>, 1600000000, 1700000000}]},
        {emqx_banned_rules, [who, by, reason, at, until], [{{clientid_re, {{re_pattern, 0, 0, 0, <<>>}, <<"^x">>}}, <<"admin">>, <<>>, 1, infinity}]},
        {emqx_app, [name, api_key, api_secret_hash, enable, extra, expired_at, created_at], [
            {<<"backend">>, <<"0123abcd">>, Salted("key secret"), true, #{desc => <<>>, role => <<"administrator">>}, infinity, 1},
            {<<"disabled">>, <<"4567abcd">>, Salted("key secret"), false, <<>>, infinity, 1},
            {<<"expired">>, <<"89ababcd">>, Salted("key secret"), true, <<>>, 1700000000, 1}]},
        {emqx_admin, [username, pwdhash, description, role, extra], [{<<"admin">>, Salted("dashboard password"), <<>>, <<"administrator">>, #{}}]},
        {emqx_retainer_message, [topic, msg, expiry_time], [
            Message(<<"news/large">>, binary:copy(<<"x">>, 70000), 0),
            Message(<<"news/small">>, [<<"a">>, $b], 4102444800000),
            Message(<<"news/expired">>, <<"c">>, 1700000001000)]}],
    ok = mnesia:start(),
    lists:foreach(fun({Table, Columns, Rows}) ->
        {atomic, ok} = mnesia:create_table(Table, [{attributes, Columns}]),
        [ok = mnesia:dirty_write(erlang:insert_element(1, Row, Table)) || Row <- Rows],
        {ok, Checkpoint, _} = mnesia:activate_checkpoint([{min, [Table]}, {ram_overrides_dump, true}]),
        ok = mnesia:backup_checkpoint(Checkpoint, "export/mnesia/" ++ atom_to_list(Table))
    end, Tables),
    halt()."#;

const CLUSTER_CONFIG: &str = "authentication = [{mechanism = password_based, backend = built_in_database}]\n\
    authorization { no_match = deny, sources = [{type = built_in_database}, {type = file, rules = \"{allow, all, all, [\\\"open\\\"]}.\"}] }";

fn exported() -> Site {
    let site = Site::new("");
    fs::create_dir_all(site.path("export/mnesia")).unwrap();
    fs::write(site.path("export/META.hocon"), "edition = ce\nversion = \"5.8.8\"\n").unwrap();
    fs::write(site.path("export/cluster.hocon"), CLUSTER_CONFIG).unwrap();
    run(&site, &["erl", "-noshell", "-eval", EXPORT]);
    pack(&site);
    site
}

fn pack(site: &Site) {
    run(site, &["tar", "czf", "export.tar.gz", "export"]);
}

#[track_caller]
fn run(site: &Site, words: &[&str]) {
    let output = Command::new(words[0])
        .args(&words[1..])
        .current_dir(site.path(""))
        .output()
        .expect("run scripts/setup-tests");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_users_of_an_archive_keep_their_passwords_and_rights() {
    let mut site = exported().start();
    assert!(
        matches!(&site.missing[..], [it] if it.contains("mnesia/emqx_banned_rules:1")),
        "{:?}",
        site.missing
    );
    // A restart shows that all of it is stored.
    site.flock.nodes[0].kill();
    site.flock.nodes[0].restart();
    site.flock.nodes[0].wait_ready();
    let log_in = |client, user| site.log_in(client, user, &format!("password of {user}"));
    let rights = |client, user| {
        let mut client = log_in(client, user);
        let [own, open] = ["of/u7", "open"].map(|it| may_publish(&mut client, it));
        [own, open, may_subscribe(&mut client, "of/+"), may_subscribe(&mut client, "of/u7")]
    };
    assert_eq!(rights("c", "u7"), [true, true, true, false]);
    assert_eq!(rights("muted", "u7"), [false, true, true, false]);
    assert_eq!(rights("muted", "root"), [true; 4]);
    assert_eq!(
        [rights("c", "rémy"), rights("c", "u3000"), rights("c", "u9")],
        [[false, true, false, false]; 3]
    );
    assert!(
        site.refuses("u7", "password of u6")
            && site.refuses("u3001", "password of u3001")
            && site.refuses("u8", "password of u8")
    );
    assert!(
        Client::refusal(site.mqtt(), &Options::new(Version::V5, "noisy").user("u7", "password of u7"))
            .is_some()
    );

    let mut reader = log_in("reader", "u1");
    reader.subscribe("news/#", 1);
    log_in("root", "root").publish("news/end", b"", 1);
    let mut retained = reader.messages_before("news/end");
    retained.sort_by_key(|it| it.payload.len());
    assert_eq!(
        Vec::from_iter(retained.iter().map(|it| (it.payload.len(), it.retain))),
        [(2, true), (70_000, true)]
    );
    assert_eq!(retained[0].properties.content_type.as_deref(), Some("text/plain"));

    let at = site.flock.nodes[0].http();
    assert_eq!(Api::log_in(at, "admin", "dashboard password").get("/banned")["meta"]["count"], 2);
    let status = |key| Api::basic(at, key, "key secret").send("GET /clients", Null).0;
    assert_eq!(["0123abcd", "4567abcd", "89ababcd"].map(status), [200, 401, 401]);
}

#[test]
fn a_damaged_archive_is_refused_and_nothing_is_written() {
    let site = exported();
    let check = |problem: &str| {
        let output = site.import();
        assert!(
            output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(problem),
            "{output:?}"
        );
        assert!(!fs::exists(site.path("new")).unwrap());
    };
    let shorten = |file: &str| {
        let bytes = fs::read(site.path(file)).unwrap();
        fs::write(site.path(file), &bytes[..bytes.len() - 3]).unwrap();
    };
    shorten("export.tar.gz");
    check("not a complete EMQX 5 .tar.gz");
    shorten("export/mnesia/emqx_acl");
    pack(&site);
    check("mnesia/emqx_acl:3: this row is damaged");
}
