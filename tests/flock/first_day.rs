//! docs/first-day.md works as printed, with a real HAProxy, Prometheus and mosquitto.

use crate::machines::{BACKEND, GATEWAY, Machines, address};
use crate::support::http;
use crate::terminal::repository_file;

#[test]
fn the_first_day_ends_with_three_guarded_nodes_a_bridge_and_alerts() {
    let Some(mut machines) = Machines::new() else { return };
    machines.run(GATEWAY, "mkdir -p config/prometheus");
    for file in ["config/haproxy.cfg", "config/prometheus/alerts.yml"] {
        machines.terminals[GATEWAY].save(file, &repository_file(file));
    }
    machines.run(BACKEND, "mosquitto_passwd -b -c passwd site1 secret");
    machines.terminals[BACKEND].save("hub.conf", "user root\nlistener 1883\npassword_file passwd\n");
    machines.serve(BACKEND, "mosquitto -c hub.conf", 1883);

    machines.follow("docs/first-day.md");

    let publish = "mosquitto_pub $TLS -V 5 -q 1 -r -t plant/meter/power -m 231";
    let at_hub = "mosquitto_sub -h 10.0.0.5 -u site1 -P secret -t '#' -v -C 1 -W 3";
    machines.wait_output(
        GATEWAY,
        &format!("{publish} -u meter -P secret && {at_hub}"),
        "site1/plant/meter/power 231",
    );
    machines.wait_output(GATEWAY, &format!("! {publish} 2>&1"), "Not authorized");
    machines.wait_output(GATEWAY, &format!("{publish} -u app -P secret 2>&1"), "failed: Not authorized");
    assert_eq!(http::get(address(1, 8080), "/metrics").expect("an answer").status, 401);
    machines.wait_output(1, "FLOCKMQ_HTTP_PASSWORD=secret flockmq users --user ann", "meter");
    // A wrong token would raise the page's alert too.
    machines.wait_output(GATEWAY, "promtool query instant http://10.0.0.4:9090 'sum(up)'", "=> 3 ");
}
