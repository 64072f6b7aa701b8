//! A value that is parsed from files, and parsed again when they change.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tidegate_change::{Digest, Result};
use tidegate_engine::monitoring::metrics;
use tidegate_engine::runtime::pause;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Compares contents, not timestamps, so that it also follows the symlink swaps of a mounted Kubernetes secret.
pub(crate) struct Watched<T> {
    setting: &'static str,
    paths: Vec<PathBuf>,
    initial: Vec<Option<Digest>>,
    load: Box<dyn Fn() -> Result<T> + Send + Sync>,
    current: RwLock<Arc<T>>,
}

impl<T> Watched<T> {
    pub(crate) fn load(
        setting: &'static str,
        paths: Vec<PathBuf>,
        load: impl Fn() -> Result<T> + Send + Sync + 'static,
    ) -> Result<Arc<Self>> {
        let initial = digests(&paths);
        let current = RwLock::new(Arc::new(load()?));
        Ok(Arc::new(Self {
            setting,
            paths,
            initial,
            load: Box::new(load),
            current,
        }))
    }

    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reloads until the task is aborted. Invalid files leave the previous value in effect.
    pub(crate) async fn watch(self: Arc<Self>) -> Result<()> {
        let (setting, mut seen) = (self.setting, self.initial.clone());
        metrics().set_reload_failed(setting, false);
        loop {
            pause(POLL_INTERVAL).await;
            let now = digests(&self.paths);
            if now == seen {
                continue;
            }
            seen = now;
            let loaded = (self.load)();
            metrics().set_reload_failed(setting, loaded.is_err());
            match loaded {
                Ok(value) => {
                    *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
                    tracing::info!(target: "tidegate::node", setting, "reloaded");
                }
                Err(error) => {
                    tracing::error!(setting, %error, "failed to reload; the previous version stays in effect");
                }
            }
        }
    }
}

/// An unreadable file has no digest; loading it reports why.
fn digests(paths: &[PathBuf]) -> Vec<Option<Digest>> {
    let digest = |path| std::fs::read(path).ok().map(|bytes| Digest::of(&bytes));
    paths.iter().map(digest).collect()
}

impl<T> fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watched").field(&self.setting).finish()
    }
}
