//! Judges an action that no client takes, for `auth try` and `explain`. The answers stay out of any connection's grant.

use std::sync::Arc;

use flockmq_auth::Rights;
use flockmq_auth::external::{AccessQuestion, ClientGrant, Grant, Login, SourceFailure};
use flockmq_mqtt::message::{Publication, Qos};
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::net::clock;

use super::Grants;
use crate::publish::{Origin, Refusal, heading};

/// The decision on the action of a trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessTrial {
    /// Whether the action is allowed.
    pub is_allowed: bool,
    /// The rule, source or setting that has decided.
    pub by: String,
}

impl Grants {
    /// Decides on an action whose topic is rewritten already; `None` if the topic is invalid.
    pub async fn try_action(
        &self,
        login: Login,
        grant: Grant,
        action: &AccessQuestion,
    ) -> Option<Result<AccessTrial, SourceFailure>> {
        let rights = self.rights_with(&Arc::new(ClientGrant::new(login, grant)))?;
        let Some(retain) = action.retain else {
            let filter = TopicFilter::parse(&action.topic).ok()?;
            let judge = || rights.to_add_subscription(&filter, action.qos, false);
            let answered_by = self.ask(&rights, judge().is_unanswered().then(|| action.clone())).await;
            let by = |source: Option<String>| source.unwrap_or_else(|| rights.describe(judge()));
            return Some(answered_by.map(|it| AccessTrial { is_allowed: judge().is_allowed, by: by(it) }));
        };
        let message = heading(TopicRef::parse(&action.topic).ok()?, Qos::from_u8(action.qos)?, retain, None);
        let origin = Origin::Planned(Some(&rights));
        let answered_by = self.ask(&rights, self.admission.question(origin, &message).map(|it| it.0)).await;
        let (is_allowed, by) = match self.admission.decide(clock::now(), origin, &mut { message }, &mut None)
        {
            Ok(to) => {
                (true, rights.describe(rights.to_publish(to.final_topic(message.topic), action.qos, retain)))
            }
            Err(Refusal::Forbidden(verdict)) => (false, rights.describe(verdict)),
            Err(refusal) => {
                (false, format!("the node: {}", self.admission.describe(&refusal, message.topic)))
            }
        };
        Some(answered_by.map(|it| AccessTrial { is_allowed, by: it.unwrap_or(by) }))
    }

    /// The rights of a client, with the answer of its source about this message if that has to decide.
    pub(crate) async fn with_answer(&self, rights: Arc<Rights>, message: &Publication<'_>) -> Arc<Rights> {
        let question = self.admission.question(Origin::Supposed(Some(&rights)), message).map(|it| it.0);
        let Some(held) = rights.grant().filter(|_| question.is_some()) else { return rights };
        let copy = Arc::new(ClientGrant::new(held.login().clone(), Grant::clone(&held.current())));
        let own = rights.with_answers_of(copy);
        // After a failure the message is refused for the lack of an answer, as a real one would be.
        _ = self.ask(&own, question).await;
        Arc::new(own)
    }

    /// Returns the text that names the source which has decided, if one has.
    async fn ask(
        &self,
        rights: &Rights,
        question: Option<AccessQuestion>,
    ) -> Result<Option<String>, SourceFailure> {
        let (Some(question), Some(grant), Some(chain)) = (question, rights.grant(), self.chain()) else {
            return Ok(None);
        };
        let reply = chain.ask(grant.login(), &grant.current(), &question).await?;
        grant.on_reply(clock::now(), question, &reply);
        Ok(reply.decision.map(|(_, source)| format!("the response from source {source}")))
    }
}
