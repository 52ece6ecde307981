//! Tests of remote queries over the links.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::node::{Node, Setup, until};
use crate::feature::Feature as _;
use crate::{Answer, QueryHandler, QueryMethod, RemoteQuery};

/// Answers with the query's body, or else with its path repeated this many times.
struct Echo(usize);

impl QueryHandler for Echo {
    fn answer(&self, question: RemoteQuery, reply: Box<dyn FnOnce(Answer) + Send>) {
        let body = match question.method {
            QueryMethod::Post(body) => body,
            QueryMethod::Get | QueryMethod::Delete => question.path.repeat(self.0).into_bytes(),
        };
        reply(Answer { status: 200, body });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_query_is_answered_while_the_link_is_up() {
    let mut nodes = Node::flock(2, &Setup::default()).await;
    let (asked, asking) = (nodes.remove(1), nodes.remove(0));
    asked.cluster.queries().set_handler(Arc::new(Echo(100_000)));
    until("both ways are open", || {
        asking.cluster.queries().can_ask(asked.id) && asked.cluster.queries().can_ask(asking.id)
    })
    .await;
    let question = RemoteQuery { method: QueryMethod::Get, may_change: false, path: "/path".to_owned() };
    let answer = asking.cluster.queries().ask(asked.id, question.clone()).await.unwrap();
    assert_eq!((answer.status, answer.body), (200, b"/path".repeat(100_000)));
    let post = |bytes| RemoteQuery { method: QueryMethod::Post(vec![b'7'; bytes]), ..question.clone() };
    assert_eq!(asking.cluster.queries().ask(asked.id, post((64 << 10) + 1)).await, None, "too long to send");
    let answer = asking.cluster.queries().ask(asked.id, post(64 << 10)).await.unwrap();
    assert_eq!(answer.body, vec![b'7'; 64 << 10]);
    let answer = asked.cluster.queries().ask(asking.id, question.clone()).await.unwrap();
    assert_eq!(answer.status, 503, "nobody answers there");
    let id = asked.id;
    asked.kill();
    until("the link is gone", || !asking.cluster.queries().can_ask(id)).await;
    assert_eq!(asking.cluster.queries().ask(id, question).await, None);
    asking.kill();
}

/// Answers, and then says so.
struct Prompt(Arc<Notify>);

impl QueryHandler for Prompt {
    fn answer(&self, _: RemoteQuery, reply: Box<dyn FnOnce(Answer) + Send>) {
        reply(Answer { status: 200, body: b"early".to_vec() });
        self.0.notify_one();
    }
}

/// Each node dials its own connection, so a query can arrive before there is a way back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answer_waits_for_the_connection_back() {
    let mut nodes = Node::flock(2, &Setup::default()).await;
    let (asked, asking, answered) = (nodes.remove(1), nodes.remove(0), Arc::new(Notify::new()));
    asked.cluster.queries().set_handler(Arc::new(Prompt(Arc::clone(&answered))));
    until("both ways are open", || {
        asking.cluster.queries().can_ask(asked.id) && asked.cluster.queries().can_ask(asking.id)
    })
    .await;
    let way_back = asked.cluster.context.links.get(asking.id).unwrap();
    way_back.session_sender.close();
    let reconnect = async {
        answered.notified().await;
        way_back.session_sender.open();
        asked.cluster.queries().on_sessions_open(asking.id);
    };
    let query = RemoteQuery { method: QueryMethod::Get, may_change: false, path: "/path".to_owned() };
    let both = async { tokio::join!(asking.cluster.queries().ask(asked.id, query), reconnect) };
    let (answer, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.expect("the answer is lost");
    assert_eq!(answer.unwrap().body, b"early");
    asked.kill();
    asking.kill();
}
