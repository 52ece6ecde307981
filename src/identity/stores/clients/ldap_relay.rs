//! Runs the LDAP library on a stream of ours, which can have a limit on answers. The library takes only plain sockets,
//! so it gets one end of a socket pair.

use flockmq_runtime::net::Stream;
use ldap3::exop::Exop;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, LdapError, StdStream};
use tokio::net::UnixStream;

/// The name of the operation StartTLS (RFC 4511, section 4.14).
const START_TLS: &str = "1.3.6.1.4.1.1466.20037";

/// Returns a client, and the future that serves it until the connection ends.
pub(super) async fn open<S: Stream>(mut stream: S) -> Result<(Ldap, impl Future<Output = ()>), LdapError> {
    let (theirs, mut ours) = UnixStream::pair()?;
    let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(theirs.into_std()?));
    let (driver, ldap) = LdapConnAsync::with_settings(settings, "ldapi:///").await?;
    // The end of either closes the pair, and the client's request then fails.
    let relay = async move { tokio::io::copy_bidirectional(&mut ours, &mut stream).await };
    Ok((ldap, async move { _ = tokio::join!(driver.drive(), relay) }))
}

/// Asks the server to expect a TLS handshake. It uses a client of its own, so that nothing that arrives in plain text
/// behind the response can pass for a later one.
pub(super) async fn start_tls(stream: impl Stream) -> Result<(), LdapError> {
    let (mut ldap, driver) = open(stream).await?;
    tokio::select! {
        response = ldap.extended(Exop { name: Some(START_TLS.to_owned()), val: None }) => response?.success().map(drop),
        () = driver => Err(LdapError::EndOfStream),
    }
}
