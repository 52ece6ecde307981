//! The source `http`: a service that was written for EMQX, RMQTT, mosquitto-go-auth or comqtt.

pub mod answers;
mod layout;
mod requests;

use async_trait::async_trait;
use bytes::Bytes;
use flockmq_auth::{Permission, RuleSettings};
use flockmq_runtime::net::http_client::{HttpClient, HttpError};
use hyper::Response;
pub use layout::{HttpLayout, ResponseMode};
pub use requests::{Encoding, HttpMethod, Param, Params, RequestSettings};

use crate::settings::CommonSettings;
use crate::source::{
    ANSWER_BYTES_MAX, Account, Duties, Finding, OpenError, Ruling, Source, SourceError, SourceType,
};
use crate::template::{Facts, Placeholders};

const UNSENDABLE: &str = "a name or the password cannot stand in the URL or in a header";

/// The keys of a source of the type `http`.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// The broker that the service was written for.
    pub layout: HttpLayout,
    /// The request to `url`.
    pub login: Option<RequestSettings>,
    /// The request to `acl_url`.
    pub acl: Option<RequestSettings>,
    /// The request to `superuser_url`, which then alone decides who is a superuser.
    pub superuser: Option<RequestSettings>,
}

impl HttpSettings {
    /// Whether any URL is `https`.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.requests().any(|request| request.url.is_tls())
    }

    fn requests(&self) -> impl Iterator<Item = &RequestSettings> {
        [&self.login, &self.acl, &self.superuser].into_iter().flatten()
    }
}

impl SourceType for HttpSettings {
    fn duties(&self) -> Duties {
        let lists_rules = self.acl.is_some() && self.layout.lists_rules();
        // Answers to questions are kept by the connection, and not in the cache.
        let cached = self.login.iter().chain(&self.superuser).chain(self.acl.iter().filter(|_| lists_rules));
        Duties {
            logs_in: self.login.is_some(),
            looks_up: self.superuser.is_some(),
            lists_rules,
            restricts_anonymous: false,
            asks: self.acl.is_some() && !lists_rules,
            names_user: true,
            placeholders: cached.fold(Placeholders::NONE, |all, request| all | request.placeholders()),
        }
    }

    fn location(&self) -> String {
        self.requests().next().map(|request| request.url.to_string()).unwrap_or_default()
    }

    fn open(&self, common: &CommonSettings) -> Result<Box<dyn Source>, OpenError> {
        let tls = self.has_tls().then(|| common.tls.client_config()).transpose()?;
        Ok(Box::new(HttpSource { settings: self.clone(), client: HttpClient::new(tls, common.timeout) }))
    }
}

struct HttpSource {
    settings: HttpSettings,
    client: HttpClient,
}

impl HttpSource {
    /// Returns `None` if the request is not configured, or cannot carry the client's text unchanged.
    async fn send(
        &self,
        request: Option<&RequestSettings>,
        facts: &Facts<'_>,
    ) -> Result<Option<Response<Bytes>>, SourceError> {
        let Some(request) = request.and_then(|it| it.build(self.settings.layout, facts)) else {
            return Ok(None);
        };
        match self.client.send(request, ANSWER_BYTES_MAX).await {
            Ok(response) => Ok(Some(response)),
            Err(error @ HttpError::TooLarge(_)) => Err(SourceError::BadAnswer(error.to_string())),
            Err(error) => Err(SourceError::unavailable(&error)),
        }
    }

    async fn is_superuser(&self, facts: &Facts<'_>) -> Result<bool, SourceError> {
        let Some(response) = self.send(self.settings.superuser.as_ref(), facts).await? else {
            return Ok(false);
        };
        Ok(answers::ruling(self.settings.layout, &response)?.permission == Some(Permission::Allow))
    }
}

#[async_trait]
impl Source for HttpSource {
    fn is_for(&self, facts: &Facts<'_>) -> bool {
        str::from_utf8(facts.password())
            .is_ok_and(|password| !(password.is_empty() && facts.name().is_empty()))
    }

    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let Some(response) = self.send(self.settings.login.as_ref(), facts).await? else {
            return Ok(Finding::Deny(UNSENDABLE.to_owned()));
        };
        let mut finding = answers::login(self.settings.layout, &response, facts)?;
        if let (Finding::Account(account), Some(_)) = (&mut finding, &self.settings.superuser) {
            account.is_superuser = self.is_superuser(facts).await?;
        }
        Ok(finding)
    }

    async fn look_up(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        Ok(Finding::Account(Account { is_superuser: self.is_superuser(facts).await?, ..Account::default() }))
    }

    async fn rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let response = self.send(self.settings.acl.as_ref(), facts).await?;
        answers::rule_list(&response.ok_or_else(|| SourceError::BadAnswer(UNSENDABLE.to_owned()))?)
    }

    async fn ask(&self, facts: &Facts<'_>) -> Result<Ruling, SourceError> {
        let layout = self.settings.layout;
        let facts = Facts { access: facts.question.map(|question| layout.access(question)), ..*facts };
        match self.send(self.settings.acl.as_ref(), &facts).await? {
            Some(response) => answers::ruling(layout, &response),
            None => Ok(Ruling { permission: Some(Permission::Deny), valid_for: None }),
        }
    }
}
