//! `/api/v5/subscriptions`, and the subscriptions of one client.

use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use flockmq_api::clients::subscriptions::ListSubscriptions;
use flockmq_api::{ApiError, Role, Route};
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::paging::Parameters;
use super::walk::{Counting, Listing, Walked, has_values, pattern, walk};
use crate::executor::context::Context;
use crate::executor::routes::Routes;

pub(super) fn register(routes: &mut Routes) {
    routes.add_route(Route::get("/api/v5/subscriptions", Role::Viewer), list);
    routes.add_route(Route::get("/api/v5/clients/{id}/subscriptions", Role::Viewer), of_client);
}

async fn list(context: Context, _: Body) -> Result<Response, ApiError> {
    let names = ["clientid", "topic", "node", "qos", "durable", "match_topic", "share_group"];
    let wanted = Parameters::parse(context.query(), &names)?;
    let (rows, has_next, count) = find(&context, &wanted).await?;
    Ok(wanted.answer(rows, has_next, count))
}

/// Answers with a bare list, which has no pages.
async fn of_client(context: Context, _: Body) -> Result<Response, ApiError> {
    super::clients::find(context.clone(), Body::empty()).await?;
    let client = utf8_percent_encode(context.path_parameter("id")?, NON_ALPHANUMERIC).to_string();
    let mut all = Vec::new();
    for page in 1.. {
        let query = format!("page={page}&limit=10000&clientid={client}");
        let (rows, has_next, _) = find(&context, &Parameters::parse(&query, &["clientid"])?).await?;
        all.extend(rows);
        if !has_next {
            break;
        }
    }
    Ok(Json(all).into_response())
}

async fn find(context: &Context, wanted: &Parameters) -> Result<Walked, ApiError> {
    let covering = wanted.all("match_topic").next().map(TopicFilter::parse).transpose();
    let covering = covering.map_err(|error| ApiError::bad_request(format!("match_topic: {error}")))?;
    let group = wanted.all("share_group").next();
    let narrowed = Listing::Subscriptions(ListSubscriptions {
        client: pattern(wanted.only("clientid")),
        filter: pattern(wanted.only("topic")),
        share: group.map(str::to_owned),
        ..ListSubscriptions::default()
    });
    let select = |it: &Value| {
        let flag = |name: &str| u8::from(it[name] == true);
        let row = json!({
            "node": it["node"], "clientid": it["client"], "topic": it["filter"], "qos": it["qos"], "durable": false,
            "nl": flag("no_local"), "rap": flag("retain_as_published"), "rh": it["retain_handling"],
        });
        let whole = it["filter"].as_str().unwrap_or_default();
        let bare = without_group(whole);
        let is_wanted = has_values(wanted, &row, &["clientid", "node", "qos", "durable"])
            && wanted.admits("topic", |topic| topic == whole || (group.is_some() && topic == bare))
            && covering.as_ref().is_none_or(|covering| covers(covering, bare));
        is_wanted.then_some(row)
    };
    let counting = if covering.is_some() { Counting::IfFree } else { Counting::ToTheEnd };
    walk(context, &narrowed, wanted, counting, select).await
}

fn without_group(filter: &str) -> &str {
    let shared = filter.strip_prefix("$share/").and_then(|rest| rest.split_once('/'));
    shared.map(|(_, filter)| filter).or(filter.strip_prefix("$queue/")).unwrap_or(filter)
}

/// EMQX matches a subscription's filter as if it were a topic, in which a wildcard is an ordinary level.
fn covers(covering: &TopicFilter, subscribed: &str) -> bool {
    let as_topic = subscribed.replace(['+', '#'], "\u{fffd}");
    TopicRef::parse(&as_topic).is_ok_and(|topic| covering.matches(topic))
}
