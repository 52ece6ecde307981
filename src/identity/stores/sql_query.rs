//! A configured query, with its placeholders turned into parameters. Sans-io.

use super::ServerKind;
use super::layouts::Layout;
use crate::template::{Piece, Placeholder, Placeholders, Template};

/// SQL in which no text of a client can stand.
#[derive(Clone, Debug)]
pub struct SqlQuery {
    /// The text before each parameter, with that parameter's index.
    pieces: Vec<(String, usize)>,
    end: String,
    parameters: Vec<Placeholder>,
}

impl SqlQuery {
    /// Finds the placeholders outside comments. Quotes directly around one are dropped. In the layout `go-auth`, the
    /// database's own first two parameters are `name` and `${access}`.
    ///
    /// # Errors
    /// A placeholder is not `allowed`, or stands inside a longer string.
    pub fn parse(
        text: &str,
        kind: ServerKind,
        layout: Layout,
        name: Placeholder,
        allowed: Placeholders,
    ) -> Result<Self, String> {
        let is_mysql = kind == ServerKind::MySql;
        let native = |index: usize| {
            let placeholder = [name, Placeholder::Access].get(index).copied();
            placeholder
                .filter(|it| layout == Layout::GoAuth && allowed.contains(*it))
                .ok_or("write a placeholder such as ${username} in place of $1 or ?")
        };
        let mut query = Self { pieces: Vec::new(), end: String::new(), parameters: Vec::new() };
        let mut rest = text;
        while !rest.is_empty() {
            let token;
            (token, rest) = rest.split_at(
                token_length(rest, is_mysql).ok_or("a quote, comment or placeholder is not closed")?,
            );
            let placeholder = match token.as_bytes() {
                b"?" if is_mysql => native(query.pieces.len())?,
                [b'$', digit @ b'1'..=b'9'] if !is_mysql => native(usize::from(digit - b'1'))?,
                [b'$', b'{', ..] => only_placeholder(token, allowed)?,
                [b'\'' | b'"' | b'`', ..] if token.contains("${") && !token.contains("${$}") => {
                    only_placeholder(&token[1..token.len() - 1], allowed)?
                }
                _ => {
                    query.end.push_str(&token.replace("${$}", "$"));
                    continue;
                }
            };
            // PostgreSQL infers one type for each parameter. go-auth's queries reuse parameters, and EMQX's never do.
            let earlier = query.parameters.iter().position(|it| *it == placeholder);
            let index = earlier.filter(|_| !is_mysql && layout == Layout::GoAuth).unwrap_or_else(|| {
                query.parameters.push(placeholder);
                query.parameters.len() - 1
            });
            query.pieces.push((std::mem::take(&mut query.end), index));
        }
        Ok(query)
    }

    /// The placeholders whose values are bound, in their order.
    #[must_use]
    pub fn parameters(&self) -> &[Placeholder] {
        &self.parameters
    }

    /// The SQL, with the marker that `mark` gives for the index of each parameter.
    #[must_use]
    pub fn text(&self, mark: impl Fn(usize) -> String) -> String {
        self.pieces.iter().fold(String::new(), |all, (text, index)| all + text + &mark(*index)) + &self.end
    }
}

fn only_placeholder(text: &str, allowed: Placeholders) -> Result<Placeholder, String> {
    match Template::parse(text, allowed).map_err(|error| error.to_string())?.pieces() {
        [Piece::Value(placeholder)] => Ok(*placeholder),
        _ => Err(
            "a placeholder cannot appear inside a longer string: write 'site-' || ${username}, or for MySQL \
             CONCAT('site-', ${username})"
                .into(),
        ),
    }
}

/// The bytes of the first comment, quoted text, parameter or other character; `None` if it has no end.
fn token_length(text: &str, is_mysql: bool) -> Option<usize> {
    let through = |end: &str| text[2..].find(end).map(|at| 2 + at + end.len());
    let line = || text.find('\n').or(Some(text.len()));
    match text.as_bytes() {
        [b'-', b'-', ..] => line(),
        [b'#', ..] if is_mysql => line(),
        [b'/', b'*', ..] => through("*/"),
        [b'$', b'{', ..] => through("}"),
        [b'$', b'1'..=b'9', ..] => Some(2),
        [quote @ (b'\'' | b'"' | b'`'), ..] => {
            let mut at = 1;
            loop {
                at += match text.as_bytes().get(at..)? {
                    [b'\\', ..] if is_mysql => 2,
                    [first, second, ..] if first == quote && second == quote => 2,
                    [first, ..] if first == quote => return Some(at + 1),
                    _ => 1,
                };
            }
        }
        _ => text.chars().next().map(char::len_utf8),
    }
}

#[cfg(test)]
mod tests {
    use super::ServerKind::{MySql, Postgres};
    use super::*;

    #[track_caller]
    fn check(kind: ServerKind, layout: Layout, text: &str, expected: Option<&str>) {
        let allowed = Placeholders::CLIENT.with(Placeholder::Access);
        let query = SqlQuery::parse(text, kind, layout, Placeholder::UserName, allowed).ok();
        let shown = query.map(|query| query.text(|at| format!("<{at} {}>", query.parameters()[at].name())));
        assert_eq!(shown.as_deref(), expected, "{text}");
    }

    #[test]
    fn placeholders_become_parameters_with_or_without_quotes() {
        check(Postgres, Layout::Emqx, "ü=${username} b='${username}'", Some("ü=<0 username> b=<1 username>"));
        check(
            MySql,
            Layout::Emqx,
            "\"${clientid}\" 'a/${$}{username}'",
            Some("<0 clientid> 'a/${username}'"),
        );
        check(Postgres, Layout::GoAuth, "$2 = $2 AND $1", Some("<0 access> = <0 access> AND <1 username>"));
        check(MySql, Layout::GoAuth, "? '?' ?", Some("<0 username> '?' <1 access>"));
    }

    #[test]
    fn strings_and_comments_stay() {
        for (kind, text) in
            [(Postgres, r"'$1' 'it''s' '\' a ? b -- it's ${x}"), (MySql, r"'\'?' /* ? */ # '")]
        {
            check(kind, Layout::Emqx, text, Some(text));
        }
    }

    #[test]
    fn a_placeholder_that_cannot_be_bound_is_an_error() {
        for text in ["'a${username}'", "'a''${username}'", "${password}", "${username", "'open", "/*", "$1"] {
            check(Postgres, Layout::Emqx, text, None);
        }
    }
}
