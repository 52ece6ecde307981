//! Templates for topics, URLs and headers.

use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::ask::encode_segment;
use hyper::http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;

use super::{Scope, Template, topic_of};
use crate::connector::Rejection;

/// Longest path and query. Servers take less, and the HTTP library takes little more.
const URL_BYTES_MAX: usize = 60_000;
/// Longest value of a header, which is the limit of a User Property.
const HEADER_BYTES_MAX: usize = 65_535;

impl Template {
    /// Compiles the template of a topic.
    ///
    /// # Errors
    /// As for [`Template::parse`], or the literal text is not part of a Topic Name.
    pub fn parse_topic(text: &str) -> Result<Self, String> {
        let template = Self::parse(text)?;
        TopicRef::parse(&template.outline(|_| "x")).map_err(|error| error.to_string())?;
        Ok(template)
    }

    /// Splits a URL into its fixed start, which ends with the port, and the template of its path and query.
    ///
    /// # Errors
    /// As for [`Template::parse`], or the literal text is not part of a URL.
    pub fn parse_url(text: &str) -> Result<(&str, Self), String> {
        let host = text.find("://").map_or(0, |at| at + 3);
        let (origin, rest) = text.split_at(text[host..].find(['/', '?']).map_or(text.len(), |at| host + at));
        if origin.contains("${") {
            return Err("${…} is allowed only in the path and the query of a URL".to_owned());
        }
        let template = Self::parse(&format!("/{}", rest.strip_prefix('/').unwrap_or(rest)))?;
        let outline = template.outline(|_| "x");
        if outline.contains('#') || !outline.is_ascii() || outline.parse::<PathAndQuery>().is_err() {
            return Err("special characters in a URL must be percent-encoded".to_owned());
        }
        if has_dot_segment(&outline) {
            return Err("the path of the URL has a segment . or ..".to_owned());
        }
        Ok((origin, template))
    }

    /// Compiles the template of a header's value.
    ///
    /// # Errors
    /// As for [`Template::parse`], or the literal text has a control character.
    pub fn parse_header(text: &str) -> Result<Self, String> {
        let template = Self::parse(text)?;
        let is_plain = !template.outline(|_| "").contains(char::is_control);
        is_plain.then_some(template).ok_or_else(|| "a header cannot contain a control character".to_owned())
    }

    pub(crate) fn topic(&self, scope: &Scope<'_>) -> Result<String, Rejection> {
        let topic = self.fill(scope, |text, may_span_levels| match text {
            _ if text.contains(['+', '#']) => Err("contains + or #, which a topic cannot contain"),
            _ if !may_span_levels && text.contains('/') => Err("contains /, which needs the filter safe"),
            _ => Ok(text.into()),
        })?;
        TopicRef::parse(&topic)
            .map_err(|error| Rejection::new(format!("the target is not a valid topic: {error}")))?;
        // Such topics command a broker, so only the configuration may lead a message there.
        let is_inserted_dollar = topic.starts_with('$') && !self.prefix().starts_with('$');
        if is_inserted_dollar
            && topic.split('/').next() != topic_of(scope.event).and_then(|it| it.split('/').next())
        {
            return Err(Rejection::new("inserted text would begin the topic with $"));
        }
        Ok(topic)
    }

    pub(crate) fn path_and_query(&self, scope: &Scope<'_>) -> Result<String, Rejection> {
        match self.fill(scope, |text, _| Ok(encode_segment(text).into()))? {
            url if URL_BYTES_MAX < url.len() => {
                Err(Rejection::new(format!("the URL has more than {URL_BYTES_MAX} bytes")))
            }
            url if has_dot_segment(&url) => {
                Err(Rejection::new("inserted text would put . or .. into the URL's path"))
            }
            url => Ok(url),
        }
    }

    pub(crate) fn header(&self, scope: &Scope<'_>) -> Result<String, Rejection> {
        let value = self.fill(scope, |text, _| match text.contains(char::is_control) {
            true => Err("contains a control character, which a header cannot contain"),
            false => Ok(text.into()),
        })?;
        let fits = value.len() <= HEADER_BYTES_MAX;
        fits.then_some(value)
            .ok_or_else(|| Rejection::new(format!("a header has more than {HEADER_BYTES_MAX} bytes")))
    }
}

/// Servers such as nginx decode a path before they resolve its dots, so encoded slashes count too.
fn has_dot_segment(url: &str) -> bool {
    let path = percent_decode_str(url.split('?').next().unwrap_or_default()).decode_utf8_lossy();
    path.split(['/', '\\']).any(|segment| matches!(segment, "." | ".."))
}
