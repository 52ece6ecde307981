//! Makes `<`, `<=`, `>` and `>=` false for null, so that a missing reading is not below every limit. Sans-io.
//!
//! The engine sorts null first and has no hook for operators. So the operand that has to be the lesser one gets a
//! filter, which replaces null by a value that sorts last.

use minijinja::Value;

use super::expression::outside_strings;

pub(super) const FILTER: &str = "_null_last";
/// The words that bind no tighter than a comparison.
const KEYWORDS: [&str; 6] = ["and", "or", "if", "else", "in", "not"];

/// The filter. A table sorts behind numbers and text.
pub(super) fn null_last(value: Value) -> Value {
    if value.is_none() { Value::from_pairs([(0, 0)]) } else { value }
}

/// Adds the filter to the source of a valid expression.
pub(super) fn rewrite(source: &str) -> String {
    let code: Vec<(usize, char)> = outside_strings(source).collect();
    let ends = code.iter().enumerate().filter_map(|(index, &(at, c))| match c {
        '<' => Some(at),
        '>' => {
            let operator_len = if source[at..].starts_with(">=") { 2 } else { 1 };
            Some(operand_end(source, &code[index + operator_len..]))
        }
        _ => None,
    });
    let mut ends: Vec<usize> = ends.collect();
    ends.sort_unstable();
    let mut rewritten = source.to_owned();
    ends.into_iter().rev().for_each(|end| rewritten.insert_str(end, &format!(" | {FILTER} ")));
    rewritten
}

/// The offset behind the operand with which `code` begins.
fn operand_end(source: &str, code: &[(usize, char)]) -> usize {
    let mut depth = 0;
    for &(at, c) in code {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if 0 < depth => depth -= 1,
            _ if 0 < depth => {}
            ')' | ']' | '}' | ',' | ':' | '<' | '>' | '=' | '!' => return at,
            _ if begins_keyword(source.split_at(at)) => return at,
            _ => {}
        }
    }
    source.len()
}

fn begins_keyword((before, rest): (&str, &str)) -> bool {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    // Behind a dot the word names a member, and behind `is` or `is not` it belongs to a test.
    let words: Vec<&str> = before.split_whitespace().rev().take(2).collect();
    let is_name = before.trim_end().ends_with('.') || matches!(words[..], ["is", ..] | ["not", "is"]);
    let is_keyword = rest.split(is_separator).next().is_some_and(|word| KEYWORDS.contains(&word));
    is_keyword && before.ends_with(is_separator) && !is_name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lesser_operand_gets_the_filter() {
        for marked in [
            "a§<b§<=c",
            "a>b§>=c§",
            "a > f(b, c=1)[1:] + 2 §and x",
            "(a > b.or.index§) or '<' > '>)'§",
            "[a > b§, {c > d§: 1}]",
            "1 if a > 2.5 §else 0",
            "a > json.is §or b",
            "a > b is not in(c) §if d §< 1",
            "a > (b > c§) §== d",
        ] {
            let expected = marked.replace('§', &format!(" | {FILTER} "));
            assert_eq!(rewrite(&marked.replace('§', "")), expected);
        }
    }
}
