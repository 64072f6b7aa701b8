//! The right to coordinate, and what to do when the answer to a proposal is lost.

use tidegate_change::{Code, Error, Result};

use super::ClusterAccess;
use crate::metadata::{Entry, Epoch, Grant, Outcome, Role, State};

/// Times that a proposal or a batch goes on after an answer was lost, or its epoch.
pub(crate) const LOSSES_MAX: u32 = 8;

/// The epoch of a coordinator, once it has one.
#[derive(Debug, Default)]
pub(crate) struct Right(pub(crate) tokio::sync::Mutex<Option<Epoch>>);

impl ClusterAccess {
    /// The epoch, which is asked for when it is first needed, and again when it was lost.
    ///
    /// # Errors
    /// When the log cannot be written.
    pub(crate) async fn epoch(&self) -> Result<Epoch> {
        let mut held = self.right.0.lock().await;
        if let Some(epoch) = *held {
            return Ok(epoch);
        }
        let grant = Grant {
            node: self.node,
            role: Role::Coordinator,
        };
        // A grant whose answer was lost is killed by the next one.
        let applied = self.propose(Entry::Grant(grant)).await?;
        let Outcome::Granted(epoch) = applied.outcome else {
            return Err(Error::new(
                Code::ResourceExhausted,
                "the cluster has reached its node limit",
            ));
        };
        *held = Some(epoch);
        Ok(epoch)
    }

    /// The epoch, or a new one if the leader has revoked it.
    ///
    /// # Errors
    /// When the log cannot be read or written.
    pub async fn live_epoch(&self) -> Result<Epoch> {
        let epoch = self.epoch().await?;
        if self.state().await?.is_current(&epoch) {
            return Ok(epoch);
        }
        self.forget_epoch(epoch).await;
        self.epoch().await
    }

    pub(crate) async fn forget_epoch(&self, dead: Epoch) {
        let mut held = self.right.0.lock().await;
        // Work on another table may have got the next one already.
        if *held == Some(dead) {
            *held = None;
        }
    }

    /// Proposes an entry that may be applied twice, again after a lost response.
    pub(crate) async fn propose_idempotent(&self, entry: Entry) -> Result<Outcome> {
        let mut losses = 0;
        loop {
            match self.propose(entry.clone()).await {
                Err(error) if error.code() == Code::OutcomeUnknown && losses < LOSSES_MAX => {
                    losses += 1;
                }
                applied => return applied.map(|applied| applied.outcome),
            }
        }
    }

    /// Proposes an entry until it is known to have taken effect; its refusal is an error.
    pub(crate) async fn insist(
        &self,
        name: &str,
        entry: Entry,
        took_effect: impl Fn(&State) -> bool,
    ) -> Result<()> {
        let mut losses_count = 0;
        loop {
            let error = match self.propose(entry.clone()).await {
                Ok(applied) => match applied.outcome {
                    Outcome::Refused(refusal) if losses_count == 0 => {
                        return Err(refusal.into_error(name));
                    }
                    // It may be refused because the lost one took effect.
                    Outcome::Refused(refusal) => refusal.into_error(name),
                    _ => return Ok(()),
                },
                Err(error) if error.code() == Code::OutcomeUnknown => error,
                Err(error) => return Err(error),
            };
            if took_effect(&*self.state().await?) {
                return Ok(());
            }
            losses_count += 1;
            if error.code() != Code::OutcomeUnknown || losses_count > LOSSES_MAX {
                return Err(error);
            }
        }
    }
}
