//! The order of the sources, their caches, and their failures.

use std::net::SocketAddr;
use std::thread;

use serde_json::json;

use super::service::{Reply, Service};
use super::{ACCEPTED, NO_HOLD, REFUSED, UNAVAILABLE, connect, log_in, options, rights, wait_login};
use crate::http_api::logins::edit;
use crate::membership::secret_rotation::reload;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_for, wait_until};

#[test]
fn sources_are_asked_in_order_and_a_listener_selects_some() {
    let service = Service::start(|request| match (&*request.path, request.field("username")) {
        ("/first", "denied") => Reply::allow_if(false),
        ("/first", "broken" | "lost") | ("/second", "failed") => Reply::status(500),
        ("/first" | "/second", _) | (_, "lost" | "unknown") => Reply::status(404),
        _ => Reply::status(204),
    });
    let other = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let sources = ["url = 'URL/first'\non_error = 'ignore'", "url = 'URL/second'", "url = 'URL/third'"];
    let sources = sources.map(|lines| service.source(lines)).concat();
    let flock = start(&format!(
        "{sources}{NO_HOLD}[[listener]]\nbind = '{other}'\n[listener.auth]\nsources = ['http-3']\n"
    ));
    let outcomes = ["fin", "denied", "unknown", "broken", "lost", "failed"]
        .map(|user| log_in(&flock.nodes[0], user, "x"));
    assert_eq!(outcomes, [ACCEPTED, REFUSED, REFUSED, ACCEPTED, UNAVAILABLE, UNAVAILABLE]);
    assert_eq!(Client::refusal(other, &options("denied", "x")), ACCEPTED);
    assert_eq!(
        flock.nodes[0].metric_of("flockmq_auth_requests_total", "source=\"http\",result=\"error\""),
        2.0
    );
}

#[test]
fn a_cached_login_serves_only_the_same_facts_and_ends_with_a_reload() {
    let service = Service::start(|it| {
        Reply::allow_if(
            ["username", "password", "clientid"].map(|name| it.field(name)) == ["fin", "feather", "c1"],
        )
    });
    let flock = start(&service.source("url = 'URL'\ncache = '1h'"));
    let node = &flock.nodes[0];
    assert_eq!([(); 3].map(|()| log_in(node, "fin", "feather")), [ACCEPTED; 3]);
    assert_eq!(service.take_requests().len(), 1);
    assert_eq!([log_in(node, "fin", "wrong"), log_in(node, "finf", "eather")], [REFUSED; 2]);
    assert_eq!(
        Client::refusal(node.mqtt(), &Options::new(Version::V5, "c2").user("fin", "feather")),
        REFUSED
    );
    service.answer(|_| Reply::allow_if(false));
    reload(node);
    assert_eq!(log_in(node, "fin", "feather"), REFUSED);
}

#[test]
fn a_stale_login_serves_while_the_source_fails_unless_it_was_refused_since() {
    let service = Service::start(|_| Reply::status(204));
    let flock = start(&service.source("url = 'URL'\ncache = '1ms'\nstale = '1h'"));
    let node = &flock.nodes[0];
    assert_eq!(["fin", "gone"].map(|user| log_in(node, user, "x")), [ACCEPTED; 2]);
    service.answer(|_| Reply::allow_if(false));
    wait_login(node, "gone", "x", REFUSED);
    drop(service);
    wait_login(node, "gone", "x", UNAVAILABLE);
    assert_eq!(["x", "wrong"].map(|password| log_in(node, "fin", password)), [ACCEPTED, UNAVAILABLE]);
}

#[test]
fn a_hanging_source_delays_nobody_else_and_takes_a_bounded_number_of_requests() {
    let service = Service::start(|_| Reply::status(204));
    let flock = start(&service.source("url = 'URL'\ntimeout = '10m'\ncache = '1h'\nmax_pending = 1"));
    let (node, at) = (&flock.nodes[0], flock.nodes[0].mqtt());
    connect(node, "fin", "x").disconnect();
    service.answer(|_| Reply::Hang);
    let waiting = thread::spawn(move || Client::refusal(at, &options("slow", "x")));
    wait_for("the request hangs", PATIENCE, || {
        service.take_requests().pop().filter(|it| it.field("username") == "slow")
    });
    assert_eq!(log_in(node, "next", "x"), Some(0x89));
    assert_eq!(rights(&mut connect(node, "fin", "x"), "t"), (true, true));
    service.answer(|it| if it.field("username") == "slow" { Reply::status(204) } else { Reply::Hang });
    assert_eq!(waiting.join().unwrap(), ACCEPTED);

    edit(&flock, node, |text| text.replace("'10m'", "'100ms'"));
    reload(node);
    assert_eq!(Client::refusal(at, &Options::new(Version::V311, "c").user("next", "x")), Some(3));
    line(node, &["an auth source is failing", "source=http", "no response within 100ms"]);
}

