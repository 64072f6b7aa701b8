//! Resolves the names of other nodes in the background, so that slow DNS delays only the first connection to each.
//!
//! Every connection starts a lookup, unless one is running. If the answer is late, the connection uses the previous
//! answer. A lookup continues when its caller gives up, which Raft does after one heartbeat interval.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use tidegate_engine::runtime::within;

/// How long a connection waits for a new answer if it has an earlier one: half of the default heartbeat interval.
const REFRESH_WAIT: Duration = Duration::from_millis(50);

/// A name's addresses, or why the lookup failed.
pub(super) type DnsAnswer = Result<Vec<SocketAddr>, String>;
pub(super) type Lookup = Shared<BoxFuture<'static, DnsAnswer>>;

/// The latest lookups, by `host:port`.
#[derive(Debug, Default)]
pub(super) struct Resolver {
    names: Mutex<BTreeMap<String, NameState>>,
}

#[derive(Clone, Debug)]
struct NameState {
    previous: Option<DnsAnswer>,
    lookup: Lookup,
}

/// The answer that a connection should use.
pub(super) struct Resolution {
    pub(super) answer: DnsAnswer,
    /// The running lookup, if `answer` is from the one before.
    pub(super) pending: Option<Lookup>,
}

impl Resolver {
    /// Resolves a name. `query` runs only if no lookup of the name is running.
    pub(super) async fn resolve(
        &self,
        name: &str,
        query: BoxFuture<'static, DnsAnswer>,
    ) -> Resolution {
        let NameState { previous, lookup } = self.refresh(name, query);
        if let Some(answer) = previous
            && within(REFRESH_WAIT, lookup.clone()).await.is_none()
        {
            return Resolution {
                answer,
                pending: Some(lookup),
            };
        }
        Resolution {
            answer: lookup.await,
            pending: None,
        }
    }

    fn refresh(&self, name: &str, query: BoxFuture<'static, DnsAnswer>) -> NameState {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = match names.get(name).map(|state| (state, state.lookup.peek())) {
            None => None,
            Some((running, None)) => return running.clone(),
            // One lost query must not cut the node off until the next answer.
            Some((state, Some(Err(_)))) => state.previous.clone(),
            Some((_, Some(answer))) => Some(answer.clone()),
        };
        let state = NameState {
            previous,
            lookup: query.shared(),
        };
        tokio::spawn(state.lookup.clone());
        names.insert(name.to_owned(), state.clone());
        state
    }
}

/// Asks the system's resolver, whose own timeouts apply.
pub(super) async fn query_system(name: String) -> DnsAnswer {
    let addresses = tokio::net::lookup_host(name).await;
    addresses
        .map(Iterator::collect)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use futures::future::{pending, ready};
    use tokio::sync::oneshot;

    use super::*;

    fn address(last: u8) -> DnsAnswer {
        Ok(vec![SocketAddr::from(([127, 0, 0, last], 1))])
    }

    #[tokio::test]
    async fn a_lookup_outlives_its_caller_and_its_answer_bridges_the_next_lookup() {
        let resolver = Resolver::default();
        let (sender, receiver) = oneshot::channel::<DnsAnswer>();
        let slow = receiver.map(Result::unwrap).boxed();
        assert!(resolver.resolve("a:1", slow).now_or_never().is_none());
        sender.send(address(1)).unwrap();
        assert_eq!(
            resolver.resolve("a:1", pending().boxed()).await.answer,
            address(1)
        );

        let moved = resolver.resolve("a:1", ready(address(2)).boxed()).await;
        assert_eq!(moved.answer, address(2));
        assert!(moved.pending.is_none());

        let failure = ready(Err("timeout".to_owned())).boxed();
        assert!(resolver.resolve("a:1", failure).await.answer.is_err());

        let late = resolver.resolve("a:1", pending().boxed()).await;
        assert_eq!(late.answer, address(2));
        assert!(late.pending.is_some());
    }
}
