//! The demo's stream: small batches of the source's changes, each uploaded when the previous one has committed.

use std::path::PathBuf;
use std::time::Duration;

use tidegate_change::clock::SystemRandom;
use tidegate_change::{Code, Error, Kind, Result};
use tidegate_client::{Client, SentFile, SentInput, SubmitOptions};

use super::source::Source;
use super::{TABLE, pause};

pub(super) const BATCH_CHANGES: usize = 200;
const BATCH_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS_MAX: u32 = 10;

pub(super) struct Stream<'a> {
    pub(super) client: &'a Client,
    pub(super) source: Source,
    /// Holds the latest batch.
    pub(super) file: PathBuf,
}

impl Stream<'_> {
    /// Commits batches while the condition holds for their number, and returns that number.
    pub(super) async fn run_while(&mut self, condition: impl Fn(u32) -> bool) -> Result<u32> {
        let mut batches = 0;
        while condition(batches) {
            let events = self.source.change(BATCH_CHANGES, &SystemRandom);
            std::fs::write(&self.file, events).map_err(|e| Error::io(self.file.display(), e))?;
            self.commit().await?;
            batches += 1;
            pause(BATCH_PAUSE).await;
        }
        Ok(batches)
    }

    /// An upload is not a job, so its client retries it. The batch id makes it commit once.
    async fn commit(&self) -> Result<()> {
        for _ in 1..ATTEMPTS_MAX {
            match Box::pin(self.upload()).await {
                Err(error) if is_transient(&error) => pause(BATCH_PAUSE).await,
                result => return result,
            }
        }
        Box::pin(self.upload()).await
    }

    async fn upload(&self) -> Result<()> {
        let name = format!("changes-{}", self.source.changes());
        let file = SentFile {
            name: format!("{name}.csv"),
            input: SentInput::Path(self.file.clone()),
        };
        let options = SubmitOptions {
            batch_id: Some(name),
            ..SubmitOptions::default()
        };
        let batch_id = self.client.send(TABLE, vec![file], &options).await?;
        self.client
            .wait_for_batch(TABLE, &batch_id, None, |_| {})
            .await?;
        Ok(())
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error.kind(), Kind::Unavailable | Kind::Fenced) || error.code() == Code::NotFound
}
