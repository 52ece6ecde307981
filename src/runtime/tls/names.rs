//! The names in a certificate.

use std::fmt::Write as _;

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, GeneralName, X509Certificate, X509Name};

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
    ("2.5.4.13", "description"),
    ("2.5.4.15", "businessCategory"),
    ("2.5.4.17", "postalCode"),
    ("2.5.4.41", "name"),
    ("2.5.4.42", "GN"),
    ("2.5.4.43", "initials"),
    ("2.5.4.44", "generationQualifier"),
    ("2.5.4.46", "dnQualifier"),
    ("2.5.4.65", "pseudonym"),
    ("2.5.4.97", "organizationIdentifier"),
    ("1.2.840.113549.1.9.2", "unstructuredName"),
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

/// Returns a form in which two names are equal if OpenSSL takes them as equal: string type, ASCII case and repeated
/// spaces make no difference. The form is a list in brackets.
pub(super) fn canonical_name(name: &X509Name<'_>) -> Vec<u8> {
    let folded =
        |text: String| text.split_ascii_whitespace().collect::<Vec<_>>().join(" ").to_ascii_lowercase();
    let canonical = |it: &AttributeTypeAndValue<'_>| match text_of(it) {
        Some(text) => format!("{:?}={:?}", it.attr_type().as_bytes(), folded(text)),
        None => format!("{:?}={:?}", it.attr_type().as_bytes(), it.attr_value().data),
    };
    let parts: Vec<String> = name.iter().map(|part| part.iter().map(canonical).collect()).collect();
    format!("[{}]", parts.join(",")).into_bytes()
}

fn alternative_names<'a>(certificate: &X509Certificate<'a>) -> Vec<GeneralName<'a>> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.map(|it| it.value.general_names.clone()).unwrap_or_default()
}

/// A subject with several Common Names has none: the authority may have checked another one than the first.
pub(super) fn common_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut names = certificate.subject().iter_common_name();
    text_of(names.next().filter(|_| names.next().is_none())?)
}

/// Formats the subject as `openssl x509 -subject -nameopt RFC2253` and mosquitto do. Different subjects never
/// give the same name.
fn distinguished_name(certificate: &X509Certificate<'_>) -> Option<String> {
    let mut parts = Vec::new();
    for part in certificate.subject().iter() {
        let mut attributes = part.iter().map(attribute).collect::<Option<Vec<_>>>()?;
        attributes.reverse();
        parts.push(attributes.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let oid = attribute.attr_type().to_id_string();
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == oid).map_or(oid.as_str(), |(_, name)| name);
    let value = text_of(attribute)?;
    let mut text = format!("{name}=");
    for (at, byte) in value.bytes().enumerate() {
        let is_special = b"\"+,;<>\\".contains(&byte)
            || (at == 0 && matches!(byte, b' ' | b'#'))
            || (at + 1 == value.len() && byte == b' ');
        match byte {
            b' '..=b'~' => write!(text, "{}{}", if is_special { "\\" } else { "" }, char::from(byte)).ok()?,
            _ => write!(text, "\\{byte:02X}").ok()?,
        }
    }
    Some(text)
}

/// Decodes a value, also in the string types of older tools. T61String is read as Latin-1, as OpenSSL does.
fn text_of(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match (value.tag(), value.data.as_chunks::<2>()) {
        (Tag::T61String, _) => Some(value.data.iter().copied().map(char::from).collect()),
        (Tag::BmpString, (pairs, [])) => {
            char::decode_utf16(pairs.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}
