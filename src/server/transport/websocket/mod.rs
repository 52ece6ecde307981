//! WebSocket (RFC 6455) as a layer. The payloads of binary frames form one stream, so packets and frames need
//! not be aligned [MQTT5-6.0.0-2]. Payload is passed on as it arrives: no frame is ever collected.

mod forwarded;
mod upgrade;

use std::io::{self, Cursor};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use smallvec::SmallVec;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

use self::forwarded::Forwarded;
use super::{Layer, Source, Violation, discard, take_held};
use crate::settings::{ForwardedSettings, WebSocketSettings};

/// The longest frame header, and the longest payload of a control frame.
const HEADER_BYTES_MAX: usize = 14;
const CONTROL_BYTES_MAX: u64 = 125;

/// The server's end of a WebSocket connection.
pub(super) struct WebSocket {
    /// Set until the upgrade is complete.
    upgrade: Option<Arc<WebSocketSettings>>,
    /// The incomplete HTTP request, and later the bytes that came behind it.
    held: Vec<u8>,
    frames: Frames,
    /// Bytes of the last read that were no payload.
    framing_bytes: usize,
    /// Set if the listener trusts HTTP proxies.
    forwarded: Option<Box<Forwarded>>,
    /// The end of the input, which is reported after the payload before it.
    end: Option<Result<(), Box<Violation>>>,
}

/// Decodes the frames of a client.
#[derive(Default)]
struct Frames {
    /// The incomplete header of the next frame, or the incomplete payload of a control frame.
    partial: SmallVec<[u8; 16]>,
    current: Option<Frame>,
    /// A fragmented message has begun.
    is_in_message: bool,
    /// The status of our close frame, once the client has closed or broken the protocol.
    close_code: Option<CloseCode>,
}

/// The frame whose payload is being read.
#[derive(Clone, Copy)]
struct Frame {
    control: Option<Control>,
    left: u64,
    /// Rotated so that its first byte masks the next byte of the payload.
    mask: [u8; 4],
}

impl WebSocket {
    pub(super) fn new(settings: Arc<WebSocketSettings>) -> Self {
        Self {
            upgrade: Some(settings),
            held: Vec::new(),
            frames: Frames::default(),
            framing_bytes: 0,
            forwarded: None,
            end: None,
        }
    }

    /// Takes the client's address from the request, if `peer` or the sender behind its PROXY header is a trusted proxy.
    pub(super) fn trust_proxies(&mut self, settings: Arc<ForwardedSettings>, peer: IpAddr) {
        self.forwarded = Some(Box::new(Forwarded::new(settings, peer)));
    }

    /// Handles newly read bytes, and returns the length of the payload that is now at their beginning.
    fn on_bytes(&mut self, bytes: &mut [u8], out: &mut Vec<u8>) -> usize {
        let mut len = 0;
        let outcome = match &self.upgrade {
            None => self.frames.decode(bytes, &mut len, out),
            Some(settings) => {
                self.held.extend_from_slice(bytes);
                let forwarded = self.forwarded.as_deref_mut();
                upgrade::answer(&self.held, bytes.len(), settings, forwarded, out).map(|request_len| {
                    if let Some(request_len) = request_len {
                        discard(&mut self.held, request_len);
                        self.upgrade = None;
                    }
                })
            }
        };
        if outcome.is_err() || self.frames.close_code.is_some() {
            self.end = Some(outcome.map_err(Box::new));
        }
        self.framing_bytes = bytes.len() - len;
        len
    }

    fn has_frames_held(&self) -> bool {
        self.upgrade.is_none() && !self.held.is_empty()
    }
}

impl Layer for WebSocket {
    fn read(&mut self, source: Source<'_>, into: &mut [u8], out: &mut Vec<u8>) -> io::Result<Option<usize>> {
        let mut len = 0;
        self.framing_bytes = 0;
        if self.end.is_none() {
            match if self.has_frames_held() { take_held(&mut self.held, into) } else { source(into)? } {
                0 => self.end = Some(Ok(())),
                read => len = self.on_bytes(&mut into[..read], out),
            }
        }
        match &self.end {
            _ if 0 < len => Ok(Some(len)),
            None => Ok(None),
            Some(Ok(())) => Ok(Some(0)),
            Some(Err(violation)) => Err(Violation::clone(violation).into()),
        }
    }

    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        if self.upgrade.is_some() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        encode(OpCode::Data(Data::Binary), bytes, out);
        Ok(())
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        if self.upgrade.is_none() {
            let code = u16::from(self.frames.close_code.unwrap_or(CloseCode::Normal));
            encode(OpCode::Control(Control::Close), &code.to_be_bytes(), out);
        }
    }

    fn is_readable(&self) -> bool {
        self.has_frames_held() || self.end.is_some()
    }

    fn held_bytes(&self) -> usize {
        self.held.len()
    }

    fn framing_bytes(&self) -> usize {
        self.framing_bytes
    }

    fn settle_address(&mut self, reported: impl FnOnce() -> Option<SocketAddr>) {
        if let Some(Err(violation)) = self.forwarded.as_mut().map(|it| it.settle(reported)) {
            self.frames.close_code = Some(CloseCode::Policy);
            self.end = Some(Err(Box::new(violation)));
        }
    }

    fn client_address(&self) -> Option<SocketAddr> {
        self.forwarded.as_ref()?.client()
    }
}

