//! docs/first-day.md works as printed, with a real HAProxy, Prometheus and mosquitto.

use crate::fixtures::machines::{BACKEND, GATEWAY, Machines, NODES};
use crate::fixtures::terminal::repository_file;

#[test]
fn the_first_day_ends_with_three_guarded_nodes_a_bridge_and_alerts() {
    let Some(mut machines) = Machines::new() else { return };
    machines.run(BACKEND, "mosquitto_passwd -b -c passwd site1 secret");
    machines.terminals[BACKEND].save("hub.conf", "user root\nlistener 1883\npassword_file passwd\n");
    machines.serve(BACKEND, "mosquitto -c hub.conf", 1883);

    // The last step stops a node, of which the others rightly warn.
    let page = repository_file("docs/first-day.md");
    let (setup, failover) = page.split_once("\n## 7. ").expect("the page has the step");
    let (start, rest) = setup.split_once("\n## 3. ").expect("the page has the step");
    machines.follow_text(start);
    for node in NODES {
        let log = machines.terminals[node].read("flockmq.log");
        assert!(log.contains("node started") && !log.contains("WARN"), "{log}");
    }
    machines.follow_text(rest);
    for node in NODES {
        let checked = machines.run(node, "flockmq check-config /etc/flockmq/flockmq.toml");
        assert_eq!(
            checked.matches("note:").count(),
            checked.matches(" is currently in use").count(),
            "{checked}"
        );
    }
    machines.follow_text(failover);

    let publish = "mosquitto_pub $TLS -V 5 -q 1 -r -t plant/meter/power -m 231";
    let at_hub = "mosquitto_sub -h 10.0.0.5 -u site1 -P secret -t '#' -v -C 1 -W 3";
    machines.wait_output(
        GATEWAY,
        &format!("{publish} -u meter -P secret && {at_hub}"),
        "site1/plant/meter/power 231",
    );
    machines.wait_output(GATEWAY, &format!("! {publish} 2>&1"), "Not authorized");
    machines.wait_output(GATEWAY, &format!("{publish} -u app -P secret 2>&1"), "failed: Not authorized");
    let without_login = "FLOCKMQ_HTTP_CAFILE=/etc/flockmq/http.crt flockmq cluster status";
    machines.wait_output(1, &format!("! {without_login} 2>&1"), "needs a login");
    let without_ca = "env -u FLOCKMQ_HTTP_CAFILE flockmq cluster status --node https://10.0.0.2:8080";
    machines.wait_output(1, &format!("! {without_ca} 2>&1"), "is self-signed");
    machines.wait_output(
        1,
        "FLOCKMQ_HTTP_PASSWORD=secret flockmq users --user ann --cafile /etc/flockmq/http.crt",
        "meter",
    );
    // A wrong token would raise the page's alert too.
    machines.wait_output(GATEWAY, "promtool query instant http://10.0.0.4:9090 'sum(up)'", "=> 3 ");
}
