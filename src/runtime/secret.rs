//! A configured password or key, and its removal from the texts of other systems.
//!
//! A file may begin with a byte order mark. Another system that has read the same file takes the mark as a part of the
//! secret, and one that was given the visible text does not. So a secret keeps its mark, and has two spellings.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

/// The character with which Windows tools begin a file.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

/// The text that is displayed in place of a value that may be a secret.
pub const HIDDEN: &str = "(not shown)";

/// Text that no log line, listing or error may show.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Box<str>);

impl Secret {
    /// Wraps the text.
    #[must_use]
    pub fn new(text: impl Into<Box<str>>) -> Self {
        Self(text.into())
    }

    /// The text, for the system that needs it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// The text without a byte order mark.
    #[must_use]
    pub fn visible(&self) -> &str {
        self.0.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.0)
    }

    /// The text, and then the visible text if that differs and is not empty.
    pub fn spellings(&self) -> impl Iterator<Item = &str> {
        let other = Some(self.visible()).filter(|it| !it.is_empty() && it.len() != self.0.len());
        std::iter::once(self.expose()).chain(other)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The configured words that may be secrets. The error of another system may quote any that it was sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redactor(Vec<Secret>);

impl Redactor {
    /// Hides these words, none of which is empty.
    #[must_use]
    pub fn new(words: impl IntoIterator<Item = Secret>) -> Self {
        Self(words.into_iter().collect())
    }

    /// Returns the text without the words.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // The longest goes first, because it may contain another.
        let mut found: Vec<&str> = self.0.iter().map(Secret::expose).filter(|it| text.contains(it)).collect();
        while let Some(longest) = (0..found.len()).max_by_key(|at| found[*at].len()) {
            text = text.replace(found.swap_remove(longest), HIDDEN);
        }
        text
    }
}

/// The node's password at a server. It remembers a refused spelling, because servers lock an account after failures.
pub struct ServerPassword {
    secret: Secret,
    is_mark_refused: AtomicBool,
}

impl ServerPassword {
    /// Wraps the password; `None` is the empty one.
    #[must_use]
    pub fn new(secret: Option<Secret>) -> Self {
        Self { secret: secret.unwrap_or_else(|| Secret::new("")), is_mark_refused: AtomicBool::new(false) }
    }

    /// The spelling to try first.
    #[must_use]
    pub fn first(&self) -> &str {
        if self.is_mark_refused.load(Ordering::Relaxed) {
            self.secret.visible()
        } else {
            self.secret.expose()
        }
    }

    /// The spelling to try after the server has refused one, if there is another.
    pub fn after(&self, refused: &str) -> Option<&str> {
        let other = self.secret.spellings().find(|it| it.len() != refused.len())?;
        self.is_mark_refused.store(other.len() < refused.len(), Ordering::Relaxed);
        Some(other)
    }
}

/// Decodes a secret's file: UTF-8, which keeps its byte order mark, or UTF-16 with one, as PowerShell writes it.
///
/// # Errors
/// The bytes are neither.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let text = crate::files::decode_utf16(&bytes).map_or_else(|| String::from_utf8(bytes).ok(), Result::ok);
    text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "stream did not contain valid UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_changes_its_spelling_only_if_it_has_a_mark_and_is_refused() {
        let password = |text: &str| ServerPassword::new(Some(Secret::new(text)));
        for text in ["", "quill", BYTE_ORDER_MARK] {
            assert_eq!((password(text).first(), password(text).after(text)), (text, None));
        }
        let (marked, password) = ("\u{feff}quill", password("\u{feff}quill"));
        assert_eq!(password.first(), marked);
        assert_eq!((password.after(marked), password.after(marked)), (Some("quill"), Some("quill")));
        assert_eq!(password.first(), "quill");
        assert_eq!((password.after("quill"), password.first()), (Some(marked), marked));
    }
}