#[test]
fn an_outage_marks_a_source_as_down_and_bad_rules_do_not() {
    let service = Service::start(|_| Reply::body(json!({ "result": "allow", "acl": [7] })));
    let flock = start(&(service.source("url = 'URL'") + NO_HOLD));
    let (node, address) = (&flock.nodes[0], service.address);
    let up_after_failures = || {
        assert_eq!(["a", "b", "c", "d", "e"].map(|user| log_in(node, user, "x")), [UNAVAILABLE; 5]);
        node.metric_of("flockmq_auth_source_up", "source=\"http\"")
    };
    assert_eq!(up_after_failures(), 1.0);
    line(node, &["no usable response", "source=http", "client=c1", "rule 1"]);
    drop(service);
    assert_eq!(up_after_failures(), 0.0);
    let _service = Service::start_at(address, |_| Reply::status(204));
    wait_login(node, "fin", "x", ACCEPTED);
    assert_eq!(node.metric_of("flockmq_auth_source_up", "source=\"http\""), 1.0);
}

#[test]
fn a_list_for_all_clients_is_renewed_and_never_skipped() {
    let own =
        json!({ "result": "allow", "acl": [{ "permission": "deny", "action": "all", "topic": "own" }] });
    let logins = Service::start(move |_| Reply::body(&own));
    let lists = Service::start(|_| Reply::body(json!({ "first": 0 })));
    let for_all = lists.source("layout = 'comqtt'\nacl_url = 'URL'\ncache = '200ms'\non_error = 'ignore'");
    let flock = start(&format!("no_match = 'allow'\n{}{for_all}", logins.source("url = 'URL'")));
    let node = &flock.nodes[0];
    let mut anonymous = Client::connect(node.mqtt(), &Options::new(Version::V5, "nobody"));
    assert_eq!(rights(&mut anonymous, "first"), (false, false));
    let mut fin = connect(node, "fin", "x");
    let mut allowed = || ["own", "first", "second"].map(|topic| fin.try_subscribe(topic, 0) == 0);
    assert_eq!(allowed(), [false, false, true]);
    lists.answer(|_| Reply::body(json!({ "second": 0 })));
    wait_until("the new list holds", PATIENCE, &mut allowed, |it| *it == [false, true, false]);
    drop(lists);
    wait_login(node, "fin", "x", UNAVAILABLE);
    assert_eq!(allowed(), [false, true, false]);
}

#[test]
fn a_reload_adds_a_source_and_removes_it_with_its_clients() {
    let service = Service::start(|request| Reply::allow_if(request.field("password") == "feather"));
    let (flock, source) = (start(""), service.source("url = 'URL'"));
    let node = &flock.nodes[0];
    edit(&flock, node, |text| text + &source);
    assert!(reload(node).contains("auth.source.0.url"));
    assert_eq!(log_in(node, "fin", "wrong"), REFUSED);
    let mut fin = connect(node, "fin", "feather");
    reload(node);
    fin.ping();
    edit(&flock, node, |text| text.replace(&source, ""));
    reload(node);
    assert!(fin.wait_closed(PATIENCE));
}

#[test]
fn clients_stay_with_their_source_when_a_reload_gives_its_name_to_another() {
    let service = Service::start(|it| Reply::allow_if(it.path == "/login" || it.field("topic") == "own"));
    let source = service.source("url = 'URL/login'\nacl_url = 'URL/acl'");
    let flock = start(&source);
    let node = &flock.nodes[0];
    let mut fin = connect(node, "fin", "feather");
    edit(&flock, node, |text| text.replace(&source, &(service.source("url = 'URL/other'") + &source)));
    reload(node);
    assert_eq!(["own", "secret"].map(|topic| super::rights(&mut fin, topic)), [(true, true), (false, false)]);
}
