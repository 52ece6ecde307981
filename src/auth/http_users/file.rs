//! The file of HTTP users on disk: read by a node, changed by `flockmq passwd --role`.

use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use super::{Credential, LineError, Role, User, Users, parse_line};
use crate::password_file::{NewFile, PasswordFileError, check_kind, io_error, read};
use crate::user_name::UserName;

/// The first line of a new file.
const HEAD: &str = "# Users of FlockMQ's HTTP API: NAME ROLE HASH";

/// Why a file of HTTP users cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file as a whole cannot be read or written.
    #[error(transparent)]
    File(#[from] PasswordFileError),
    /// A line is wrong.
    #[error("{path}:{line}: {error}", path = .path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The error in that line.
        #[source]
        error: LineError,
    },
}

/// A file of HTTP users that is being changed. Comments and the order of lines stay. Other changes are locked
/// out until it is saved or dropped.
#[derive(Debug)]
pub struct UsersFile {
    path: PathBuf,
    lines: Vec<String>,
    /// Metadata of the file being replaced; `None` for a new file.
    replaced: Option<Metadata>,
    new: NewFile,
}

impl UsersFile {
    /// Reads the users of a file.
    ///
    /// # Errors
    /// The file is unreadable, may be written by others, or has a wrong line.
    pub fn load(path: &Path, random: [u8; 32]) -> Result<Users, FileError> {
        parse(path, &read_text(path)?.0, random)
    }

    /// Whether the path is a file of HTTP users, and not a password file for MQTT.
    #[must_use]
    pub fn is_at(path: &Path) -> bool {
        let is_ours = |line: &str| line == HEAD || matches!(parse_line(line), Ok(Some(_)));
        read_text(path).is_ok_and(|(text, _)| text.lines().any(is_ours))
    }

    /// Opens the file for editing, or starts a new one.
    ///
    /// # Errors
    /// The file exists but a node would reject it, or another edit is in progress.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        // Preserve a symbolic link by replacing its target.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let new = NewFile::create(&path)?;
        let (text, replaced) = match read_text(&path) {
            Ok((text, metadata)) => (text, Some(metadata)),
            Err(PasswordFileError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
                (HEAD.to_owned(), None)
            }
            Err(error) => return Err(error.into()),
        };
        parse(&path, &text, [0; 32])?;
        Ok(Self { path, lines: text.lines().map(str::to_owned).collect(), replaced, new })
    }

    /// The role of a user; `None` if there is no such user.
    #[must_use]
    pub fn role_of(&self, name: &UserName) -> Option<Role> {
        self.find(name).map(|(_, role)| role)
    }

    /// Gives the user this role and credential. True when the user is new.
    pub fn set(&mut self, user: &User, credential: &Credential) -> bool {
        let line = format!("{} {} {}", user.name, user.role, credential.text());
        let found = self.find(&user.name);
        match found {
            Some((at, _)) => self.lines[at] = line,
            None => self.lines.push(line),
        }
        found.is_none()
    }

    /// Removes the user. False when there was none.
    pub fn remove(&mut self, name: &UserName) -> bool {
        self.find(name).map(|(at, _)| self.lines.remove(at)).is_some()
    }

    /// Replaces the file atomically. A new file is accessible only to its owner; an existing one keeps its
    /// owner, group and mode.
    ///
    /// # Errors
    /// The file cannot be written; the old one stays in place.
    pub fn save(self) -> Result<(), FileError> {
        let text = self.lines.join("\n") + "\n";
        parse(&self.path, &text, [0; 32])?;
        let written = self.new.write(&text, self.replaced.as_ref(), &self.path);
        Ok(written.map_err(|error| io_error("write", &self.path, error))?)
    }

    /// The index of the user's line, and the role.
    fn find(&self, name: &UserName) -> Option<(usize, Role)> {
        self.lines.iter().enumerate().find_map(|(at, line)| {
            let (user, _) = parse_line(line).ok()??;
            (user.name == *name).then_some((at, user.role))
        })
    }
}

fn read_text(path: &Path) -> Result<(String, Metadata), PasswordFileError> {
    check_kind(path)?;
    read(path, File::open(path).map_err(|error| io_error("open", path, error))?)
}

fn parse(path: &Path, text: &str, random: [u8; 32]) -> Result<Users, FileError> {
    Users::parse(text, random).map_err(|(line, error)| FileError::Line { path: path.to_owned(), line, error })
}
