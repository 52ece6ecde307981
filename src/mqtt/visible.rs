//! Escapes untrusted text for display in logs, tables and messages.

use std::borrow::Cow;

/// Whether a character is non-printing: it controls a terminal, ends a line, or changes how other characters
/// are shown.
fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            // Bidirectional marks and overrides, line separators and zero-width characters.
            '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
                | '\u{feff}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}'
        )
}

/// Escapes non-printing characters, as `\n` or `\u{202e}`.
#[must_use]
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if is_hidden(c) { shown.extend(c.escape_default()) } else { shown.push(c) }
    }
    Cow::Owned(shown)
}

/// Formats the text as one value in a `name=value` line, quoted if it would otherwise be ambiguous.
#[must_use]
pub fn quoted(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| !is_hidden(c) && !c.is_whitespace() && !matches!(c, '"' | '=' | '\\');
    if !text.is_empty() && text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 2);
    shown.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => shown.extend(['\\', c]),
            _ if is_hidden(c) => shown.extend(c.escape_default()),
            _ => shown.push(c),
        }
    }
    shown.push('"');
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_bidi_characters_are_escaped() {
        for (text, shown) in [
            ("höhe/+/#", "höhe/+/#"),
            ("a\x1b[31mb\r\n\u{9b}", r"a\u{1b}[31mb\r\n\u{9b}"),
            ("gpj.\u{202e}exe", r"gpj.\u{202e}exe"),
            ("a\u{2028}b\u{feff}", r"a\u{2028}b\u{feff}"),
            ("שלום 👩\u{200d}🚀", "שלום 👩\u{200d}🚀"),
        ] {
            assert_eq!(visible(text), shown);
        }
    }

    #[test]
    fn ambiguous_log_values_are_quoted() {
        for (text, shown) in [
            ("c1", "c1"),
            ("", r#""""#),
            ("two words", r#""two words""#),
            ("x\" user=\"root", r#""x\" user=\"root""#),
            ("a\nINFO b", r#""a\nINFO b""#),
            (r"a\", r#""a\\""#),
        ] {
            assert_eq!(quoted(text), shown);
        }
    }
}
