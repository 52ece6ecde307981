//! Filters for automatic subscriptions, with placeholders for the client's names.

use super::template::{Template, TemplateError, Unfilled, Whose};
use super::{FilterError, SubscriptionFilter};

/// A filter that may contain `${clientid}` and `${username}`, optionally with a share prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterTemplate(Template);

/// The reason a template is invalid, in general or for one client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterTemplateError {
    /// A placeholder is invalid.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// The template cannot be expanded for this client.
    #[error(transparent)]
    Unfilled(#[from] Unfilled),
    /// The expansion is not a valid Topic Filter.
    #[error(transparent)]
    Filter(#[from] FilterError),
}

impl FilterTemplate {
    /// # Errors
    /// A placeholder is unknown, or expanding with ordinary names does not give a valid Topic Filter.
    pub fn parse(text: &str) -> Result<Self, FilterTemplateError> {
        let template = Self(Template::parse(text, &[])?);
        template.fill(&Whose { client_id: "x", user: Some("x") })?;
        Ok(template)
    }

    /// Whether it makes shared subscriptions.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        let somebody = Whose { client_id: "x", user: Some("x") };
        self.fill(&somebody).is_ok_and(|filter| filter.share().is_some())
    }

    /// Expands the template for one client.
    ///
    /// # Errors
    /// The client has no User Name, or a name that is unsafe in a filter.
    pub fn fill(&self, whose: &Whose<'_>) -> Result<SubscriptionFilter, FilterTemplateError> {
        Ok(SubscriptionFilter::parse(&self.0.fill(whose, |_| "")?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, client_id: &str, user: Option<&str>, expected: Result<&str, FilterTemplateError>) {
        let template = FilterTemplate::parse(text).expect("a test's filter is right");
        let filled = template.fill(&Whose { client_id, user }).map(|filter| filter.to_string());
        assert_eq!(
            filled.as_deref(),
            expected.as_ref().map(|text| *text),
            "{text} for {client_id}, {user:?}"
        );
    }

    #[test]
    fn auto_subscribe_expands_client_id_and_user_name() {
        check("a/#", "c", None, Ok("a/#"));
        check("c/${clientid}/+", "c 1", None, Ok("c/c 1/+"));
        check("u/${username}", "c", Some("u"), Ok("u/u"));
        check("$share/${clientid}/a", "c", None, Ok("$share/c/a"));
        check("$queue/${username}/#", "c", Some("u"), Ok("$queue/u/#"));
    }

    #[test]
    fn auto_subscribe_refuses_unsafe_or_missing_names() {
        let unfit = Err(FilterTemplateError::Unfilled(Unfilled::UnfitName));
        for name in ["+", "#", "a/b"] {
            check("c/${clientid}", name, None, unfit.clone());
            check("$share/${username}/a", "c", Some(name), unfit.clone());
        }
        check("${clientid}/#", "$SYS", None, unfit);
        check("u/${username}", "c", None, Err(FilterTemplateError::Unfilled(Unfilled::Nameless)));
    }

    #[test]
    fn invalid_auto_subscribe_template_is_refused() {
        let check = |text: &str, expected: &str| {
            let problem = FilterTemplate::parse(text).map(drop).map_err(|error| error.to_string());
            assert_eq!(problem.as_ref().err().map(String::as_str), Some(expected), "{text}");
        };
        check("", "a topic filter must not be empty");
        check("a/#/${clientid}", "# must be a whole level, and the last one");
        check("a${clientid}+", "+ must be a whole level");
        check("$share/g", "a share name must be followed by / and a topic filter");
        let no_group = "unknown placeholder \"1\": use ${clientid}, ${username} or a group of the pattern";
        check("a/$1", no_group);
    }
}
