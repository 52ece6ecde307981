//! Takes DER values apart and puts them together, without interpreting them.

use webpki::Error;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Encode as _, Reader as _, SliceReader, Tag, TagNumber};

/// Splits bytes into the encoded values that stand in them one after the other.
pub(super) fn split(bytes: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut reader = SliceReader::new(bytes).map_err(|_| Error::BadDer)?;
    let mut values = Vec::new();
    while !reader.is_finished() {
        values.push(reader.tlv_bytes().map_err(|_| Error::BadDer)?);
    }
    Ok(values)
}

/// Returns a value without its tag and length.
pub(super) fn content(value: &[u8]) -> Result<&[u8], Error> {
    AnyRef::from_der(value).map(AnyRef::value).map_err(|_| Error::BadDer)
}

/// Returns the encoded fields of a sequence.
pub(super) fn fields(sequence: &[u8]) -> Result<Vec<&[u8]>, Error> {
    split(content(sequence)?)
}

pub(super) fn has_tag(value: &[u8], tag: Tag) -> bool {
    SliceReader::new(value).and_then(|mut reader| Tag::decode(&mut reader)) == Ok(tag)
}

/// The tag `[number] EXPLICIT`.
pub(super) const fn explicit(number: u32) -> Tag {
    Tag::ContextSpecific { constructed: true, number: TagNumber(number) }
}

/// Encodes a value whose content is all of `parts`.
pub(super) fn encode(tag: Tag, parts: &[&[u8]]) -> Result<Vec<u8>, Error> {
    AnyRef::new(tag, &parts.concat()).and_then(|value| value.to_der()).map_err(|_| Error::BadDer)
}

pub(super) fn sequence(fields: &[&[u8]]) -> Result<Vec<u8>, Error> {
    encode(Tag::Sequence, fields)
}

pub(super) fn bit_string(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    encode(Tag::BitString, &[&[0], bytes])
}

/// Encodes an extension of a certificate or a revocation list (RFC 5280, section 4.1).
pub(super) fn extension(oid: &[u8], is_critical: bool, value: &[u8]) -> Result<Vec<u8>, Error> {
    let critical = if is_critical { encode(Tag::Boolean, &[&[0xff]])? } else { Vec::new() };
    sequence(&[&encode(Tag::ObjectIdentifier, &[oid])?, &critical, &encode(Tag::OctetString, &[value])?])
}
