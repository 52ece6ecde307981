//! The password file on disk: read at the node's start, changed by `flockmq passwd`.

use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flockmq_runtime::{files, memory, secret};

use super::credentials::{Credentials, Line, LineError, unknown_users_line, user_line};
use super::user_name::UserName;
use super::verifier::Verifier;

/// Largest password file in bytes. A million users fit; anything larger is the wrong file.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// The memory that a parsed line takes beside its text, as measured.
const USER_BYTES: u64 = 400;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Write permission of the group and of all others.
const OTHERS_WRITE: u32 = 0o022;
/// Read and write permission for the owner only.
const OWNER_ONLY: u32 = 0o600;

/// Why a password file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PasswordFileError {
    /// A file system operation failed.
    #[error("cannot {verb} the password file {path}: {error}", path = .path.display())]
    Io {
        /// The attempted operation.
        verb: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        error: io::Error,
    },
    /// The path is a directory or a device.
    #[error("the password file {path} is not a regular file", path = .0.display())]
    NotAFile(PathBuf),
    /// The file is writable by others, who could add a user.
    #[error(
        "the password file {path} is writable by other users (mode {mode:o}): chmod go-w {path}",
        path = .path.display()
    )]
    Writable {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file exceeds the size limit.
    #[error("the password file {path} has {bytes} bytes, the limit is {FILE_BYTES_MAX}", path = .path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// Its size.
        bytes: u64,
    },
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
    /// Another edit is in progress, or an earlier one was interrupted.
    #[error("{path} exists: another change is in progress; if not, remove it", path = .0.display())]
    Locked(PathBuf),
}

/// Reads the credentials.
pub(super) fn load(path: &Path) -> Result<Credentials, PasswordFileError> {
    parse(path, &read_password_file(path)?)
}

/// Reads the text of a file with hashes, with plain line ends and without a byte order mark.
///
/// # Errors
/// The file is unreadable, too large for the limit or the memory, or writable by others than its owner.
pub fn read_password_file(path: &Path) -> Result<String, PasswordFileError> {
    check_kind(path)?;
    let file = File::open(path).map_err(|error| io_error("open", path, error))?;
    read(path, file).map(|(text, _)| text)
}

fn parse(path: &Path, text: &str) -> Result<Credentials, PasswordFileError> {
    memory::check_room_for_lines(text, USER_BYTES).map_err(|error| io_error("read", path, error))?;
    Credentials::parse(text).map_err(|(line, error)| PasswordFileError::Line {
        path: path.to_owned(),
        line,
        error,
    })
}

/// Rejects anything but a regular file before opening it, since opening a pipe would block until it has a
/// writer.
pub(super) fn check_kind(path: &Path) -> Result<(), PasswordFileError> {
    match fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => Err(PasswordFileError::NotAFile(path.to_owned())),
        // Opening it shows any other fault.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Reads the file after checking its type, permissions and size.
pub(super) fn read(path: &Path, file: File) -> Result<(String, Metadata), PasswordFileError> {
    let metadata = file.metadata().map_err(|error| io_error("read", path, error))?;
    if !metadata.is_file() {
        return Err(PasswordFileError::NotAFile(path.to_owned()));
    }
    check_mode(path, &metadata)?;
    let unreadable = |error| io_error("read", path, error);
    let Some(bytes) = files::read_opened(&file, FILE_BYTES_MAX).map_err(unreadable)? else {
        return Err(PasswordFileError::TooLarge { path: path.to_owned(), bytes: metadata.len() });
    };
    let mut text = secret::decode(bytes).map_err(unreadable)?;
    memory::check_room(text.len() as u64).map_err(unreadable)?;
    // Some editors write a byte order mark.
    if text.starts_with(BYTE_ORDER_MARK) {
        text.drain(..BYTE_ORDER_MARK.len_utf8());
    }
    Ok((tidy(&text), metadata))
}

/// Normalizes line endings and strips trailing whitespace.
fn tidy(text: &str) -> String {
    let is_old = !text.contains('\n');
    let lines = text.split(|c| c == '\n' || is_old && c == '\r');
    let mut tidy = String::with_capacity(text.len() + 1);
    tidy.extend(lines.flat_map(|line| [line.trim_end(), "\n"]));
    tidy.pop();
    tidy
}

fn check_mode(path: &Path, metadata: &Metadata) -> Result<(), PasswordFileError> {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & OTHERS_WRITE != 0 {
        return Err(PasswordFileError::Writable { path: path.to_owned(), mode });
    }
    Ok(())
}

/// A password file that is being changed. Comments and the order of lines stay. Nothing is changed until
/// [`PasswordFile::save`]; until then, or until it is dropped, nobody else can open it for a change.
#[derive(Debug)]
pub struct PasswordFile {
    path: PathBuf,
    lines: Vec<String>,
    /// Metadata of the file being replaced; `None` for a new file.
    replaced: Option<Metadata>,
    new: NewFile,
}

impl PasswordFile {
    /// Opens the file for editing, or starts a new one. `random` becomes a new file's key for unknown users.
    ///
    /// # Errors
    /// The file exists but a node would reject it, or another edit is in progress.
    pub fn open(path: &Path, random: [u8; 32]) -> Result<Self, PasswordFileError> {
        // Preserve a symbolic link by replacing its target.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let new = NewFile::create(&path)?;
        check_kind(&path)?;
        let (text, replaced) = match File::open(&path) {
            Ok(file) => read(&path, file).map(|(text, metadata)| (text, Some(metadata)))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => (unknown_users_line(&random), None),
            Err(error) => return Err(io_error("open", &path, error)),
        };
        parse(&path, &text)?;
        Ok(Self { path, lines: text.lines().map(str::to_owned).collect(), replaced, new })
    }

    /// Gives the user this verifier. True when the user is new.
    pub fn set(&mut self, name: &UserName, verifier: &Verifier) -> bool {
        let line = user_line(name, verifier);
        match self.lines.iter_mut().find(|line| is_line_of(line, name)) {
            Some(old) => {
                *old = line;
                false
            }
            None => {
                self.lines.push(line);
                true
            }
        }
    }

    /// Removes the user. False when there was none.
    pub fn remove(&mut self, name: &UserName) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| !is_line_of(line, name));
        self.lines.len() != before
    }

    /// Replaces the file atomically. A new file is accessible only to its owner; an existing one keeps its
    /// owner, group and mode.
    ///
    /// # Errors
    /// The file cannot be written; the old one stays in place.
    pub fn save(self) -> Result<(), PasswordFileError> {
        let mut text = self.lines.join("\n");
        text.push('\n');
        parse(&self.path, &text)?;
        let written = self.new.write(&text, self.replaced.as_ref(), &self.path);
        written.map_err(|error| io_error("write", &self.path, error))
    }
}

