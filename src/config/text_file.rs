//! Reads files named in the configuration, with a size limit and a timeout.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use flockmq_runtime::files::read_at_most;
use flockmq_runtime::secret::{self, BYTE_ORDER_MARK};

use super::error::ConfigError;
use super::section::Placed;

/// Size limit of a secret's file; anything larger is the wrong file.
const SECRET_BYTES_MAX: u64 = 64 << 10;
/// Timeout for reading a pipe, whose writer is expected to write at once.
const PIPE_PATIENCE: Duration = Duration::from_secs(5);

/// Reads a text of at most `bytes_max`; from a pipe, too.
pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<String> {
    secret::decode(read_bytes(path, bytes_max)?)
}

/// Decodes UTF-8, with or without a byte order mark, or UTF-16 with one.
///
/// # Errors
/// The number of the first line with invalid bytes outside a comment.
pub(super) fn decode(bytes: &[u8]) -> Result<String, usize> {
    if let Some(text) = flockmq_runtime::files::decode_utf16(bytes) {
        return text.map_err(|_| 1);
    }
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        // Classic Mac OS editors end lines with a bare CR.
        let has_old_ends = text.contains('\r') && !text.contains('\n');
        return Ok(if has_old_ends { text.replace('\r', "\n") } else { text.to_owned() });
    }
    let mut text = String::with_capacity(bytes.len());
    for (n, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let good = std::str::from_utf8(line).map_or_else(|error| error.valid_up_to(), str::len);
        // Tolerate legacy encodings inside comments.
        let before = &line[..good];
        let in_comment = before.iter().position(|byte| *byte == b'#').is_some_and(|at| {
            before[..at].iter().filter(|byte| matches!(byte, b'"' | b'\'')).count().is_multiple_of(2)
        });
        if good < line.len() && !in_comment {
            return Err(n + 1);
        }
        text.push_str(&String::from_utf8_lossy(line));
    }
    Ok(text)
}

/// Reads at most `bytes_max`; from a pipe, too, as in `--config <(…)`.
pub(super) fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if !is_pipe(path)? {
        return read_whole(path, bytes_max);
    }
    // Opening a pipe blocks until it has a writer and cannot be interrupted, so use a thread.
    let (sender, text) = sync_channel(1);
    let own: PathBuf = path.to_owned();
    std::thread::Builder::new().name("pipe".to_owned()).spawn(move || {
        // After a timeout the receiver is gone.
        _ = sender.send(read_whole(&own, bytes_max));
    })?;
    text.recv_timeout(PIPE_PATIENCE).unwrap_or_else(|_| {
        let error = format!("it is a pipe, and nothing was written to it for {} s", PIPE_PATIENCE.as_secs());
        Err(io::Error::new(io::ErrorKind::TimedOut, error))
    })
}

fn read_whole(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large =
        || io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {bytes_max} bytes"));
    read_at_most(path, bytes_max)?.ok_or_else(too_large)
}

fn is_pipe(path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::FileTypeExt as _;
    Ok(fs::metadata(path)?.file_type().is_fifo())
}

/// Returns the secret that is set as text or as a file. If both are set, a variable overrides the configuration file.
pub(super) fn secret_of(
    text: Option<Placed<String>>,
    file: Option<Placed<PathBuf>>,
    warnings: &mut Vec<String>,
) -> Result<Option<Placed<String>>, ConfigError> {
    match (text, file) {
        (Some(text), Some(file)) if text.place.origin.rank() == file.place.origin.rank() => {
            Err(file.place.error(format!("{} is also set: set only one of the two", text.place.key)))
        }
        (Some(text), Some(file)) if text.place.origin.rank() > file.place.origin.rank() => Ok(Some(text)),
        (text, None) => Ok(text),
        (_, Some(Placed { value: file, place })) => {
            let value = read_secret(&file).map_err(|problem| place.error(problem))?;
            let visible = value.trim_start_matches(BYTE_ORDER_MARK);
            if visible.trim() != visible {
                let problem =
                    "the file's text begins or ends with a space: remove it unless it is part of the secret";
                warnings.push(place.error(problem).to_string());
            }
            Ok(Some(Placed { value, place }))
        }
    }
}

/// Reads a secret: a short text that nobody but its owner may write. It keeps a byte order mark.
pub(super) fn read_secret(file: &Path) -> Result<String, String> {
    // The user may have entered the secret itself instead of a file name, so show only values that look like
    // paths.
    let is_path = file.components().nth(1).is_some() || file.extension().is_some();
    let name = if is_path { file.display().to_string() } else { "the file of that name".to_owned() };
    let unreadable = |error: io::Error| format!("cannot read {name}: {error}");
    let metadata = fs::metadata(file).map_err(unreadable)?;
    let size = metadata.len();
    if size > SECRET_BYTES_MAX {
        return Err(format!("{} has {size} bytes, too many for a secret", file.display()));
    }
    if let Some(mode) = mode_for_others_to_write(&metadata) {
        let path = file.display();
        return Err(format!("{path} is writable by other users (mode {mode:o}): chmod go-w {path}"));
    }
    let text = read(file, SECRET_BYTES_MAX).map_err(unreadable)?;
    // The line end that editors and `echo` add does not belong to the secret.
    Ok(text.trim_end_matches(['\n', '\r']).to_owned())
}

/// Reads the token that a command sends to a node.
///
/// # Errors
/// The file is unreadable, too large, or a pipe without a writer.
pub fn read_token(file: &Path) -> io::Result<String> {
    read(file, SECRET_BYTES_MAX).map(|text| trim_token(&text).to_owned())
}

/// Reads the password that a command sends to a node. Spaces belong to it, and the end of the line does not.
///
/// # Errors
/// As for [`read_token`].
pub fn read_password(file: &Path) -> io::Result<String> {
    let text = read(file, SECRET_BYTES_MAX)?;
    Ok(text.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']).to_owned())
}

/// Strips the byte order mark and the white space that editors put around a token.
pub(super) fn trim_token(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// The permissions of a file, not a pipe, if others than its owner may write it.
pub(super) fn mode_for_others_to_write(metadata: &fs::Metadata) -> Option<u32> {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = metadata.permissions().mode() & 0o7777;
    (metadata.is_file() && mode & 0o022 != 0).then_some(mode)
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn config_file_accepts_common_encodings_and_line_endings() {
        let text = "[log]\r\nlevel = \"info\" # für die Küche\r\n";
        let wide = |unit: fn(u16) -> [u8; 2], mark: u16| -> Vec<u8> {
            std::iter::once(mark).chain(text.encode_utf16()).flat_map(unit).collect()
        };
        assert_eq!(decode(text.as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode(format!("\u{feff}{text}").as_bytes()).as_deref(), Ok(text));
        assert_eq!(decode(&wide(u16::to_le_bytes, 0xfeff)).as_deref(), Ok(text));
        assert_eq!(decode(&wide(u16::to_be_bytes, 0xfeff)).as_deref(), Ok(text));
        assert_eq!(
            decode(text.replace("\r\n", "\r").as_bytes()).as_deref(),
            Ok(&*text.replace("\r\n", "\n"))
        );
        // Latin-1: a comment may have it, a value may not.
        let latin = |text: &str| -> Vec<u8> { text.chars().map(|c| c as u8).collect() };
        assert!(decode(&latin(text)).unwrap().starts_with("[log]\r\nlevel = \"info\" # f"));
        assert_eq!(decode(&latin("[node]\nname = \"Küche\"\n")), Err(2));
        assert_eq!(decode(&latin("[node]\nname = \"#Küche\"\n")), Err(2));
    }
}
