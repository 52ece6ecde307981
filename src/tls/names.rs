//! The names in a certificate.

use std::fmt::Write as _;

use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate};

use super::settings::UserNameField;

/// The short names of attributes, as OpenSSL prints them.
const ATTRIBUTES: &[(&str, &str)] = &[
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "serialNumber"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "street"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "title"),
    ("2.5.4.42", "GN"),
    ("1.2.840.113549.1.9.1", "emailAddress"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Returns the user name in a certificate; `None` if the field is missing or ambiguous.
#[must_use]
pub fn user_name(der: &[u8], field: UserNameField) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    match field {
        UserNameField::CommonName => common_name(&certificate),
        UserNameField::DistinguishedName => distinguished_name(&certificate),
        UserNameField::AlternativeName => {
            alternative_names(&certificate).into_iter().find_map(|it| match it {
                GeneralName::DNSName(name) | GeneralName::RFC822Name(name) | GeneralName::URI(name) => {
                    Some(name.to_owned())
                }
                _ => None,
            })
        }
    }
    .filter(|name| !name.is_empty())
}

/// Returns the DNS names of a server's certificate, or else its Common Name.
pub(super) fn host_names(der: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Vec::new() };
    let dns_name = |name| if let GeneralName::DNSName(name) = name { Some(name.to_owned()) } else { None };
    let names: Vec<String> = alternative_names(&certificate).into_iter().filter_map(dns_name).collect();
    if names.is_empty() { common_name(&certificate).into_iter().collect() } else { names }
}

fn alternative_names<'a>(certificate: &X509Certificate<'a>) -> Vec<GeneralName<'a>> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.map(|it| it.value.general_names.clone()).unwrap_or_default()
}

/// A subject with several Common Names has none: the authority may have checked another one than the first.
fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut names = certificate.subject().iter_common_name();
    names.next().filter(|_| names.next().is_none())?.as_str().ok().map(str::to_owned)
}

/// Formats the subject as RFC 4514 does, so that different subjects never give the same name.
fn distinguished_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for part in certificate.subject().iter() {
        parts.push(part.iter().map(attribute).collect::<Option<Vec<_>>>()?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == oid).map_or(oid.as_str(), |(_, name)| name);
    let value = attribute.as_str().ok()?;
    let mut text = format!("{name}=");
    for (at, c) in value.char_indices() {
        let is_special = "\"+,;<>\\".contains(c)
            || (at == 0 && matches!(c, ' ' | '#'))
            || (at + 1 == value.len() && c == ' ');
        write!(text, "{}{c}", if is_special { "\\" } else { "" }).ok()?;
    }
    Some(text)
}
