//! `flockmq passwd`: MQTT users, or the users of the HTTP API, in a file that nodes read.

use std::io::{IsTerminal as _, stdout};
use std::path::{Path, PathBuf};

use flockmq_auth::http_users::{Credential, Role, User, UsersFile, parse_name};
use flockmq_auth::{ITERATIONS, Password, PasswordFile, UserName, Verifier};

use super::console::{Failure, complain, say, visible};
use super::prompt;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq passwd /etc/flockmq/passwords fin
  pwgen 20 1 | tee fin.txt | flockmq passwd passwords fin
  flockmq passwd passwords fin --delete
  flockmq passwd api-users ann --role operator       a user of the HTTP API
  flockmq passwd api-users prometheus --role viewer --token > token

A new file is readable by its owner only; an existing file keeps its owner and mode. The stored hash can \
verify a password, by CONNECT or by SCRAM-SHA-256, but does not reveal it. Names and passwords are the UTF-8 \
bytes as typed; control characters are refused. Nodes read the files of auth.password_file and http.users_file \
when they start, and at each `flockmq reload`.")]
pub(super) struct Arguments {
    /// The password file; it and its directory are created if they are missing
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The user whose password is set
    #[arg(value_name = "USER")]
    user: String,
    /// Remove the user instead
    #[arg(short, long)]
    delete: bool,
    /// Create an HTTP user for http.users_file: a viewer reads, and an operator also makes changes
    #[arg(long, value_name = "viewer|operator")]
    role: Option<Role>,
    /// Give the HTTP user a random token instead of a password, and print it once
    #[arg(long, conflicts_with = "delete")]
    token: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let failed = |error: &dyn std::error::Error| Failure::new(error.to_string());
    if arguments.role.is_some() || arguments.token || UsersFile::is_at(&arguments.file) {
        return change_http_user(arguments);
    }
    let user = UserName::parse(&arguments.user).map_err(|error| failed(&error))?;
    let open = || PasswordFile::open(&arguments.file, rand::random()).map_err(|error| failed(&error));
    let done = if arguments.delete {
        let mut file = open()?;
        if !file.remove(&user) {
            return Err(no_such_user(&user, &arguments.file));
        }
        file.save().map_err(|error| failed(&error))?;
        "removed"
    } else {
        let password = read_password()?;
        let verifier = Verifier::new(&password, &rand::random(), ITERATIONS);
        make_directory(&arguments.file)?;
        let mut file = open()?;
        let is_new = file.set(&user, &verifier);
        file.save().map_err(|error| failed(&error))?;
        if is_new { "added" } else { "changed" }
    };
    report(&user, done)
}

fn change_http_user(arguments: &Arguments) -> Result<(), Failure> {
    let failed = |error: &dyn std::error::Error| Failure::new(error.to_string());
    let name = parse_name(&arguments.user).map_err(|error| failed(&error))?;
    let open = || UsersFile::open(&arguments.file).map_err(|error| failed(&error));
    if arguments.delete {
        let mut file = open()?;
        if !file.remove(&name) {
            return Err(no_such_user(&name, &arguments.file));
        }
        file.save().map_err(|error| failed(&error))?;
        return report(&name, "removed");
    }
    make_directory(&arguments.file)?;
    // The file is not kept open, and so locked, while somebody types.
    let role = arguments.role.or(open()?.role_of(&name));
    let role = role.ok_or_else(|| Failure::new("a new HTTP user needs --role viewer or --role operator"))?;
    let (token, credential) = if arguments.token {
        let (token, credential) = Credential::new_token(rand::random());
        (Some(token), credential)
    } else {
        (None, Credential::Password(Verifier::new(&read_password()?, &rand::random(), ITERATIONS)))
    };
    let (mut file, user) = (open()?, User { name, role });
    let done = if file.set(&user, &credential) { "added" } else { "changed" };
    file.save().map_err(|error| failed(&error))?;
    let Some(token) = token else { return report(&user.name, done) };
    // The token stands alone on stdout, so that it can be sent to a file.
    complain(&format!("{}: {done}; the token is shown only once", user.name));
    say(token)
}

fn no_such_user(user: &UserName, file: &Path) -> Failure {
    Failure::new(format!("there is no user {:?} in {}", visible(user.as_str()), file.display()))
}

fn report(user: &UserName, done: &str) -> Result<(), Failure> {
    say(format_args!("{user}: {done}"))?;
    if stdout().is_terminal() {
        say("run `flockmq reload` to apply the change to a running node")?;
    }
    Ok(())
}

/// Creates the file's directory, since the first user is often added before anything else is set up.
fn make_directory(file: &Path) -> Result<(), Failure> {
    let directory = file.parent().filter(|path| !path.as_os_str().is_empty());
    let Some(directory) = directory.filter(|path| !path.exists()) else { return Ok(()) };
    let failed =
        |error| Failure::new(format!("cannot create the directory {}: {error}", directory.display()));
    std::fs::create_dir_all(directory).map_err(failed)
}

/// Asks for a new password on a terminal, and otherwise reads one line of stdin.
pub(super) fn read_password() -> Result<Password, Failure> {
    let line = if prompt::can_ask() {
        let line = prompt::ask("Password")?;
        // Otherwise a typo would show only when a client is refused.
        if prompt::ask("Repeat the password")? != line {
            return Err(Failure::new("the passwords do not match; nothing was changed"));
        }
        line
    } else {
        prompt::read_line(std::io::stdin().lock())?
    };
    Password::parse(&line).map_err(|error| Failure::new(error.to_string()))
}
