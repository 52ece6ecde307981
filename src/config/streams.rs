//! `[[stream]]`.
use std::time::Duration;

use flockmq_broker::StreamSettings;
use flockmq_mqtt::topic::TopicFilter;

use super::auth_sources::required;
use super::error::ConfigError;
use super::keys::topics as key;
use super::kind::{Fit, parsed, text};
use super::section::{Place, Reader, Section};
use super::tree::Node;

const SECTION: &str = "stream";
/// The defaults in TOML syntax, for display.
pub(super) const DEFAULTS: [(&str, &str); 3] = [
    (key::STREAM_MAX_AGE, "\"24h\""),
    (key::STREAM_MAX_BYTES, "\"auto\""),
    (key::STREAM_ON_SUBSCRIBE, "false"),
];

const STREAMS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 64;
const AGE_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
/// First levels that are instructions to the broker, and so are in the topic of no delivered message.
const PREFIXES: [&str; 6] = ["$bridge", "$delayed", "$exclusive", "$queue", "$share", "$stream"];

/// The streams, and the source locations of their names.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) streams: Vec<StreamSettings>,
    pub(super) places: Vec<Place>,
}

pub(super) fn read(reader: &mut Reader) -> Result<Draft, ConfigError> {
    let (sections, mut draft) = (reader.sections(SECTION)?.unwrap_or_default(), Draft::default());
    // An unknown key may be a misspelling of a missing one, and is reported instead.
    if reader.screen(&sections) {
        for mut section in sections {
            draft.add(&mut section)?;
            reader.close(section);
        }
    }
    Ok(draft)
}

impl Draft {
    fn add(&mut self, section: &mut Section) -> Result<(), ConfigError> {
        let name = section.take(key::STREAM_NAME, |node| self.new_name(node))?;
        let name = required(section, key::STREAM_NAME, name)?;
        let source = section.take(key::STREAM_SOURCE, source)?;
        let source = required(section, key::STREAM_SOURCE, source)?.value;
        let (mut age_max, mut bytes_max, mut on_subscribe) = (Some(AGE_DEFAULT), None, false);
        section.set(key::STREAM_MAX_AGE, &mut age_max)?;
        section.set(key::STREAM_MAX_BYTES, &mut bytes_max)?;
        section.set(key::STREAM_ON_SUBSCRIBE, &mut on_subscribe)?;
        let age_max = age_max.unwrap_or(Duration::MAX);
        self.streams.push(StreamSettings { name: name.value, source, age_max, bytes_max, on_subscribe });
        self.places.push(name.place);
        Ok(())
    }

    fn new_name(&self, node: &Node) -> Fit<String> {
        let name = text(node)?;
        let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        let problem = if !is_plain || NAME_BYTES_MAX < name.len() {
            format!(
                "{name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} ASCII letters and digits, with - _ . \
                 between them"
            )
        } else if self.streams.iter().any(|other| other.name == name) {
            format!("another stream is also named {name:?}")
        } else if self.streams.len() == STREAMS_MAX {
            format!("the limit of {STREAMS_MAX} streams is reached")
        } else {
            return Ok(name);
        };
        Err(problem.into())
    }
}

fn source(node: &Node) -> Fit<TopicFilter> {
    let filter = parsed(TopicFilter::parse)(node)?;
    match filter.as_str().split('/').next().filter(|level| PREFIXES.contains(level)) {
        Some(prefix) => Err(format!(
            "no message has a topic in {prefix}/: give the topics themselves, such as \"sensors/#\""
        )
        .into()),
        None => Ok(filter),
    }
}
