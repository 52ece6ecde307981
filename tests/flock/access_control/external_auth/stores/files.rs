//! The source `file`. The dynamic security is compared with mosquitto's own plugin.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use super::{ODD_NAMES, REFUSED, Site, example, may_publish};
use crate::access_control::reload::set_password;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_for};

const DYNSEC: &str = "Mosquitto dynamic security";

#[test]
fn a_password_file_is_read_as_saved_and_again_at_a_reload() {
    let file = example("A password file");
    let site = Site::new();
    let others = ODD_NAMES.map(|name| file.data.replacen("fin", name, 1)).concat();
    site.save("passwords", &format!("\u{feff}{}# more\n\n{others}", file.data).replace('\n', " \r\n"));
    let site = site.start(&file.config);
    site.check_layout();
    site.check_names_stay_text();
    site.check_client_identifier(&file.config);
    site.check_next_source(&file.config);

    let mut fin = site.connect("fin");
    site.save("passwords", "# plain\nfin:feather\n");
    let (is_taken, output) = site.try_configure(&file.config);
    assert!(!is_taken && output.contains("passwords:2: ") && !output.contains("feather"), "{output}");
    site.check_example();

    fs::remove_file(site.door.path("passwords")).expect("our file");
    set_password(&site.door.path("passwords"), "a:b", "quill");
    assert!(site.door.reload(&[]).0);
    assert!(fin.wait_closed(PATIENCE));
    assert_eq!([site.refusal("a:b", "quill"), site.refusal("fin", "feather")], [None, REFUSED]);
}

#[test]
fn dynamic_security_of_mosquitto_2_1_is_read() {
    let dynsec = example(DYNSEC);
    let site = Site::new();
    site.save("dynamic-security.json", &dynsec.data);
    let site = site.start(&dynsec.config);
    site.check_layout();
    site.check_client_identifier(&dynsec.config);
    let change = |old: &str, new: &str| {
        site.save("dynamic-security.json", &dynsec.data.replace(old, new));
        site.try_configure(&dynsec.config)
    };
    assert!(change("\"acls\"", "\"allowwildcardsubs\": false, \"acls\"").0);
    let mut fin = site.connect("fin");
    assert_eq!(
        ["plant/fin/#", "plant/fin/+", "plant/fin/1"].map(|it| fin.try_subscribe(it, 1)),
        [0x87, 0x87, 1]
    );
    for (old, new, said) in [
        ("plant/%u/#", "plant/#/x", "role \"own\""),
        ("subscribePattern", "subscribe", "role \"own\""),
        ("m=64", "m=9000000", "client \"fin\""),
        ("encoded_password", "iterations", "line 5"),
    ] {
        let (is_taken, output) = change(old, new);
        assert!(!is_taken && output.contains(said) && !output.contains("egh0"), "{output}");
    }
    assert!(change("\"allow\": true", "\"allow\": false").0);
    wait_for("the right ends", PATIENCE, || (!may_publish(&mut fin, "plant/fin/2")).then_some(()));
    assert!(change("\"username\"", "\"disabled\": true, \"username\"").0);
    assert!(fin.wait_closed(PATIENCE));
}

#[test]
fn dynamic_security_decides_as_mosquitto_does() {
    let site = Site::new();
    let file = site.door.path("dynamic-security.json");
    let made = Command::new("mosquitto_ctrl")
        .args(["dynsec", "init"])
        .arg(&file)
        .args(["admin", "feather"])
        .output();
    assert!(made.expect("scripts/setup-tests installs mosquitto").status.success());
    let made = serde_json::from_slice(&fs::read(&file).expect("its file")).expect("JSON");
    site.save("dynamic-security.json", &with_roles(made).to_string());
    let site = site.start(&example(DYNSEC).config);

    let libraries = fs::read_dir("/usr/lib").expect("a directory").flatten();
    let plugin = libraries.map(|it| it.path().join("mosquitto_dynamic_security.so")).find(|it| it.exists());
    let port = free_port();
    let config = format!(
        "user root\nlistener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nplugin {}\nplugin_opt_config_file {}\n",
        plugin.expect("the plugin comes with mosquitto").display(),
        file.display()
    );
    site.save("mosquitto.conf", &config);
    let mut command = Command::new("/usr/sbin/mosquitto");
    command.arg("-c").arg(site.door.path("mosquitto.conf")).stderr(Stdio::null());
    let _process = Mosquitto(command.spawn().expect("mosquitto starts"));
    let mosquitto = SocketAddr::from(([127, 0, 0, 1], port));
    wait_for("mosquitto listens", PATIENCE, || TcpStream::connect(mosquitto).ok());

    let expected = permitted(mosquitto);
    assert!(expected.iter().any(|it| it == "fin receives a/b"), "{expected:?}");
    assert_eq!(permitted(site.door.node().mqtt()), expected);
}

