//! `flockmq cert demo`: a certificate authority and certificates for trying TLS.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flockmq_runtime::net::clock;
use flockmq_runtime::tls::demo::{Authority, Issued};
use rustls::pki_types::DnsName;

use super::console::{Failure, say};

/// The names under which clients on the node's own machine reach it.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a CA, a server certificate and client certificates for testing TLS
    Demo(Demo),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq cert demo                                  for localhost, into ./certs
  flockmq cert demo --host mqtt.example.org --host 192.168.1.10 --client lamp --client phone

Writes ca.crt, server.crt, a certificate for each client, and their keys. The certificates are valid for two \
years. Existing files are never overwritten.")]
struct Demo {
    /// The directory for the files; created if it is missing
    #[arg(value_name = "DIRECTORY", default_value = "certs")]
    directory: PathBuf,
    /// A name or address by which clients reach the node, besides localhost; may be repeated
    #[arg(long = "host", value_name = "NAME", value_parser = host)]
    hosts: Vec<String>,
    /// The user name of a client that gets a certificate; may be repeated
    #[arg(long = "client", value_name = "NAME", default_value = "client", value_parser = client)]
    clients: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let Command::Demo(Demo { directory, hosts, clients }) = &arguments.command;
    let failed = |error| Failure::new(format!("cannot create a certificate: {error}"));
    let authority = Authority::new("FlockMQ demo CA", clock::unix_ms()).map_err(failed)?;
    let hosts: Vec<String> = hosts.iter().cloned().chain(LOOPBACK.map(str::to_owned)).collect();
    let mut issued = vec![("server", authority.server(&hosts).map_err(failed)?)];
    for name in clients {
        if issued.iter().all(|(known, _)| known != name) {
            issued.push((name, authority.client(name).map_err(failed)?));
        }
    }
    let all = [("ca", authority.own())].into_iter().chain(issued.iter().map(|(name, it)| (*name, it)));
    let files: Vec<(PathBuf, &str, u32)> = all
        .flat_map(|(name, Issued { cert, key, .. })| {
            [("crt", cert, 0o644), ("key", key, 0o600)]
                .map(|(ending, text, mode)| (directory.join(format!("{name}.{ending}")), text.as_str(), mode))
        })
        .collect();
    if let Some((path, ..)) = files.iter().find(|(path, ..)| path.exists()) {
        return Err(Failure::new(format!("{} already exists: choose another directory", path.display())));
    }
    let unwritable = |path: &Path, error| Failure::new(format!("cannot write {}: {error}", path.display()));
    fs::create_dir_all(directory).map_err(|error| unwritable(directory, error))?;
    for (path, text, mode) in &files {
        write(path, text, *mode).map_err(|error| unwritable(path, error))?;
    }
    let shown = |name: &str| toml::Value::from(directory.join(name).display().to_string());
    say(format_args!("# The certificate is valid for {}.", hosts.join(", ")))?;
    say("# Give ca.crt to the clients, and add this to the node's configuration:")?;
    say("[[listener]]\ntype = \"tls\"\nbind = \"0.0.0.0:8883\"\n[listener.tls]")?;
    say(format_args!("cert = {}\nkey = {}", shown("server.crt"), shown("server.key")))
}

fn write(path: &Path, text: &str, mode: u32) -> std::io::Result<()> {
    let mut options = OpenOptions::new();
    options.mode(mode);
    options.write(true).create_new(true).open(path)?.write_all(text.as_bytes())
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_name = DnsName::try_from(text.strip_prefix("*.").unwrap_or(text)).is_ok();
    let is_valid = is_name || text.parse::<IpAddr>().is_ok();
    is_valid.then(|| text.to_owned()).ok_or("expected a host name or an IP address, without a port")
}

/// The name is also that of the client's files. X.509 limits a Common Name to 64 characters.
fn client(text: &str) -> Result<String, &'static str> {
    let is_plain = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    if text.is_empty() || 64 < text.len() || text.starts_with('.') || !text.chars().all(is_plain) {
        return Err("expected up to 64 letters, digits and -_.@");
    }
    if matches!(text, "ca" | "server") {
        return Err("the files of the CA and the server already use this name");
    }
    Ok(text.to_owned())
}
