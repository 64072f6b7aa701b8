//! The pipeline of a long-running command, as the services in the same process see it.
//!
//! It is not stored, so no supervisor restarts it. A change to its checkpoint fences it while holding a turn, and it
//! claims the pipeline again once that turn ends.

use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tokio::sync::{Mutex, MutexGuard};

use crate::host::Host;
use crate::manage::stored_names;
use crate::spec::PipelineSpec;

#[derive(Debug)]
pub(crate) struct Foreground {
    pub(crate) spec: PipelineSpec,
    turn: Mutex<()>,
}

impl Host {
    /// Names the pipeline that this process runs until it is interrupted.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a stored pipeline has its name.
    pub fn with_foreground(mut self, spec: PipelineSpec) -> Result<Self> {
        if stored_names(&self).iter().any(|own| own == spec.name()) {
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

    pub(crate) fn foreground(&self, name: &str) -> Option<&Foreground> {
        self.foreground
            .as_deref()
            .filter(|own| own.spec.name() == name)
    }

    /// Waits for the right to claim or fence a pipeline, if it is the one in the foreground.
    pub(crate) async fn foreground_turn(&self, name: &str) -> Option<MutexGuard<'_, ()>> {
        Some(self.foreground(name)?.turn.lock().await)
    }

    /// Rejects an operation that would take a pipeline away from its command.
    pub(crate) fn reject_foreground(&self, name: &str) -> Result<()> {
        if self.foreground(name).is_none() {
            return Ok(());
        }
        let process = std::process::id();
        let message = format!("pipeline {name}: process {process} runs it in the foreground");
        Err(Error::new(Code::DirectoryHeld, message)
            .with_hint("stop that command first, with Ctrl-C"))
    }
}