fn is_line_of(line: &str, name: &UserName) -> bool {
    matches!(Line::parse(line), Ok(Line::User(of, _)) if of == name.as_str())
}

/// The temporary file that will replace the old one. Its existence locks out other edits. Removed on drop
/// unless renamed.
#[derive(Debug)]
pub(super) struct NewFile {
    file: File,
    path: PathBuf,
    /// The file was renamed, so any file now at `path` belongs to another edit.
    is_renamed: bool,
}

impl NewFile {
    pub(super) fn create(replaces: &Path) -> Result<Self, PasswordFileError> {
        let mut name = replaces.file_name().unwrap_or_default().to_owned();
        name.push(".new");
        let path = replaces.with_file_name(name);
        let mut options = File::options();
        options.write(true).create_new(true);
        options.mode(OWNER_ONLY);
        match options.open(&path) {
            Ok(file) => Ok(Self { file, path, is_renamed: false }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(PasswordFileError::Locked(path))
            }
            Err(error) => Err(io_error("write", &path, error)),
        }
    }

    pub(super) fn write(mut self, text: &str, replaced: Option<&Metadata>, over: &Path) -> io::Result<()> {
        self.file.write_all(text.as_bytes())?;
        if let Some(replaced) = replaced {
            self.resemble(replaced)?;
        }
        self.file.sync_all()?;
        fs::rename(&self.path, over)?;
        self.is_renamed = true;
        let directory = over.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(directory)?.sync_all()
    }

    /// Copies the old file's owner, group and mode, so that access rights are unchanged.
    fn resemble(&self, old: &Metadata) -> io::Result<()> {
        use std::os::unix::fs::{MetadataExt as _, fchown};
        let own = self.file.metadata()?;
        if (own.uid(), own.gid()) != (old.uid(), old.gid()) {
            fchown(&self.file, Some(old.uid()), Some(old.gid()))?;
        }
        self.file.set_permissions(old.permissions())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If this fails, the next edit's error names the leftover file.
            _ = fs::remove_file(&self.path);
        }
    }
}

