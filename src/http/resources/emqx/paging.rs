//! EMQX's query parameters, and its numbered pages on top of our cursors.

use axum::Json;
use axum::response::{IntoResponse, Response};
use flockmq_api::ApiError;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::state::emqx::ListPosition;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;

/// The filters that compare a whole name.
const NAMES: [&str; 4] = ["clientid", "username", "topic", "peerhost"];

/// The parameters of a listing.
pub(crate) struct Parameters {
    /// All but `page` and `limit`. A name may be repeated.
    filters: Vec<(String, String)>,
    page: usize,
    pub(crate) limit: usize,
}

impl Parameters {
    /// Refuses a filter that is not among `names`, since ignoring it would list other objects than the caller means.
    pub(crate) fn parse(query: &str, names: &[&str]) -> Result<Self, ApiError> {
        let decode =
            |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        let mut this = Self { filters: Vec::new(), page: 1, limit: LIMIT_DEFAULT };
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        for (name, value) in pairs.map(|(name, value)| (decode(name), decode(value))) {
            let number = |max| {
                let number = value.parse().ok().filter(|it| (1..=max).contains(it));
                number
                    .ok_or_else(|| ApiError::bad_request(format!("{name} must be a number from 1 to {max}")))
            };
            match name.as_str() {
                // An empty name matches nobody. A script whose variable is unset must not get all clients.
                known if names.contains(&known) && (!value.is_empty() || NAMES.contains(&known)) => {
                    this.filters.push((name, value));
                }
                // Libraries add `_` to avoid caches, and EMQX 4 had `_page` and `_limit`. EMQX 5 ignores them.
                other if value.is_empty() || other.starts_with('_') => {}
                "page" => this.page = number(usize::MAX / LIMIT_MAX - 1)?,
                "limit" => this.limit = number(LIMIT_MAX)?,
                _ => {
                    return Err(ApiError::bad_request(format!(
                        "the parameter {name:?} is not supported; the parameters are page, limit, {}",
                        names.join(", ")
                    )));
                }
            }
        }
        Ok(this)
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.filters.iter().filter(move |(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// The value of a filter that is given exactly once.
    pub(crate) fn only(&self, name: &str) -> Option<&str> {
        self.all(name).next().filter(|_| self.all(name).count() == 1)
    }

    /// Whether a filter is absent, or one of its values passes the test.
    pub(crate) fn admits(&self, name: &str, test: impl Fn(&str) -> bool) -> bool {
        self.all(name).next().is_none() || self.all(name).any(test)
    }

    pub(crate) fn has_only(&self, names: &[&str]) -> bool {
        self.filters.iter().all(|(name, _)| names.contains(&name.as_str()))
    }

    /// The number of rows before the page.
    pub(crate) fn offset(&self) -> usize {
        (self.page - 1) * self.limit
    }

    /// The position of the row with this offset in a listing with these filters.
    pub(crate) fn position(&self, listing: &'static str, offset: usize) -> ListPosition {
        ListPosition { listing, filters: self.filters.clone(), offset }
    }

    /// Answers with the page of a complete list. Only the items on the page are converted.
    pub(crate) fn page_of<T>(&self, items: impl Iterator<Item = T>, row: impl Fn(T) -> Value) -> Response {
        let (mut count, mut rows) = (0, Vec::new());
        for item in items {
            rows.extend((self.offset() <= count && rows.len() < self.limit).then(|| row(item)));
            count += 1;
        }
        self.answer(rows, self.offset() + self.limit < count, Some(count))
    }

    /// Leaves out a `count` that is not known, as EMQX does for a filter with `like_` or `match_`.
    pub(crate) fn answer(&self, rows: Vec<Value>, has_next: bool, count: Option<usize>) -> Response {
        let mut meta = json!({ "page": self.page, "limit": self.limit, "hasnext": has_next });
        count.into_iter().for_each(|count| meta["count"] = count.into());
        Json(json!({ "data": rows, "meta": meta })).into_response()
    }
}
