//! Limits on the concurrent calls and uploads of each client.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tidegate_change::{Code, Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::config::Limits;

#[derive(Debug)]
pub(super) struct Quotas {
    calls_max: usize,
    uploads_max: usize,
    /// Each call in progress holds one strong reference.
    active: Mutex<BTreeMap<String, Weak<Usage>>>,
}

#[derive(Debug)]
struct Usage {
    uploads: Arc<Semaphore>,
}

/// Counts as one call until it is dropped.
#[derive(Debug)]
pub(crate) struct Slot {
    usage: Arc<Usage>,
    upload: Option<OwnedSemaphorePermit>,
}

impl Quotas {
    pub(super) fn new(limits: &Limits) -> Self {
        let uploads_max = limits.puts_per_client.min(Semaphore::MAX_PERMITS);
        Self {
            calls_max: limits.calls_per_client,
            uploads_max,
            active: Mutex::default(),
        }
    }

    pub(super) fn begin_call(&self, client: &str) -> Result<Slot> {
        let mut active = self.active.lock().unwrap_or_else(PoisonError::into_inner);
        let usage = active
            .get(client)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                active.retain(|_, usage| usage.strong_count() > 0);
                let usage = Arc::new(Usage {
                    uploads: Arc::new(Semaphore::new(self.uploads_max)),
                });
                active.insert(client.to_owned(), Arc::downgrade(&usage));
                usage
            });
        if Arc::strong_count(&usage) > self.calls_max {
            let message = format!(
                "{client} has reached its limit of {} concurrent calls",
                self.calls_max
            );
            return Err(Error::new(Code::ResourceExhausted, message)
                .with_hint("retry later, or raise limits.calls_per_client"));
        }
        Ok(Slot {
            usage,
            upload: None,
        })
    }
}

impl Slot {
    /// Waits until the client may start another upload.
    pub(super) async fn begin_upload(&mut self) -> Result<()> {
        let permit = Arc::clone(&self.usage.uploads).acquire_owned().await;
        self.upload =
            Some(permit.map_err(|e| Error::internal("the upload queue is closed").with_source(e))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_client_waits_only_for_its_own_uploads() {
        let quotas = Quotas::new(&Limits {
            puts_per_client: 1,
            ..Limits::default()
        });
        let [mut first, mut second, mut other] =
            ["a", "a", "b"].map(|client| quotas.begin_call(client).unwrap());
        assert!(first.begin_upload().now_or_never().is_some());
        assert!(second.begin_upload().now_or_never().is_none());
        assert!(other.begin_upload().now_or_never().is_some());
        drop(first);
        assert!(second.begin_upload().now_or_never().is_some());
    }
}
