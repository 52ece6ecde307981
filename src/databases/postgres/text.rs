//! Values of any PostgreSQL type as text. Sans-io.

use std::error::Error;

use bytes::BytesMut;
use tokio_postgres::types::{Format, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked};

/// The value of a type that cannot be read. It is no UTF-8, so only a column that is used fails.
const UNREADABLE: [u8; 1] = [0xFF];

/// A value of any type as text. The server converts a parameter to the type that the query needs.
pub(super) struct Text<T>(pub(super) T);

/// The library logs parameters.
impl<T> std::fmt::Debug for Text<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Text(..)")
    }
}

impl ToSql for Text<&[u8]> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, kind: &Type) -> Format {
        // The text form of `bytea` has escapes.
        if *kind == Type::BYTEA { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

impl FromSql<'_> for Text<Vec<u8>> {
    fn from_sql(kind: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        Ok(Self(match (kind, kind.kind()) {
            (&Type::BOOL, _) => bool::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT2, _) => i16::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT4, _) => i32::from_sql(kind, raw)?.to_string().into(),
            (&Type::INT8, _) => i64::from_sql(kind, raw)?.to_string().into(),
            (&Type::NUMERIC, _) => match *raw {
                // The number of digits to the base 10,000, their weight, the sign, the scale, and the digits.
                [0, 0, _, _, 0, 0, _, _] => "0".into(),
                [0, 1, 0, 0, 0, 0, _, _, high, low] => u16::from_be_bytes([high, low]).to_string().into(),
                _ => UNREADABLE.into(),
            },
            (&Type::UUID, _) => {
                let hex = format!("{:032x}", u128::from_be_bytes(raw.try_into()?));
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-").into()
            }
            (&Type::BPCHAR, _) => raw.trim_ascii_end().into(),
            (&Type::BYTEA | &Type::CHAR, _) | (_, Kind::Enum(_)) => raw.into(),
            (_, Kind::Array(_)) => match Vec::<Self>::from_sql(kind, raw) {
                Ok(items) => items.into_iter().map(|it| it.0).collect::<Vec<_>>().join(&b','),
                Err(_) => UNREADABLE.into(),
            },
            _ if <&str as FromSql<'_>>::accepts(kind) => <&str>::from_sql(kind, raw)?.into(),
            _ => UNREADABLE.into(),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
