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
use crate::template::{Facts, Placeholder, Placeholders};

const UNSENDABLE: &str = "a name or the password cannot be sent in the URL or in a header";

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
    /// Whether `url` is also asked about clients without a name or a password.
    pub asks_anonymous: bool,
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
            gives_rules: false,
            restricts_anonymous: false,
            asks: self.acl.is_some() && !lists_rules,
            names_user: true,
            logs_in_anonymous: self.asks_anonymous,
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

    /// Lets `superuser_url` decide, if there is one.
    async fn with_superuser(&self, account: Account, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let Some(request) = &self.settings.superuser else { return Ok(Finding::Account(account)) };
        let response = self.send(Some(request), facts).await?;
        let ruling =
            response.map(|it| answers::ruling(self.settings.layout, &it)).transpose()?.unwrap_or_default();
        let is_superuser = ruling.permission == Some(Permission::Allow);
        Ok(Finding::Account(Account { is_superuser, may_be_superuser: ruling.is_ambiguous, ..account }))
    }

    async fn ask_url(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        match self.send(self.settings.login.as_ref(), facts).await? {
            Some(response) => answers::login(self.settings.layout, &response, facts),
            None => Ok(Finding::Deny(UNSENDABLE.to_owned())),
        }
    }
}

#[async_trait]
impl Source for HttpSource {
    fn is_for(&self, facts: &Facts<'_>) -> bool {
        str::from_utf8(facts.password()).is_ok_and(|password| {
            self.settings.asks_anonymous || !(password.is_empty() && facts.name().is_empty())
        })
    }

    async fn log_in(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        match self.ask_url(facts).await? {
            Finding::Account(account) => self.with_superuser(account, facts).await,
            finding => Ok(finding),
        }
    }

    async fn look_up(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        self.with_superuser(Account::default(), facts).await
    }

    /// A service that is told nothing of certificates would only find the password missing.
    async fn screen(&self, facts: &Facts<'_>) -> Result<Finding, SourceError> {
        let placeholders =
            self.settings.login.as_ref().map_or(Placeholders::NONE, RequestSettings::placeholders);
        let is_told = |it: Placeholder| placeholders.contains(it) && !facts.value(it).is_empty();
        match is_told(Placeholder::CertCommonName) || is_told(Placeholder::CertSubject) {
            true => self.ask_url(facts).await,
            false => Ok(Finding::Ignore),
        }
    }

    async fn rules(&self, facts: &Facts<'_>) -> Result<Vec<RuleSettings>, SourceError> {
        let response = self.send(self.settings.acl.as_ref(), facts).await?;
        answers::rule_list(&response.ok_or_else(|| SourceError::BadAnswer(UNSENDABLE.to_owned()))?, facts)
    }

    async fn ask(&self, facts: &Facts<'_>) -> Result<Ruling, SourceError> {
        let layout = self.settings.layout;
        let facts = Facts { access: facts.question.map(|question| layout.access(question)), ..*facts };
        match self.send(self.settings.acl.as_ref(), &facts).await? {
            Some(response) => answers::ruling(layout, &response),
            None => Ok(Ruling { permission: Some(Permission::Deny), ..Ruling::default() }),
        }
    }
}
