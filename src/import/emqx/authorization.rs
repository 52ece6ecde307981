//! EMQX's chain of authorizers. Our order is fixed: built-in rules, `[[auth.rule]]`, the sources' lists, their answers,
//! and fallback rules.

use std::path::Path;

use flockmq_auth::managed::{ImportedRule, RuleAction, RulePermission};
use toml::{Table, Value};

use super::acl::{self, Who};
use super::authentication::database;
use super::draft::{Draft, duration, put, table};
use super::erlang::{self, Term};
use super::requests::{self, Request};
use super::stored::Data;
use super::tree::{self, Node};
use crate::mosquitto::ImportError;

/// The effect of the rules that EMQX installs.
const STOCK_RULES: &str = r##"{allow, {user, "dashboard"}, subscribe, ["$SYS/#"]}.
    {allow, {ipaddr, "127.0.0.1"}, all, ["$SYS/#", "#"]}.
    {deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}.
    {allow, all}."##;

const STOCK_PATH: &str = "etc/acl.conf";

/// The places in our order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    BuiltIn,
    File,
    List,
    Question,
    Fallback,
}

/// Returns whether the result restricts any topic besides those that EMQX's own `acl.conf` does.
pub(super) fn write(draft: &mut Draft<'_>, root: &Node, data: &mut Data) -> Result<bool, ImportError> {
    let (section, stock) =
        (root.nearest("authorization"), [Node::subject(root.place.clone(), "authorization.sources")]);
    let word = |key, default| root.get(key).map_or(Some(default), Node::as_text);
    let mut allows = word("authorization.no_match", "allow") == Some("allow") && !draft.doubts.no_match;
    draft.put("auth.forbidden_will", "drop");
    draft.set(section, "auth.deny_action", word("authorization.deny_action", "ignore").unwrap_or("ignore"));
    let is_cached = root.get("authorization.cache").inspect(|it| it.skip()).is_none_or(Node::is_enabled);
    // A node's cache has no exceptions.
    let is_cached = is_cached && root.items("authorization.cache.excludes").is_empty();
    let cache = duration(if is_cached { root.text("authorization.cache.ttl").unwrap_or("1m") } else { "0" });
    let sources = if root.get("authorization.sources").is_some() {
        root.items("authorization.sources")
    } else {
        &stock
    };
    let (mut reached, mut is_cut, mut has_database) = (Stage::BuiltIn, false, false);
    for source in sources.iter().filter(|it| it.is_enabled()) {
        let kind = source.text("type").unwrap_or("file");
        let stage = match kind {
            "built_in_database" => Stage::BuiltIn,
            "file" if Stage::List <= reached => Stage::Fallback,
            "file" => Stage::File,
            "http" => Stage::Question,
            _ => Stage::List,
        };
        has_database |= kind != "file";
        let outcome = match stage {
            _ if draft.doubts.sources => Err("it is not known which sources EMQX used".to_owned()),
            _ if is_cut => Err("an earlier source is omitted".to_owned()),
            _ if stage < reached => {
                Err("FlockMQ would consult this source before the ones above it".to_owned())
            }
            Stage::BuiltIn => match draft.request.archive {
                Some(archive) => Ok(data.add_rules(draft, archive)?),
                None => Err("the rules that were added at run time are only in --archive".to_owned()),
            },
            Stage::File | Stage::Fallback => write_file(draft, source, stage == Stage::Fallback)?,
            Stage::Question => requests::http(draft, source, Request::Acl).and_then(|mut keys| {
                // EMQX asks once for each SUBSCRIBE.
                put(&mut keys, "recheck_subscriptions", false);
                add(draft, keys, &cache)
            }),
            Stage::List => database(draft, source, kind, "acl_").and_then(|keys| add(draft, keys, &cache)),
        };
        source.text("max_rules");
        match outcome {
            Ok(()) => reached = stage,
            Err(problem) => {
                // Its denials would be lost, so nothing behind it may allow.
                (is_cut, allows) = (true, false);
                let problem = format!("{problem}; auth.no_match denies whatever no earlier source allows");
                draft.leave_out(source, problem, "source");
            }
        }
    }
    if Stage::List <= reached {
        draft.remark(
            section.nearest("sources"),
            "while a source is failing, the logins and actions that need it are refused; EMQX continues with the next \
             source",
        );
    }
    draft.put("auth.no_match", if allows { "allow" } else { "deny" });
    Ok(has_database || is_cut || rules_restrict_topics(draft, allows))
}

/// Whether the rules of the files deny more than `$` topics and the subscriptions to everything.
fn rules_restrict_topics(draft: &Draft<'_>, allows_unmatched: bool) -> bool {
    let are_all = |rule: &Value, key: &str, test: fn(&str) -> bool| {
        rule.get(key).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).all(test)
    };
    for rule in draft.sections("auth.rule") {
        let has_topics = rule.get("topic").or(rule.get("topic_eq")).is_some();
        if rule["permission"].as_str() == Some("allow") {
            let is_unconditional =
                rule.as_table().is_some_and(|keys| keys.len() == 2) && rule["action"].as_str() == Some("all");
            if is_unconditional {
                return false;
            }
        } else if !has_topics
            || !are_all(rule, "topic", |topic| topic.starts_with('$'))
            || !are_all(rule, "topic_eq", |filter| matches!(filter, "#" | "+/#"))
        {
            return true;
        }
    }
    !allows_unmatched
}

