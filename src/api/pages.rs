//! Merges the pages of several nodes into one.

use flockmq_mqtt::sorting::SortCold as _;

/// One page of a list.
#[derive(Clone, Debug)]
pub struct Rows<T> {
    /// The rows, in key order.
    pub rows: Vec<T>,
    /// The key up to which the rows are complete; `None` if there are no more.
    pub next: Option<String>,
}

/// Returns the merged rows in key order, and the cursor for the next page.
///
/// Rows beyond the end of the page that ends first are left for the next page. Rows with the same key stay
/// together so that none is lost between pages; a page may thus exceed `limit` by the number of nodes.
pub(crate) fn merge_pages<T>(pages: Vec<Rows<T>>, key: impl Fn(&T) -> String, limit: usize) -> Rows<T> {
    let mut next = pages.iter().filter_map(|page| page.next.clone()).min();
    let rows = pages.into_iter().flat_map(|page| page.rows);
    let mut keyed: Vec<(String, T)> = rows.map(|row| (key(&row), row)).collect();
    // The sort is stable, so rows with the same key stay in the order of their pages.
    keyed.sort_cold_by(|(a, _), (b, _)| a.cmp(b));
    if let Some(end) = &next {
        keyed.truncate(keyed.partition_point(|(key, _)| key <= end));
    }
    if limit < keyed.len() {
        let last = keyed[limit - 1].0.clone();
        let cut = keyed.partition_point(|(key, _)| *key <= last);
        if cut < keyed.len() {
            next = Some(last);
        }
        keyed.truncate(cut);
    }
    Rows { rows: keyed.into_iter().map(|(_, row)| row).collect(), next }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn key(row: &Value) -> String {
        row["key"].as_str().unwrap().to_owned()
    }

    fn check(parts: &[(&str, Option<&str>)], limit: usize, expected: &str, next: Option<&str>) {
        let part = |(rows, next): &(&str, Option<&str>)| Rows {
            rows: rows.chars().map(|key| json!({ "key": key })).collect(),
            next: next.map(str::to_owned),
        };
        let Rows { rows, next: found } = merge_pages(parts.iter().map(part).collect(), key, limit);
        let keys: String = rows.iter().map(key).collect();
        assert_eq!((keys.as_str(), found.as_deref()), (expected, next), "{parts:?}");
    }

    #[test]
    fn a_page_ends_where_the_first_part_ends() {
        check(&[("ac", None), ("bd", None)], 10, "abcd", None);
        check(&[("ac", None), ("bd", None)], 2, "ab", Some("b"));
        check(&[("ac", Some("c")), ("bd", None)], 10, "abc", Some("c"));
        check(&[("", Some("b")), ("bd", None)], 10, "b", Some("b"));
        check(&[("aa", None), ("a", None)], 1, "aaa", None);
        check(&[("ab", None), ("ab", None)], 1, "aa", Some("a"));
        check(&[("ab", Some("b")), ("ab", None)], 3, "aabb", Some("b"));
        check(&[], 1, "", None);
    }

    proptest! {
        /// For any page sizes on the nodes, every row appears once and in order.
        #[test]
        fn no_row_is_lost_or_repeated_between_pages(
            nodes in prop::collection::vec(prop::collection::btree_set(0_u8..40, 0..20), 1..4),
            limits in prop::collection::vec(1_usize..6, 4),
        ) {
            let text = |key: u8| format!("{key:03}");
            let mut after: Option<String> = None;
            let mut found: Vec<String> = Vec::new();
            for _ in 0..200 {
                let parts = nodes.iter().zip(&limits).map(|(node, limit)| {
                    let mut rest = node.iter().map(|key| text(*key)).filter(|key| Some(key) > after.as_ref());
                    let keys: Vec<String> = rest.by_ref().take(*limit).collect();
                    let next = keys.last().filter(|_| rest.next().is_some()).cloned();
                    Rows { rows: keys.iter().map(|key| json!({ "key": key })).collect(), next }
                });
                let Rows { rows, next } = merge_pages(parts.collect(), key, limits[3]);
                found.extend(rows.iter().map(key));
                after = next;
                if after.is_none() {
                    break;
                }
            }
            let mut expected: Vec<String> = nodes.iter().flatten().map(|key| text(*key)).collect();
            expected.sort_unstable();
            prop_assert_eq!(after, None);
            prop_assert_eq!(found, expected);
        }
    }
}
