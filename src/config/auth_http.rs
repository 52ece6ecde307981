//! The keys of an `[[auth.source]]` of the type `http`.

use std::sync::Arc;

use flockmq_identity::http::{
    Encoding, HttpLayout, HttpMethod, HttpSettings, Param, Params, RequestSettings, ResponseMode,
};
use flockmq_identity::source::SourceType;
use flockmq_identity::template::{Piece, Placeholder, Placeholders, Template};
use flockmq_identity::{CommonSettings, Endpoint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, TRANSFER_ENCODING};

use super::auth_sources::{endpoint, named_values, refuse_unused_tls, template};
use super::error::ConfigError;
use super::keys::auth as key;
use super::kind::{Fit, path, text, word};
use super::section::{Placed, Section};
use super::text_file;
use super::tree::{Node, Value};

const OF_LOGIN: Placeholders = Placeholders::CLIENT.with(Placeholder::Password);

type Header = (HeaderName, Template);

pub(super) fn read(
    section: &mut Section,
    common: &CommonSettings,
) -> Result<Arc<dyn SourceType>, ConfigError> {
    let layout = take_layout(section)?;
    let of_acl =
        if layout.lists_rules() { Placeholders::CLIENT } else { Placeholders::CLIENT | Placeholders::ACTION };
    let url = section.take(key::URL, endpoint(OF_LOGIN))?;
    let acl_url = section.take(key::ACL_URL, endpoint(of_acl))?;
    let superuser_url = section.take(key::SUPERUSER_URL, endpoint(Placeholders::CLIENT))?;
    let headers = take_headers(section, OF_LOGIN | of_acl)?;
    let (mut method, mut encoding) = (HttpMethod::Post, encoding_of(&headers).unwrap_or(layout.encoding()));
    section.fill(key::METHOD, word(HttpMethod::WORDS), &mut method)?;
    section.fill(key::ENCODING, word(Encoding::WORDS), &mut encoding)?;
    let own_params = section.take(key::PARAMS, |node| params(node, OF_LOGIN))?;
    let acl_params = section.take(key::ACL_PARAMS, |node| params(node, of_acl))?;
    if url.is_none() && (acl_url.is_none() || superuser_url.is_some() || own_params.is_some()) {
        return Err(section.place(key::URL).error("must be set"));
    }
    if let (None, Some(params)) = (&acl_url, &acl_params) {
        return Err(params.place.error("needs acl_url"));
    }
    let request = |url: Option<Placed<Endpoint>>, own: Option<Placed<Params>>, of_layout: Params| {
        let params = own.map_or(of_layout, |own| own.value);
        url.map(|url| RequestSettings { url: url.value, method, encoding, headers: headers.clone(), params })
    };
    let mut asks_anonymous = false;
    section.set(key::ASK_ANONYMOUS, &mut asks_anonymous)?;
    let settings = HttpSettings {
        asks_anonymous,
        layout,
        login: request(url, own_params, layout.login_params(common.identity)),
        acl: request(acl_url, acl_params, layout.acl_params(common.identity)),
        superuser: request(superuser_url, None, layout.superuser_params(common.identity)),
    };
    refuse_unused_tls(section, common, settings.has_tls())?;
    let name = common.identity.placeholder();
    if settings.login.as_ref().is_some_and(|login| !login.placeholders().contains(name)) {
        let problem = format!(
            "the service does not receive ${{{}}}, so a client can claim any user's name",
            name.name()
        );
        section.warn_about_access(&section.place(key::PARAMS), &problem);
    }
    Ok(Arc::new(settings))
}

fn take_layout(section: &mut Section) -> Result<HttpLayout, ConfigError> {
    let layout =
        section.take(key::LAYOUT, word(HttpLayout::WORDS))?.map_or(HttpLayout::Emqx, |placed| placed.value);
    match (layout, section.take(key::RESPONSE, word(ResponseMode::WORDS))?) {
        (_, None) => Ok(layout),
        (HttpLayout::GoAuth(_), Some(mode)) => Ok(HttpLayout::GoAuth(mode.value)),
        (_, Some(mode)) => Err(mode.place.error("needs layout = \"go-auth\"")),
    }
}

/// Takes `headers`, and behind them the lines `Name: value` of `headers_file`.
fn take_headers(section: &mut Section, allowed: Placeholders) -> Result<Vec<Header>, ConfigError> {
    let listed = section.take(key::HEADERS, |node| named_values(node, text))?;
    let filed = section.take(key::HEADERS_FILE, |node| {
        let text = text_file::read_secret(&path(node)?)?;
        let lines = text.trim_start_matches('\u{feff}').lines().filter(|line| !line.trim().is_empty());
        let pairs =
            lines.map(|line| line.split_once(':').map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(pairs
            .collect::<Option<Vec<_>>>()
            .ok_or_else(|| "a line is not of the form Name: value".to_owned())?)
    })?;
    let mut headers = Vec::new();
    for Placed { value: pairs, place } in listed.into_iter().chain(filed) {
        for (name, value) in pairs {
            headers.push(header(name.trim(), value.trim(), allowed).map_err(|problem| place.error(problem))?);
        }
    }
    Ok(headers)
}

fn header(name: &str, value: &str, allowed: Placeholders) -> Result<Header, String> {
    let name: HeaderName = name.parse().map_err(|_| "a header's name is invalid")?;
    if name == CONTENT_LENGTH || name == TRANSFER_ENCODING {
        return Err(format!("{name} is derived from the body, and cannot be set"));
    }
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| format!("{name} contains a control character"))?;
    let value = Template::parse(value, allowed).map_err(|error| format!("{name}: {error}"))?;
    Ok((name, value))
}

/// The encoding that a `content-type` header names. EMQX and RMQTT are configured that way.
fn encoding_of(headers: &[Header]) -> Option<Encoding> {
    let [Piece::Text(text)] = headers.iter().rfind(|(name, _)| name == CONTENT_TYPE)?.1.pieces() else {
        return None;
    };
    Encoding::of_content_type(text)
}

fn params(node: &Node, allowed: Placeholders) -> Fit<Params> {
    named_values(node, |node| match &node.value {
        Value::Integer(number) => Ok(Param::Fixed((*number).into())),
        Value::Boolean(flag) => Ok(Param::Fixed((*flag).into())),
        Value::Table(_) => params(node, allowed).map(Param::Nested),
        _ => template(allowed)(node).map(Param::Text),
    })
}
