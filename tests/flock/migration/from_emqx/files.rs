//! An import whose files are absent or elsewhere. It says so, and denies what those files could have denied.

use std::fs;

use serde_json::json;

use super::{Site, may_publish};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::service::{Reply, Service};

const CLOSED: &str = "authorization { no_match = deny, sources = [] }\n";

fn is_refused(site: &Site) -> bool {
    Client::refusal(site.mqtt(), &Options::new(Version::V5, "stranger")).is_some()
}

#[test]
fn an_installation_without_its_data_directory_admits_nobody() {
    let site = Site::new("node.data_dir = data").without("data").start();
    assert!(is_refused(&site));
    site.assert_missing(&[
        "nobody can log in",
        "auth.no_match denies",
        "cluster.hocon is empty or not found",
    ]);

    // The dashboard cannot override emqx.conf.
    let site = Site::new("node.data_dir = data\nauthentication = []").without("data").start();
    assert!(!may_publish(&mut site.connect("c"), "t"));
}

#[test]
fn the_data_directory_is_found_by_its_variable_and_with_the_files_of_5_0() {
    let mut moved = Site::new("node.data_dir = data").with("../store/configs/cluster.hocon", CLOSED);
    moved = moved.with("variables", "EMQX_NODE__DATA_DIR=store\n");
    // These files override emqx.conf.
    let upgraded =
        Site::new("authorization.no_match = allow").with("../data/configs/cluster-override.conf", CLOSED);
    for site in [moved, upgraded] {
        let site = site.start();
        assert!(!may_publish(&mut site.connect("c"), "t"));
        site.assert_missing(&[]);
    }
}

#[test]
fn an_acl_file_is_never_guessed() {
    let elsewhere = Site::new("authorization.sources = [{type = file, path = data/authz/acl.conf}]");
    for (site, reason) in [
        (elsewhere, "etc/acl.conf may be another file"),
        (Site::new("").without("etc/acl.conf"), "cannot read"),
        (Site::new("").with("acl.conf", ""), "is empty"),
        (Site::new("").with("acl.conf", "\n"), "is empty"),
    ] {
        let site = site.start();
        assert!(!may_publish(&mut site.connect("c"), "t"));
        site.assert_missing(&[reason]);
    }
}

#[test]
fn a_lost_file_of_the_dashboard_or_an_unknown_extension_admits_nobody() {
    const FILE: &str = "../data/configs/cluster.hocon";
    for site in [
        Site::new("").with(FILE, ""),
        Site::new("").with(FILE, "\r\n"),
        Site::new("").with("base.hocon", "\n"),
        Site::new("include \"auth.conf\"").with("auth.conf", ""),
        Site::new("").with(&format!("{FILE}.2027.bak"), CLOSED),
        Site::new("").with("../data/authz/acl.conf", "{deny, all}."),
        Site::new("exhook.servers = [{name = logins, url = \"http://127.0.0.1:9\"}]"),
        Site::new("plugins.states = [{name_vsn = logins-1, enable = true}]"),
        Site::new("authorization = ${unknown}"),
    ] {
        let site = site.start();
        assert!(is_refused(&site), "{:#?}", site.missing);
    }
}

#[test]
fn variables_in_another_form_and_a_broken_link_stop_the_import() {
    let linked = Site::new("");
    std::os::unix::fs::symlink("gone", linked.path("etc/base.hocon")).unwrap();
    for (site, error) in [
        (Site::new("").with("variables", "- EMQX_AUTHENTICATION=[]"), "expected NAME=VALUE"),
        (Site::new("").with("variables", "HOME=/\0EMQX_AUTHENTICATION=[]"), "expected NAME=VALUE"),
        (Site::new("").with("variables", ""), "no variable"),
        (Site::new("").with("emqx.conf", ""), "is empty"),
        (linked, "base.hocon"),
    ] {
        let output = site.import();
        assert!(!output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
}

#[test]
fn the_files_that_were_read_are_listed() {
    let site = Site::new("include \"more.conf\"").with("more.conf", "# Nothing yet.").with("unused.conf", "");
    let report = String::from_utf8(site.import().stderr).unwrap();
    let listed = Vec::from_iter(report.lines().filter_map(|line| line.strip_prefix("flockmq: read: ")));
    assert_eq!(
        listed,
        ["acl.conf", "emqx.conf", "keys", "more.conf"].map(|it| site.path(&format!("etc/{it}")))
    );
}

#[test]
fn an_access_warning_of_check_config_is_missing_even_before_all_files_are_supplied() {
    let service = Service::start(|_| Reply::body(json!({ "result": "allow" })));
    let nameless = format!(
        "{{mechanism = password_based, backend = http, url = \"http://{}\", body.pass = \"${{password}}\"}}",
        service.address
    );
    let hidden = "{mechanism = jwt, algorithm = hmac-based, secret = \"******\"}";
    for (chain, count) in [(nameless.clone(), 1), (format!("{nameless}, {hidden}"), 2)] {
        let site = Site::new(&format!("authentication = [{chain}]"));
        let output = site.import();
        let (report, summary) =
            (String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout));
        assert!(report.contains("missing: check-config: ") && report.contains("any user's name"), "{report}");
        assert!(summary.contains(&format!("missing: {count}\n")), "{summary}");
        assert!(!fs::exists(site.path("new/secret")).unwrap());
    }
}

#[test]
fn the_bans_of_a_bootstrap_file_are_kept() {
    let bans = "as,who,by,reason,at,until\nclientid,stranger,,,,\nclientid,c,,,,2020-01-01T00:00:00+08:00\n";
    let site = Site::new("banned.bootstrap_file = etc/bans.csv").with("bans.csv", bans).start();
    assert!(is_refused(&site));
    site.connect("c");
}
