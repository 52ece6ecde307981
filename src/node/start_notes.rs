//! The notes of a start, for an operator who has only the log.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Once;

use flockmq_http::{BindError, Settings};
use flockmq_runtime::os::{self, Limitation};
use flockmq_runtime::{info, warn};

use crate::config::{Config, ConfigError};

/// The lines of a start and of a stop have one target, by which users select them.
pub(super) const LOG_TARGET: &str = "flockmq::node";

/// Logs what the system lacks, where the node can be reached, and whether it keeps its data.
pub(super) fn log(config: &Config, mqtt_addresses: &[SocketAddr], http_address: SocketAddr) {
    log_limitations();
    if mqtt_addresses.iter().all(|address| address.ip().is_loopback()) {
        info!(
            target: LOG_TARGET,
            remedy = "bind = '0.0.0.0:1883' in [[listener]], or --listen 0.0.0.0:1883",
            "only this machine can connect: every listener is on loopback"
        );
    }
    if !config.is_durable() {
        warn!(
            target: LOG_TARGET,
            remedy = "data_dir = 'data' at the top of the file, or --data-dir data",
            "there is no data_dir: this node keeps sessions and retained messages only until it stops"
        );
    }
    let url = dashboard_url(&config.http, http_address);
    if http_address.ip().is_loopback() {
        let from_elsewhere = format!("ssh -L {}:{http_address} HOST", http_address.port());
        info!(target: LOG_TARGET, url, from_elsewhere, "the dashboard is reachable from this machine only");
    } else {
        info!(target: LOG_TARGET, url, "the dashboard is reachable from the network");
    }
}

/// Logs once for each process, because a node that restarts to rejoin its cluster is still on the same system.
fn log_limitations() {
    static LOGGED: Once = Once::new();
    LOGGED.call_once(|| {
        for Limitation { missing, consequence } in os::limitations() {
            warn!(target: LOG_TARGET, consequence, "this system does not provide {missing}");
        }
    });
}

/// The address for a browser. A port on all interfaces gets a host name that the server accepts.
fn dashboard_url(settings: &Settings, address: SocketAddr) -> String {
    let scheme = if settings.tls.is_some() { "https" } else { "http" };
    if !address.ip().is_unspecified() {
        return format!("{scheme}://{address}/");
    }
    let host = settings.host_names.first().map_or("localhost", String::as_str);
    format!("{scheme}://{host}:{}/", address.port())
}

/// The error of an HTTP port that cannot be opened. A taken default gets a remedy, since its user never chose it.
pub(super) fn http_bind_error(config: &Config, error: &BindError) -> ConfigError {
    let is_default = error.bind.port() == Settings::default().bind.port();
    if !is_default || error.error.kind() != ErrorKind::AddrInUse {
        return config.places.error("http.bind", error);
    }
    let other = SocketAddr::new(error.bind.ip(), 8090);
    let problem = format!(
        "{error}; another application, such as zigbee2mqtt or a node, uses the dashboard's port: set bind = \
         \"{other}\" in [http], and pass that file to commands with --config"
    );
    config.places.error("http.bind", problem)
}
