//! The cluster's credentials in force: secrets and the keys derived from them, or certificates. A reload replaces
//! them while the node runs.

use std::fmt;
use std::sync::Arc;

use flockmq_runtime::secret::BYTE_ORDER_MARK;
use flockmq_runtime::tls::{Certificates, NodeConfig};
use hkdf::Hkdf;
use parking_lot::Mutex;
use sha2::Sha256;
use tokio::sync::watch;

use super::settings::{Secret, Settings};

/// The credentials of a running node. Clones share them.
#[derive(Clone)]
pub struct Keyring(Arc<Ring>);

struct Ring {
    cluster_name: String,
    secrets: Mutex<SecretPair>,
    mesh: watch::Sender<Keys>,
    gossip: watch::Sender<Keys>,
    certificates: Option<Arc<Certificates>>,
}

/// `cluster.secret` and `cluster.accepted_secret`.
#[derive(Clone)]
pub(super) struct SecretPair {
    pub(super) own: Option<Secret>,
    pub(super) accepted: Option<Secret>,
}

/// The keys for one purpose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The key with which this node dials and gossips. Peers may use it too.
    pub own: Key,
    /// A second key that peers may use while the secret is being rotated.
    pub accepted: Option<Key>,
}

impl Keyring {
    pub(super) fn new(settings: &Settings) -> Self {
        let certificates = settings.certificates.clone();
        let is_read = certificates.as_ref().is_some_and(|it| it.node_config().is_some());
        assert_eq!(settings.tls.is_some(), is_read, "the files of [cluster.tls] are read before the start");
        let secrets = SecretPair::of(settings);
        let keys = |purpose| watch::Sender::new(secrets.keys(&settings.name, purpose));
        let (mesh, gossip) = (keys(MESH), keys(GOSSIP));
        Self(Arc::new(Ring {
            cluster_name: settings.name.clone(),
            secrets: Mutex::new(secrets),
            mesh,
            gossip,
            certificates,
        }))
    }

    /// Puts the secrets of `settings` in force, and returns the configuration keys whose secret has changed.
    ///
    /// Returns `None` and changes nothing unless the node has a secret before and after, because the links of
    /// a cluster without one may be unencrypted.
    pub fn replace(&self, settings: &Settings) -> Option<Vec<&'static str>> {
        let (ring, new) = (&self.0, SecretPair::of(settings));
        let mut secrets = ring.secrets.lock();
        if secrets.own.is_none() || new.own.is_none() {
            return None;
        }
        let mut changed = Vec::new();
        changed.extend((secrets.accepted != new.accepted).then_some("cluster.accepted_secret"));
        changed.extend((secrets.own != new.own).then_some("cluster.secret"));
        if !changed.is_empty() {
            ring.mesh.send_replace(new.keys(&ring.cluster_name, MESH));
            ring.gossip.send_replace(new.keys(&ring.cluster_name, GOSSIP));
            *secrets = new;
        }
        Some(changed)
    }

    /// The certificates of `[cluster.tls]`.
    #[must_use]
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.0.certificates.as_ref()
    }

    /// The configuration for a new connection, if the cluster uses TLS.
    pub(super) fn tls(&self) -> Option<Arc<NodeConfig>> {
        self.certificates()?.node_config()
    }

    pub(super) fn secrets(&self) -> SecretPair {
        self.0.secrets.lock().clone()
    }

    /// Follows the keys of link handshakes.
    pub(super) fn mesh(&self) -> watch::Receiver<Keys> {
        self.0.mesh.subscribe()
    }

    /// Follows the keys of gossip datagrams.
    pub(super) fn gossip(&self) -> watch::Receiver<Keys> {
        self.0.gossip.subscribe()
    }
}

const MESH: &str = "mesh";
const GOSSIP: &str = "gossip";

impl SecretPair {
    fn of(settings: &Settings) -> Self {
        Self { own: settings.secret.clone(), accepted: settings.accepted_secret.clone() }
    }

    /// Without a secret the key follows from the cluster's name, which keeps clusters apart and protects nothing.
    fn keys(&self, cluster_name: &str, purpose: &str) -> Keys {
        let derive = |secret: &[u8]| Key::derive(cluster_name, secret, purpose);
        Keys {
            own: derive(self.own.as_ref().map_or(&b"no secret"[..], Secret::expose)),
            accepted: self.accepted.as_ref().map(Secret::expose).map(derive),
        }
    }
}