pub(super) fn io_error(verb: &'static str, path: &Path, error: io::Error) -> PasswordFileError {
    PasswordFileError::Io { verb, path: path.to_owned(), error }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::password::Password;

    fn verifier(password: &str) -> Verifier {
        let password = Password::parse(password.as_bytes()).unwrap();
        Verifier::new(&password, &[1; 16], 4_096.try_into().unwrap())
    }

    fn name(text: &str) -> UserName {
        UserName::parse(text).unwrap()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    fn set(path: &Path, user: &str, password: &str) -> bool {
        let mut file = PasswordFile::open(path, [3; 32]).unwrap();
        let is_new = file.set(&name(user), &verifier(password));
        file.save().unwrap();
        is_new
    }

    fn has(path: &Path, user: &str, password: &str) -> bool {
        let claim = load(path).unwrap().claim(name(user));
        claim.is_known && claim.verifier.matches_password(&Password::parse(password.as_bytes()).unwrap())
    }

    #[test]
    fn password_file_accepts_any_line_ending() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        set(&path, "fin", "feather");
        let text = fs::read_to_string(&path).unwrap();
        for saved in [
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
            text.replace('\n', " \t\n   \n"),
            text.trim_end().to_owned(),
            format!("{BYTE_ORDER_MARK}{text}"),
        ] {
            fs::write(&path, &saved).unwrap();
            assert!(has(&path, "fin", "feather"), "{saved:?}");
        }
    }

    #[test]
    fn password_file_users_are_added_changed_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        assert!(set(&path, "fin", "feather"));
        assert_eq!(mode(&path), 0o600);
        assert!(set(&path, "ann", "down"));
        assert!(!set(&path, "fin", "quill"));
        assert!(has(&path, "fin", "quill") && has(&path, "ann", "down") && !has(&path, "fin", "feather"));
        let mut file = PasswordFile::open(&path, [4; 32]).unwrap();
        assert!(file.remove(&name("fin")));
        assert!(!file.remove(&name("fin")));
        file.save().unwrap();
        assert!(!has(&path, "fin", "quill") && has(&path, "ann", "down"));
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with(&unknown_users_line(&[3; 32])), "the first key stays: {text}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1, "nothing is left behind");
    }

    #[test]
    fn password_file_edit_preserves_comments_mode_and_symlink() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        let line = |user| user_line(&name(user), &verifier("x"));
        fs::write(&path, format!("# the flock\n{}\n\n{}\n# end", line("fin"), line("ann"))).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        set(&link, "fin", "x");
        set(&link, "bob", "x");
        let expected = format!("# the flock\n{}\n\n{}\n# end\n{}\n", line("fin"), line("ann"), line("bob"));
        assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        assert_eq!(mode(&path), 0o640);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    }

    #[test]
    fn a_file_that_begins_with_a_byte_order_mark_is_read_and_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        set(&path, "fin", "feather");
        let text = fs::read_to_string(&path).unwrap();
        let text = text.lines().rev().collect::<Vec<_>>().join("\n");
        fs::write(&path, format!("\u{feff}{text}\n")).unwrap();
        assert_eq!(load(&path).unwrap().len(), 1);
        set(&path, "fin", "down");
        assert_eq!(load(&path).unwrap().len(), 1);
    }

    #[test]
    fn a_file_that_others_may_write_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        set(&path, "fin", "feather");
        let check = |mode: u32, is_taken: bool| {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let loaded = load(&path);
            assert_eq!(loaded.is_ok(), is_taken, "{mode:o}: {loaded:?}");
            if let Err(error) = loaded {
                let expected = format!(
                    "the password file {path} is writable by other users (mode {mode:o}): chmod go-w {path}",
                    path = path.display()
                );
                assert_eq!(error.to_string(), expected);
                assert!(matches!(
                    PasswordFile::open(&path, [0; 32]),
                    Err(PasswordFileError::Writable { .. })
                ));
            }
        };
        check(0o600, true);
        check(0o444, true);
        check(0o620, false);
        check(0o602, false);
        check(0o666, false);
    }

    #[test]
    fn errors_name_the_file_and_the_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        let shown = path.display();
        let missing = load(&path).unwrap_err().to_string();
        assert!(missing.starts_with(&format!("cannot open the password file {shown}: ")), "{missing}");
        fs::write(&path, "# x\nfin:secret\n").unwrap();
        let expected = format!("{shown}:2: expected name:SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey");
        assert_eq!(load(&path).unwrap_err().to_string(), expected);
        assert_eq!(PasswordFile::open(&path, [0; 32]).unwrap_err().to_string(), expected);
        assert!(matches!(load(directory.path()), Err(PasswordFileError::NotAFile(_))));
        fs::write(&path, [b'f', 0xFF]).unwrap();
        assert!(matches!(load(&path), Err(PasswordFileError::Io { verb: "read", .. })));
    }

    #[test]
    fn concurrent_password_file_edit_is_locked_out() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passwords");
        let mut first = PasswordFile::open(&path, [3; 32]).unwrap();
        first.set(&name("fin"), &verifier("x"));
        assert!(matches!(PasswordFile::open(&path, [3; 32]), Err(PasswordFileError::Locked(_))));
        first.save().unwrap();
        drop(PasswordFile::open(&path, [3; 32]).unwrap());
        assert!(has(&path, "fin", "x"), "a change that is dropped changes nothing");
    }
}
