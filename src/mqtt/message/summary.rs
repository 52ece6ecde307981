//! The facts about a message that the black box records.

/// A message without its properties, and with only the first bytes of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary<'a> {
    /// The Topic Name.
    pub topic: &'a str,
    /// The publisher's Client Identifier.
    pub publisher: Option<&'a str>,
    /// The publisher's QoS.
    pub qos: u8,
    /// The RETAIN flag.
    pub retain: bool,
    /// The size of the whole payload.
    pub size: u32,
    /// The first bytes of the payload.
    pub payload: &'a [u8],
}