impl Frames {
    /// Decodes in place: the payload of data frames moves to `bytes[..len]`. Stops after a close frame.
    fn decode(&mut self, bytes: &mut [u8], len: &mut usize, out: &mut Vec<u8>) -> Result<(), Violation> {
        let mut at = 0;
        while at < bytes.len() && self.close_code.is_none() {
            if self.current.is_none() {
                at += self.read_header(&bytes[at..])?;
            }
            let Some(frame) = &mut self.current else { break };
            let end = at + usize::try_from(frame.left).unwrap_or(usize::MAX).min(bytes.len() - at);
            unmask(&mut bytes[at..end], &mut frame.mask);
            frame.left -= (end - at) as u64;
            if frame.control.is_some() {
                self.partial.extend_from_slice(&bytes[at..end]);
            } else {
                bytes.copy_within(at..end, *len);
                *len += end - at;
            }
            at = end;
            if let Some(Frame { control: Some(control), .. }) = self.current.take_if(|frame| frame.left == 0)
            {
                let payload = std::mem::take(&mut self.partial);
                match control {
                    Control::Ping => encode(OpCode::Control(Control::Pong), &payload, out),
                    Control::Close => self.close_code = Some(CloseCode::Normal),
                    Control::Pong | Control::Reserved(_) => {}
                }
            }
        }
        Ok(())
    }

    /// Begins the next frame if its header is complete. Returns the number of bytes used.
    fn read_header(&mut self, bytes: &[u8]) -> Result<usize, Violation> {
        let known = self.partial.len();
        self.partial.extend_from_slice(&bytes[..bytes.len().min(HEADER_BYTES_MAX - known)]);
        let mut cursor = Cursor::new(&self.partial[..]);
        let parsed = FrameHeader::parse(&mut cursor);
        let header_len = cursor.position() as usize;
        let Some((header, left)) = parsed.map_err(|_| self.fail(CloseCode::Protocol, "an unknown opcode"))?
        else {
            return Ok(self.partial.len() - known);
        };
        self.partial.clear();
        let Some(mask) = header.mask else {
            return Err(self.fail(CloseCode::Protocol, "a frame without a mask"));
        };
        let control = match header.opcode {
            _ if header.rsv1 || header.rsv2 || header.rsv3 => {
                return Err(self.fail(CloseCode::Protocol, "a frame of an extension, such as compression"));
            }
            // [MQTT5-6.0.0-1]
            OpCode::Data(Data::Text) => return Err(self.fail(CloseCode::Unsupported, "a text frame")),
            OpCode::Data(data) if (data == Data::Continue) != self.is_in_message => {
                return Err(self.fail(CloseCode::Protocol, "fragments out of order"));
            }
            OpCode::Data(_) => {
                self.is_in_message = !header.is_final;
                None
            }
            OpCode::Control(_) if !header.is_final || CONTROL_BYTES_MAX < left => {
                return Err(self.fail(CloseCode::Protocol, "a long or fragmented control frame"));
            }
            OpCode::Control(control) => Some(control),
        };
        self.current = Some(Frame { control, left, mask });
        Ok(header_len - known)
    }

    fn fail(&mut self, code: CloseCode, detail: &str) -> Violation {
        self.close_code = Some(code);
        Violation::new("websocket_frame", detail)
    }
}

fn encode(opcode: OpCode, payload: &[u8], out: &mut Vec<u8>) {
    out.reserve(HEADER_BYTES_MAX + payload.len());
    // Writing to a vector cannot fail.
    _ = FrameHeader { opcode, ..FrameHeader::default() }.format(payload.len() as u64, out);
    out.extend_from_slice(payload);
}

/// Unmasks word by word, which the compiler vectorises, and rotates the mask for the bytes that follow.
fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    let key = u32::from_ne_bytes(*mask);
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ key).to_ne_bytes();
    }
    rest.iter_mut().zip(*mask).for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(rest.len());
}