fn add(draft: &mut Draft<'_>, mut keys: Table, cache: &str) -> Result<(), String> {
    put(&mut keys, "cache", cache);
    put(&mut keys, "name", format!("acl-{}", draft.sections("auth.source").count() + 1));
    draft.append("auth.source", keys)
}

/// The outer error is a syntax error, with which EMQX would not start either.
fn write_file(
    draft: &mut Draft<'_>,
    source: &Node,
    is_fallback: bool,
) -> Result<Result<(), String>, ImportError> {
    let path = source.text("path").unwrap_or(STOCK_PATH);
    let (file, text) = match (source.text("rules"), draft.read(path)) {
        (Some(rules), _) => {
            (Path::new(&format!("{} ({})", source.place.0.display(), source.key)).into(), rules.to_owned())
        }
        (None, Ok((file, text))) if text.trim().is_empty() => {
            return Ok(Err(format!("{} is empty: if that is right, add a comment to it", file.display())));
        }
        (None, Ok((file, text))) => (file.into(), text),
        (None, Err(problem))
            if source.get("path").is_none()
                && !draft.doubts.is_installation
                && !draft.exists(&draft.locate(path)) =>
        {
            draft.missing(source, format!("{problem}; the rules that EMQX installs are assumed"));
            (Path::new("acl.conf").into(), STOCK_RULES.to_owned())
        }
        (None, Err(problem)) => return Ok(Err(problem)),
    };
    let file: std::sync::Arc<Path> = file;
    let terms =
        erlang::consult(&text).map_err(|(line, problem)| tree::error(&(file.clone(), line), problem))?;
    for (line, term) in terms {
        let subject = Node::subject((file.clone(), line), "rule");
        let rules = translate(draft, &subject, &term)
            .ok_or_else(|| tree::error(&subject.place, "this is not an EMQX rule"))?;
        for mut keys in rules {
            keys.extend(is_fallback.then(|| ("fallback".to_owned(), true.into())));
            let is_full = flockmq_auth::RULES_MAX <= draft.sections("auth.rule").count();
            let added = if is_full {
                Err("there are too many rules".to_owned())
            } else {
                draft.append("auth.rule", keys)
            };
            if let Err(problem) = added {
                return Ok(Err(format!("{}:{line}: {problem}", file.display())));
            }
        }
    }
    Ok(Ok(()))
}

fn translate(draft: &mut Draft<'_>, subject: &Node, term: &Term) -> Option<Vec<Table>> {
    // Unlike the filter `#`, the word `all` also covers the topics that begin with `$`.
    let (permission, who, action, topics) = match term.tuple() {
        [permission, all] if all.text() == Some("all") => (permission, all, all, None),
        [permission, who, action, Term::Atom(all)] if &**all == "all" => (permission, who, action, None),
        [permission, who, action, topics] => (permission, who, action, Some(topics.list()?)),
        _ => return None,
    };
    let mut problems = Vec::new();
    let rule = acl::rule(permission, action, topics, &mut problems)?;
    let is_allow = permission.text() == Some("allow");
    let alternatives = acl::who(who).unwrap_or_else(|problem| {
        problems.push(format!(
            "{problem}, so the rule applies to {}",
            if is_allow { "no client" } else { "all clients" }
        ));
        Vec::from_iter((!is_allow).then(Who::default))
    });
    problems.into_iter().for_each(|problem| draft.missing(subject, problem));
    let Some(rule) = rule else { return Some(Vec::new()) };
    note_meaning(draft, subject, &rule);
    // Only a rule for publishing has a condition on Retain.
    let parts = match (rule.action, rule.retain) {
        (RuleAction::All, Some(_)) => vec![("publish", rule.retain), ("subscribe", None)],
        (RuleAction::All, None) => vec![("all", None)],
        (RuleAction::Publish, retain) => vec![("publish", retain)],
        (RuleAction::Subscribe, _) => vec![("subscribe", None)],
    };
    let section = |(who, (action, retain)): (&Who, &(&str, Option<bool>))| {
        let mut keys =
            table! { "permission" => if is_allow { "allow" } else { "deny" }, "action" => *action };
        let lists = [
            ("user", &who.user),
            ("client_id", &who.client_id),
            ("address", &who.address),
            ("topic", &rule.topic),
            ("topic_eq", &rule.topic_eq),
        ];
        lists
            .into_iter()
            .filter(|(_, list)| !list.is_empty())
            .for_each(|(key, list)| put(&mut keys, key, list.clone()));
        keys.extend((!rule.qos.is_empty()).then(|| ("qos".to_owned(), rule.qos.clone().into())));
        keys.extend(retain.map(|flag| ("retain".to_owned(), flag.into())));
        keys
    };
    Some(alternatives.iter().flat_map(|who| parts.iter().map(move |part| (who, part))).map(section).collect())
}

/// Points out the gaps that a rule has in EMQX, which `emqx.access` keeps or closes.
fn note_meaning(draft: &mut Draft<'_>, subject: &Node, rule: &ImportedRule) {
    let is_partial = |topic: &String| topic != "#" && !topic.starts_with('$');
    if rule.permission == RulePermission::Deny
        && rule.action != RuleAction::Publish
        && rule.topic.iter().any(is_partial)
    {
        draft.remark(
            subject,
            "as in EMQX, a wider filter such as +/# escapes this denial; emqx.access = false closes that gap",
        );
    }
    if rule.topic.iter().any(|topic| topic.contains("${")) {
        draft.remark(subject, "a client whose name has /, + or # gains nothing from a placeholder");
    }
}
