//! The pipeline of a long-running command, as the services in the same process see it.
//!
//! It is not stored, so no supervisor restarts it. A change to its checkpoint fences it while holding a turn, and it
//! claims the pipeline again once that turn ends.

use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tokio::sync::{Mutex, MutexGuard};

use super::Host;
use crate::spec::StreamSpec;

#[derive(Debug)]
pub struct Foreground {
    pub spec: StreamSpec,
    turn: Mutex<()>,
}

impl Host {
    /// Names the pipeline that this process runs until it is interrupted.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a stored pipeline has its name.
    pub fn with_foreground(mut self, spec: impl Into<StreamSpec>) -> Result<Self> {
        let spec: StreamSpec = spec.into();
        let record = self.sink.local_state().pipelines.get(spec.name()).cloned();
        if record.is_some_and(|record| record.definition.is_some()) {
            let message = format!("pipeline {}: a stored pipeline has this name", spec.name());
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("`tidegate serve` runs the stored pipelines"));
        }
        self.foreground = Some(Arc::new(Foreground {
            spec,
            turn: Mutex::default(),
        }));
        Ok(self)
    }

    pub fn foreground(&self, name: &str) -> Option<&Foreground> {
        self.foreground
            .as_deref()
            .filter(|own| own.spec.name() == name)
    }

    /// Waits for the right to claim or fence a pipeline, if it is the one in the foreground.
    pub async fn foreground_turn(&self, name: &str) -> Option<MutexGuard<'_, ()>> {
        Some(self.foreground(name)?.turn.lock().await)
    }

    /// Rejects an operation that would take a pipeline away from its command.
    pub fn reject_foreground(&self, name: &str) -> Result<()> {
        if self.foreground(name).is_none() {
            return Ok(());
        }
        let process = std::process::id();
        let message = format!("pipeline {name}: process {process} runs it in the foreground");
        Err(Error::new(Code::DirectoryHeld, message)
            .with_hint("stop that command first, with Ctrl-C"))
    }
}
