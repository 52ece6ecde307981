//! The settings of listeners.

#[doc(hidden)]
pub use flockmq_server::compat::Door;
#[doc(hidden)]
pub use flockmq_server::{
    Acceptor, BindError, Listeners, Prepared, Security, Server, Shared, Socket, read_certificates, wrap,
};
#[doc(inline)]
pub use flockmq_server::{
    Carrier, ForwardedHeader, ForwardedSettings, Listener, ProxyRequirement, Settings, WebSocketSettings,
};
