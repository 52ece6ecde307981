//! Writes `config/flockmq.toml`.

use super::{Form, paragraphs, sections};

const LINE_CHARS_MAX: usize = 120;

/// A configuration file that describes every key, and sets none.
#[must_use]
pub fn reference() -> String {
    let mut text = include_str!("introduction.txt").to_owned();
    for section in sections().filter(|it| it.form != Form::Inline) {
        text.push('\n');
        comment(&mut text, section.help);
        text += &match (section.name, section.form) {
            ("", _) => String::new(),
            (name, Form::Plain) => format!("[{name}]\n"),
            (name, Form::Repeated) => format!("#[[{name}]]\n"),
            (name, Form::Optional | Form::Inline) => format!("#[{name}]\n"),
        };
        for key in section.keys().map(|it| it.key) {
            comment(&mut text, key.help);
            let line = format!("#{} = {}", key.name, key.value);
            text += &if key.has_default { line + "\n" } else { format!("{line:43} # no default\n") };
        }
    }
    text
}

fn comment(text: &mut String, help: &[&str]) {
    for paragraph in paragraphs(help) {
        let mut line = "#".to_owned();
        for word in paragraph.split(' ') {
            if LINE_CHARS_MAX <= line.chars().count() + word.chars().count() {
                *text += &(std::mem::replace(&mut line, "#".to_owned()) + "\n");
            }
            line = line + " " + word;
        }
        *text += &(line + "\n");
    }
}