/// A process that ends with the test.
struct Mosquitto(Child);

impl Drop for Mosquitto {
    fn drop(&mut self) {
        _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Adds clients whose rights depend on every kind of priority.
fn with_roles(mut file: Value) -> Value {
    let acl = |kind, topic, priority: i32, allow: bool| json!({"acltype": kind, "topic": topic, "priority": priority, "allow": allow});
    let all = |topic, allow| {
        ["publishClientSend", "publishClientReceive", "subscribePattern"].map(|it| acl(it, topic, 0, allow))
    };
    file["roles"] = json!([
        {"rolename": "open", "acls": all("#", true)},
        {"rolename": "closed", "acls": all("a/#", false)},
        {"rolename": "mixed", "acls": [
            acl("publishClientSend", "a/#", 0, true), acl("publishClientSend", "a/c", 5, false),
            acl("subscribePattern", "a/#", 9, true), acl("subscribeLiteral", "a/+", 0, false),
            acl("subscribeLiteral", "#", 0, true), acl("publishClientReceive", "a/c", 0, false),
        ]},
    ]);
    file["groups"] = json!([
        {"groupname": "guests", "roles": [{"rolename": "mixed"}], "clients": [{"username": "bob"}, {"username": "ann", "priority": 9}]},
        {"groupname": "staff", "roles": [{"rolename": "closed"}], "clients": [{"username": "bob", "priority": 1}]},
    ]);
    file["anonymousGroup"] = json!("guests");
    let clients = [
        ("admin", "roles", json!([{"rolename": "closed"}, {"rolename": "open", "priority": 0}])),
        ("fin", "roles", json!([{"rolename": "mixed"}])),
        ("ann", "roles", json!([{"rolename": "open"}, {"rolename": "closed"}])),
        ("bob", "clientid", json!("bob")),
        ("bound", "clientid", json!("another")),
        ("disabled", "disabled", json!(true)),
    ];
    file["clients"] = Value::from_iter(clients.map(|(name, key, value)| {
        let mut client = file["clients"][0].clone();
        (client["username"], client["roles"]) = (json!(name), json!([]));
        client[key] = value;
        client
    }));
    file
}

/// Everything that each user, and an anonymous client, can do at a broker.
fn permitted(at: SocketAddr) -> Vec<String> {
    let topics = ["a/b", "a/c", "z"];
    let mut admin = Client::connect(at, &Options::new(Version::V5, "publisher").user("admin", "feather"));
    let mut permitted = Vec::new();
    for user in ["admin", "fin", "ann", "bob", "bound", "disabled", "nobody", "anonymous"] {
        let options = Options::new(Version::V5, user);
        let options = if user == "anonymous" { options } else { options.user(user, "feather") };
        let Ok(mut client) = Client::try_connect(at, &options) else { continue };
        permitted.extend(
            topics
                .iter()
                .filter(|it| may_publish(&mut client, it))
                .map(|it| format!("{user} publishes {it}")),
        );
        for filter in ["a/b", "a/+", "a/#", "+/b", "z"] {
            if client.try_subscribe(filter, 1) < 0x80 {
                permitted.push(format!("{user} subscribes {filter}"));
                client.unsubscribe(filter);
            }
        }
        client.subscribe("#", 1);
        topics.into_iter().chain(["end"]).for_each(|topic| admin.publish(topic, b"", 1));
        permitted
            .extend(client.messages_before("end").iter().map(|it| format!("{user} receives {}", it.topic)));
    }
    permitted
}
