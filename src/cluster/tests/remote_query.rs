//! Tests of remote queries over the links.

use std::sync::Arc;

use super::node::{Node, Setup, until};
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
