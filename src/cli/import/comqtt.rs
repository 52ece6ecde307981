//! `flockmq import comqtt`: takes over the sessions and messages that comqtt keeps in Redis.

use std::path::PathBuf;

use flockmq_runtime::secret::Secret;
use flockmq_runtime::tls::KeyPairSettings;

use super::{Made, cannot, check_free, failed, shown, store_whole};
use crate::cli::console::{Failure, complain, say, visible};
use crate::config::{self, StoreSettings};
use crate::node;
use flockmq_import::comqtt::Dump;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq import comqtt redis://127.0.0.1:6379/0 --to /var/lib/flockmq
  flockmq import comqtt rediss://redis.example.org --password-file secret --to data

Stop comqtt first. Redis is only read. Everything that is skipped is counted on stderr.")]
pub(super) struct Arguments {
    /// comqtt's Redis server, as redis://HOST:PORT/DATABASE, or with rediss:// for TLS
    #[arg(value_name = "URL")]
    url: String,
    /// The value of redis.prefix in comqtt's configuration
    #[arg(long, default_value = "comqtt")]
    prefix: String,
    /// Write flockmq.toml and the data directory `data` to this directory
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// A file with the password for Redis
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// The CA certificates to trust; if omitted, the system's CAs
    #[arg(long, value_name = "FILE")]
    cafile: Option<PathBuf>,
    /// A client certificate for Redis
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let directory = std::path::absolute(&arguments.to).map_err(failed)?;
    let (config_file, data_dir) = (directory.join("flockmq.toml"), directory.join("data"));
    check_free([config_file.as_path(), data_dir.as_path()].into_iter())?;
    let (server, prefix) = (node::redis_server(&source(arguments)?).map_err(failed)?, &arguments.prefix);
    let dump = Dump::read(&server, prefix).map_err(|error| Failure::new(format!("{server}: {error}")))?;
    let dump = dump.ok_or_else(|| {
        Failure::new(format!(
            "{server} has no comqtt data with the prefix {prefix:?}: check --prefix and the database"
        ))
    })?;
    for (kind, (count, example)) in &dump.left_out {
        complain(&format!("skipped: {count} {kind}; the first is {}", visible(example)));
    }
    let (contents, mut made) = (dump.contents(), Made::default());
    drop(dump);
    let tally = contents.tally;
    let text = format!("data_dir = {}\n", toml::Value::String(data_dir.to_string_lossy().into_owned()));
    made.write(&config_file, &text).map_err(|error| cannot("write", &config_file, &error))?;
    store_whole(|partial| contents.store(partial), &data_dir, &mut made)?;
    made.keep();
    say(format_args!("imported {tally}"))?;
    say(format_args!(
        "add listeners and users, and start the node: flockmq serve --config {}",
        shown(&config_file)
    ))
}

fn source(arguments: &Arguments) -> Result<StoreSettings, Failure> {
    // An error of clap would repeat the URL with its password.
    let mut source = StoreSettings::parse(&arguments.url).map_err(Failure::new)?;
    if let Some(file) = &arguments.password_file {
        let password =
            config::read_password(file).map_err(|error| Failure::new(format!("--password-file: {error}")))?;
        source.server.password = Some(Secret::new(password));
    }
    source.tls.cafile.clone_from(&arguments.cafile);
    source.tls.key_pair =
        arguments.cert.clone().zip(arguments.key.clone()).map(|(cert, key)| KeyPairSettings { cert, key });
    if source.tls.is_set() && source.server.tls != Some(true) {
        return Err(Failure::new("--cafile and --cert need a URL with rediss://"));
    }
    Ok(source)
}
