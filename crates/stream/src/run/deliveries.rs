//! Passes the results of a webhook's deliveries to the run, which alone may write the checkpoint.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::{LastingWarnings, Warning, WarningCode};

/// The result of an attempt to send an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The webhook accepted the message.
    Delivered,
    /// It did not, for this reason.
    Failed(String),
}

impl DeliveryOutcome {
    /// Raises or ends the warning about failed deliveries.
    pub fn apply(&self, warnings: &mut LastingWarnings, now_ms: i64) {
        match self {
            Self::Delivered => warnings.withdraw_if(|known| known.is(WarningCode::NotifyFailed)),
            Self::Failed(reason) => {
                let message = format!("failed to deliver alerts: {reason}");
                warnings.record(&Warning::new(WarningCode::NotifyFailed, message), now_ms);
            }
        }
    }
}

/// What a run shares with the task that sends its alerts. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Deliveries(Arc<Mutex<DeliveryState>>);

#[derive(Debug, Default)]
struct DeliveryState {
    unsaved: Option<DeliveryOutcome>,
    epoch: Option<u64>,
}

impl Deliveries {
    fn state(&self) -> MutexGuard<'_, DeliveryState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the outcome that the next save stores.
    pub fn report(&self, outcome: DeliveryOutcome) {
        self.state().unsaved = Some(outcome);
    }

    /// The latest outcome, unless the checkpoint has it.
    pub fn unsaved(&self) -> Option<DeliveryOutcome> {
        self.state().unsaved.clone()
    }

    /// Notes that a result of [`Self::unsaved`] was stored. A different outcome since then remains unsaved.
    pub fn note_saved(&self, outcome: Option<&DeliveryOutcome>) {
        self.state()
            .unsaved
            .take_if(|latest| Some(&*latest) == outcome);
    }

    pub(crate) fn note_epoch(&self, epoch: u64) {
        self.state().epoch = Some(epoch);
    }

    /// The epoch of the run's latest save. Until there is one, the status is that of an earlier run.
    pub fn epoch(&self) -> Option<u64> {
        self.state().epoch
    }
}