/// A 256-bit key that only the nodes of one cluster can derive. Shows nothing of itself in `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    bytes: [u8; 32],
    /// The key of the same secret with a byte order mark, or without it if this one has it.
    other_spelling: [u8; 32],
}

impl Key {
    /// Derives the key for one `purpose` ("gossip", "mesh") from the cluster's shared secret with
    /// HKDF-SHA256.
    ///
    /// The cluster name is an input, so clusters that share a secret get different keys. The secret should be
    /// long and random: a short one can be guessed offline from a captured datagram.
    #[must_use]
    pub fn derive(cluster_name: &str, secret: &[u8], purpose: &str) -> Self {
        let mut info = Vec::with_capacity(32 + purpose.len() + cluster_name.len());
        info.extend_from_slice(b"key 1");
        // The length prefix keeps different pairs of purpose and name from producing the same bytes.
        info.extend_from_slice(&(purpose.len() as u64).to_be_bytes());
        info.extend_from_slice(purpose.as_bytes());
        info.extend_from_slice(cluster_name.as_bytes());
        let derive = |secret: &[u8]| {
            let mut key = [0; 32];
            Hkdf::<Sha256>::new(Some(b"flockmq"), secret)
                .expand(&info, &mut key)
                .expect("HKDF-SHA256 gives up to 8,160 bytes");
            key
        };
        let mark = BYTE_ORDER_MARK.as_bytes();
        let other = secret.strip_prefix(mark).map_or_else(|| [mark, secret].concat(), <[u8]>::to_vec);
        Self { bytes: derive(secret), other_spelling: derive(&other) }
    }

    /// The key itself, for the cipher that it is meant for.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.bytes
    }

    /// The keys with which a holder of the secret may send. A node sends with its secret byte for byte, because nodes
    /// of release 0.3 accept nothing else.
    pub(crate) fn spellings(&self) -> [[u8; 32]; 2] {
        [self.bytes, self.other_spelling]
    }
}

impl Keys {
    /// Every key that peers may use, the node's own first.
    pub(crate) fn all(&self) -> impl Iterator<Item = [u8; 32]> {
        std::iter::once(&self.own).chain(&self.accepted).flat_map(Key::spellings)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(own: Option<&str>, accepted: Option<&str>) -> Settings {
        let secret = |text: &str| Secret::new(text).unwrap();
        Settings { secret: own.map(secret), accepted_secret: accepted.map(secret), ..Settings::default() }
    }

    #[test]
    fn each_step_of_a_rotation_changes_the_keys_and_names_the_change() {
        let keyring = Keyring::new(&settings(Some("old"), None));
        let check = |own, accepted: Option<&str>, changed: &[&str]| {
            let (mesh, gossip) = (keyring.mesh(), keyring.gossip());
            assert_eq!(keyring.replace(&settings(Some(own), accepted)).as_deref(), Some(changed));
            for (keys, purpose) in [(mesh, "mesh"), (gossip, "gossip")] {
                let key = |secret: &str| Key::derive("flock", secret.as_bytes(), purpose);
                assert_eq!(keys.has_changed().unwrap(), !changed.is_empty());
                assert_eq!(*keys.borrow(), Keys { own: key(own), accepted: accepted.map(key) });
            }
        };
        check("old", None, &[]);
        check("old", Some("new"), &["cluster.accepted_secret"]);
        check("new", Some("old"), &["cluster.accepted_secret", "cluster.secret"]);
        check("new", None, &["cluster.accepted_secret"]);
    }

    #[test]
    fn a_byte_order_mark_changes_the_key_that_is_sent_and_not_those_that_are_accepted() {
        let [plain, marked] = ["quill", "\u{feff}quill"].map(|it| Key::derive("flock", it.as_bytes(), MESH));
        let mut of_release = [0; 32];
        let info = [&b"key 1"[..], &4_u64.to_be_bytes(), b"meshflock"].concat();
        Hkdf::<Sha256>::new(Some(b"flockmq"), b"\xef\xbb\xbfquill").expand(&info, &mut of_release).unwrap();
        assert_eq!(marked.spellings(), [of_release, *plain.bytes()]);
        assert_eq!(plain.spellings(), [*plain.bytes(), of_release]);
    }

    #[test]
    fn a_running_node_neither_gets_its_first_secret_nor_loses_its_last() {
        for (before, after) in [(None, Some("new")), (Some("old"), None)] {
            let keyring = Keyring::new(&settings(before, None));
            let keys = keyring.mesh();
            assert_eq!(keyring.replace(&settings(after, None)), None);
            assert!(!keys.has_changed().unwrap());
        }
    }
}
