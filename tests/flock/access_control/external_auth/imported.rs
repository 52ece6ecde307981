//! The HTTP source that `flockmq import mosquitto` makes of the options of mosquitto-go-auth.

use super::service::{Reply, Service};
use super::{REFUSED, connect, log_in, rights};
use crate::fixtures::terminal::Terminal;
use crate::migration::from_mosquitto::go_auth_sources;
use crate::monitoring::refusal_logs::start;

#[test]
fn the_imported_options_of_go_auth_reach_the_same_service() {
    let service = Service::start(|request| {
        let is_yes = match &*request.path {
            "/user" => request.field("password") == "feather",
            "/super" => request.field("username") == "root",
            _ => request.field("acc") == "2" && request.headers["user-agent"] == "broker",
        };
        Reply::body(if is_yes { "ok" } else { "no" })
    });
    let options = format!(
        "host 127.0.0.1; port {}; getuser_uri /user; superuser_uri /super; aclcheck_uri /acl; params_mode form; \
        response_mode text; user_agent broker",
        service.address.port()
    );
    let flock = start(&go_auth_sources(&Terminal::new(), "http", "http", &options));
    let node = &flock.nodes[0];
    assert_eq!(log_in(node, "fin", "wrong"), REFUSED);
    let found = ["fin", "root"].map(|user| rights(&mut connect(node, user, "feather"), "t"));
    assert_eq!(found, [(false, true), (true, true)]);
}
