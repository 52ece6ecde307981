//! Subscriptions to `$stream/NAME` that were made as ordinary filters, before this node had a stream.

use std::time::Instant;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Subscription;
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::net::clock;

use super::{SubscribeHandler, unsubscribe};
use crate::access::may_have;
use crate::clients::Attached;
use crate::clients::readers::{self, Cursor, ReaderName};

impl SubscribeHandler {
    /// Replaces each such subscription with a reader that starts at the earliest message. `early` has them, each with the
    /// filter of its reader. A client that may not have the reader is disconnected, since it would wait in vain.
    pub(crate) fn make_readers(
        &self,
        now: Instant,
        Attached { client, generation }: &Attached,
        early: Vec<(Subscription, SubscriptionFilter)>,
    ) {
        for (plain, filter) in early {
            let Some(name) = ReaderName::of_subscription(&filter) else { continue };
            let reading = Subscription { filter, ..plain };
            if client
                .with_connected(*generation, |state| unsubscribe(state, &plain.filter))
                .flatten()
                .is_none()
            {
                continue;
            }
            self.remove_subscription(client, &plain.filter);
            let added = may_have(client.rights().as_deref(), &reading).and_then(|()| {
                client.with_state(|state| {
                    let replays = state.replays.get_or_insert_default();
                    replays.readers.add(name, Cursor::new(clock::unix_us(), 0));
                });
                self.add_subscription(client, *generation, &reading)
            });
            match added {
                Ok(_) => self.replayer.start(now, client, *generation, &[reading.filter]),
                Err(code) => {
                    let code =
                        if code == ReasonCode::QuotaExceeded { code } else { ReasonCode::NotAuthorized };
                    client.close_because(*generation, code, &format_args!("it cannot read {}", plain.filter));
                }
            }
            readers::prune(client, now);
            client.state.lock().wake();
        }
    }
}
