//! An HTTP service on loopback whose answers a test scripts, and which records its requests.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::{Condvar, Mutex};
use serde_json::{Value, json};

use crate::support::close_listener;
use crate::support::ports::free_port;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    /// The path as it was sent, without the query.
    pub(crate) path: String,
    pub(crate) query: String,
    pub(crate) body: String,
    /// The headers, with their names in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    /// The JSON body, or else the fields of the query and the form.
    pub(crate) fields: Value,
}

impl Request {
    /// The text of a field, which is empty if there is none.
    pub(crate) fn field(&self, name: &str) -> &str {
        self.fields[name].as_str().unwrap_or_default()
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// The status, further header lines and the body.
    Answer(u16, String, String),
    /// The request waits for the next script.
    Hang,
    /// The connection is closed without an answer.
    Close,
}

impl Reply {
    pub(crate) fn status(status: u16) -> Self {
        Self::Answer(status, String::new(), String::new())
    }

    /// Status 200 with text or JSON.
    pub(crate) fn body(body: impl ToString) -> Self {
        Self::Answer(200, String::new(), body.to_string())
    }

    /// EMQX's answer `allow` or `deny`.
    pub(crate) fn allow_if(is_allowed: bool) -> Self {
        Self::body(json!({ "result": if is_allowed { "allow" } else { "deny" } }))
    }
}

/// Dropping the service closes its port and its connections.
pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    shared: Arc<(Mutex<State>, Condvar)>,
    acceptor: Option<JoinHandle<()>>,
}

struct State {
    script: Box<dyn FnMut(&Request) -> Reply + Send>,
    requests: Vec<Request>,
    connections: Vec<TcpStream>,
    is_stopped: bool,
}

impl Service {
    pub(crate) fn start(script: impl FnMut(&Request) -> Reply + Send + 'static) -> Self {
        Self::start_at(([127, 0, 0, 1], free_port()).into(), script)
    }

    pub(crate) fn start_at(
        address: SocketAddr,
        script: impl FnMut(&Request) -> Reply + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        let state = State {
            script: Box::new(script),
            requests: Vec::new(),
            connections: Vec::new(),
            is_stopped: false,
        };
        let shared = Arc::new((Mutex::new(state), Condvar::new()));
        let own = Arc::clone(&shared);
        let acceptor = thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !own.0.lock().is_stopped) {
                own.0.lock().connections.extend(stream.try_clone());
                let shared = Arc::clone(&own);
                thread::spawn(move || {
                    serve(&stream, &shared);
                    _ = stream.shutdown(Shutdown::Both);
                });
            }
            close_listener(listener);
        });
        Self { address, shared, acceptor: Some(acceptor) }
    }

    /// Replaces the script, also for the requests that hang.
    pub(crate) fn answer(&self, script: impl FnMut(&Request) -> Reply + Send + 'static) {
        self.shared.0.lock().script = Box::new(script);
        self.shared.1.notify_all();
    }

    /// A source of the type `http` with these lines, in which `URL` stands for the service.
    pub(crate) fn source(&self, lines: &str) -> String {
        format!(
            "[[auth.source]]\ntype = 'http'\n{}\n",
            lines.replace("URL", &format!("http://{}", self.address))
        )
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.shared.0.lock().requests)
    }

    /// The number of connections so far.
    pub(crate) fn connections(&self) -> usize {
        self.shared.0.lock().connections.len()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.shared.0.lock().is_stopped = true;
        self.answer(|_| Reply::Close);
        // A connection wakes the acceptor.
        _ = TcpStream::connect(self.address);
        _ = self.acceptor.take().map(JoinHandle::join);
        self.shared.0.lock().connections.iter().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }
}

fn serve(mut stream: &TcpStream, (state, script_changed): &(Mutex<State>, Condvar)) {
    let mut reader = BufReader::new(stream);
    while let Some(request) = read_request(&mut reader) {
        let mut state = state.lock();
        state.requests.push(request.clone());
        let answer = loop {
            match (state.script)(&request) {
                Reply::Answer(status, headers, body) => {
                    break format!(
                        "HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}",
                        body.len()
                    );
                }
                Reply::Hang => script_changed.wait(&mut state),
                Reply::Close => return,
            }
        };
        drop(state);
        // The node may have given up.
        _ = stream.write_all(answer.as_bytes());
        if request.headers.get("connection").is_some_and(|it| it == "close") {
            return;
        }
    }
}

fn read_request(reader: &mut BufReader<&TcpStream>) -> Option<Request> {
    let head: Vec<String> =
        reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let (method, target) = head.first()?.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let headers = head[1..].iter().filter_map(|line| line.split_once(':'));
    let headers: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
    let (length, mut body) = (headers.get("content-length").and_then(|it| it.parse().ok()), String::new());
    reader.take(length.unwrap_or(0)).read_to_string(&mut body).ok()?;
    let fields = match headers.get("content-type").map(String::as_str) {
        Some("application/json") => serde_json::from_str(&body).ok()?,
        _ => {
            let pairs = query.split('&').chain(body.split('&')).filter_map(|pair| pair.split_once('='));
            pairs.map(|(name, value)| (decode(name), decode(value))).collect()
        }
    };
    Some(Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: query.to_owned(),
        body,
        headers,
        fields,
    })
}

/// Decodes a value of a form.
pub(crate) fn decode(text: &str) -> String {
    let text = text.replace('+', " ");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).expect("two hex digits"));
        bytes.extend(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).expect("UTF-8")
}
