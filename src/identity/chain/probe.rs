//! Tries a source for `flockmq doctor`, with the requests for a user that does not exist. They pass neither the cache
//! nor the circuit breaker, and are not counted.

use std::sync::Arc;
use std::time::Duration;

use flockmq_auth::external::{AccessQuestion, Login};
use flockmq_mqtt::session::ClientId;

use super::guarded::GuardedSource;
use crate::source::SourceError;
use crate::template::Facts;

/// The user, the client and the topic of the requests.
const NAME: &str = "flockmq-doctor";

/// The outcome of trying one source.
#[derive(Clone, Debug)]
pub struct SourceProbe {
    /// The source's name.
    pub name: Arc<str>,
    /// Whether it has answered, if perhaps with something that is of no use for this user.
    pub has_answered: bool,
    /// The cause of a failure or an unusable answer, without secrets.
    pub error: Option<String>,
}

pub(super) async fn run(source: &GuardedSource, limit: Duration) -> SourceProbe {
    let (common, limit) = (source.common(), limit.min(source.common().timeout));
    let outcome = tokio::time::timeout(limit, ask(source)).await;
    let error = outcome.unwrap_or_else(|_| Err(SourceError::timed_out(limit))).err();
    SourceProbe {
        name: Arc::clone(&common.name),
        has_answered: !matches!(error, Some(SourceError::Unavailable(_))),
        error: error.map(|error| source.cause_of(&error)),
    }
}

async fn ask(GuardedSource { source, duties, settings, .. }: &GuardedSource) -> Result<(), SourceError> {
    let client_id = ClientId::parse(NAME, NAME.len()).map_err(|error| SourceError::unavailable(&error))?;
    let login = Login {
        user_name: Some(NAME.into()),
        password: Some(format!("{:032x}", rand::random::<u128>()).into_bytes().into()),
        address: Some([127, 0, 0, 1].into()),
        ..Login::new(client_id)
    };
    let facts = Facts::new(&login, settings.common.identity);
    source.probe(&facts).await?;
    if duties.logs_in && source.is_for(&facts) {
        source.log_in(&facts).await?;
    }
    if duties.lists_rules {
        source.rules(&facts).await?;
    }
    if duties.asks {
        let question = AccessQuestion { topic: NAME.into(), qos: 0, retain: None };
        source.ask(&Facts { question: Some(&question), ..facts }).await?;
    }
    Ok(())
}
