//! What a database pipeline does beside following the log: it polls tables, and verifies them on a schedule.

use std::time::Duration;

use async_trait::async_trait;
use tidegate_capture::Address;
use tidegate_capture::mirror::Background as Steps;
use tidegate_change::Result;

use crate::polling::Poller;
use crate::session::Session;
use crate::verify::Schedule;

pub(super) struct Background {
    poller: Option<Poller>,
    schedule: Option<Schedule>,
}

impl Background {
    pub(super) async fn open(session: &mut Session, address: &Address) -> Result<Self> {
        for table in session.refresh().await? {
            session.checkpoint.postgres.reset(Some(&table));
            session.checkpoint.mysql.reset(Some(&table));
        }
        for table in session.logged_tables() {
            session.progress(&table).poll = None;
        }
        let poller = match session.spec.polls() {
            true => Some(Box::pin(Poller::open(session, address)).await?),
            false => None,
        };
        let schedule = Schedule::of(session);
        Ok(Self { poller, schedule })
    }

    /// Runs the pipeline for as long as all its tables are polled. Returns whether a single run is complete.
    pub(super) async fn run_without_log(&mut self, session: &mut Session) -> Result<bool> {
        while self.poller.as_ref().is_some_and(|own| !own.needs_log) {
            if session.polled_tables().is_empty() {
                return Err(super::no_match());
            }
            session.refresh().await?;
            self.step(session).await?;
            session.save().await?;
            if session.options.once && self.has_caught_up(session) {
                return Ok(true);
            }
            let waiting = async {
                self.ready(session.host.elapsed()).await;
                Ok(())
            };
            session.options.stop.guard(waiting).await?;
        }
        Ok(false)
    }

    pub(super) async fn close(self) {
        if let Some(poller) = self.poller {
            poller.close().await;
        }
    }
}

#[async_trait]
impl Steps<Session> for Background {
    /// Call it after [`Session::refresh`]. Returns whether the checkpoint may have changed.
    async fn step(&mut self, session: &mut Session) -> Result<bool> {
        let has_polled = match &mut self.poller {
            Some(poller) => Box::pin(poller.step(session)).await?,
            None => false,
        };
        Ok(self.schedule.as_mut().is_some_and(|own| own.step(session)) || has_polled)
    }

    /// Waits until a poll needs a step.
    async fn ready(&self, now: Duration) {
        match &self.poller {
            Some(poller) => poller.ready(now).await,
            None => std::future::pending().await,
        }
    }

    fn has_caught_up(&self, session: &Session) -> bool {
        self.poller
            .as_ref()
            .is_none_or(|own| own.has_caught_up(session))
    }
}
