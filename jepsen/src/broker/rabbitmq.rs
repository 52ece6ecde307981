//! RabbitMQ: its configuration, its Erlang runtime and its command-line tools.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Result, ensure};

use super::{Brokers, kind};
use crate::history::Node;
use crate::net;

/// Timeout for a node to start, which can take two minutes on a busy machine.
pub(super) const START_PATIENCE: Duration = Duration::from_secs(240);

/// The shared secret of the nodes and tools of a run.
const COOKIE: &str = "known-to-these-nodes-only";

/// Runtime flags for a machine that several nodes share: two schedulers, which do not spin when idle.
const RUNTIME: &str = "+S 2:2 +sbwt none +sbwtdcpu none +sbwtdio none";

/// The Erlang name of a node.
pub(super) fn node_name(node: Node) -> String {
    format!("rabbit@{}", net::client_address(node))
}

/// A fixed cluster with a quorum queue for each persistent subscriber.
pub(super) fn config(node: Node, nodes: &[Node]) -> String {
    let member = |it: &Node| format!("cluster_formation.classic_config.nodes.{it} = {}\n", node_name(*it));
    format!(
        "cluster_formation.peer_discovery_backend = classic_config\n{}\
         listeners.tcp = none\nloopback_users = none\nlog.console = true\nlog.file = false\n\
         mqtt.listeners.tcp.1 = {}\nmqtt.allow_anonymous = true\nmqtt.durable_queue_type = quorum\n",
        nodes.iter().map(member).collect::<String>(),
        net::mqtt(node)
    )
}

/// The version in the name of the core application's folder.
pub(super) fn version(program: &Path) -> Option<String> {
    let mut plugins = fs::read_dir(program.parent()?.parent()?.join("plugins")).ok()?.flatten();
    plugins.find_map(|it| Some(it.file_name().to_str()?.strip_prefix("rabbit-")?.to_owned()))
}

/// The folder of the Erlang programs.
fn erlang() -> PathBuf {
    kind::peers().join("rabbitmq/bin")
}

impl Brokers {
    /// Enables the MQTT plugin and starts the node's port mapper. Erlang would start one as a daemon, which
    /// would outlive the run.
    pub(super) fn prepare_rabbitmq(&mut self, node: Node) -> Result<()> {
        fs::write(self.file(node, "plugins"), "[rabbitmq_mqtt].\n")?;
        let mapper = self.inside(node, &erlang().join("epmd")).stdin(Stdio::null()).spawn()?;
        self.companions.push(mapper);
        Ok(())
    }

    /// The environment of a node, and of the tools that talk to it.
    pub(super) fn rabbitmq_environment(&self, node: Node) -> Vec<(&'static str, OsString)> {
        let mut path = erlang().into_os_string();
        path.push(":");
        path.push(env::var_os("PATH").unwrap_or_default());
        vec![
            ("PATH", path),
            ("LANG", "C.UTF-8".into()),
            ("HOME", self.data(node).into()),
            ("ERL_CRASH_DUMP", self.file(node, "dump").into()),
            ("RABBITMQ_NODENAME", node_name(node).into()),
            ("RABBITMQ_USE_LONGNAME", "true".into()),
            ("RABBITMQ_ERLANG_COOKIE", COOKIE.into()),
            ("RABBITMQ_CONFIG_FILE", self.config_file(node).into()),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", self.file(node, "plugins").into()),
            ("RABBITMQ_MNESIA_BASE", self.data(node).into()),
            ("RABBITMQ_LOG_BASE", self.data(node).into()),
            ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", RUNTIME.into()),
            ("RABBITMQ_CTL_ERL_ARGS", RUNTIME.into()),
            // Makes the start script exec the runtime, so that signals reach the node itself.
            ("RUNNING_UNDER_SYSTEMD", "true".into()),
        ]
    }

    /// Runs one of RabbitMQ's tools against a running node.
    pub(super) fn ask_rabbitmq(&self, node: Node, tool: &str, arguments: &[&str]) -> Result<()> {
        let mut command = self.inside(node, &self.program.with_file_name(tool));
        let output = command.envs(self.rabbitmq_environment(node)).args(arguments).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{tool} {arguments:?}: {}, {}", output.status, error.trim());
        Ok(())
    }
}
