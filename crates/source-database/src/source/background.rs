//! What a database pipeline does beside following the log: it polls tables, and verifies them on a schedule.

use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_capture::Address;
use tidegate_capture::mirror::Background as Steps;
use tidegate_change::Result;
use tidegate_stream::session::Session;

use crate::mirrors::MirrorSession;
use crate::polling::Poller;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::verify::Schedule;

pub(super) struct Background {
    poller: Option<Poller>,
    schedule: Option<Schedule>,
}

impl Background {
    pub(super) async fn open(session: &mut Session, address: &Address) -> Result<Self> {
        for table in session.refresh().await? {
            session.checkpoint.database_mut().reset(Some(&table));
        }
        for table in session.logged_tables() {
            session.progress(&table).database_mut().poll = None;
        }
        let poller = match session.spec.polls() {
            true => Some(Box::pin(Poller::open(session, address)).await?),
            false => None,
        };
        let schedule = Schedule::of(session);
        Ok(Self { poller, schedule })
    }

    /// Runs the pipeline for as long as all its tables are polled. Returns whether a single run is complete.
    pub(super) async fn run_without_log(&mut self, session: &mut MirrorSession) -> Result<bool> {
        while self.poller.as_ref().is_some_and(|own| !own.needs_log) {
            if session.polled_tables().is_empty() {
                return Err(crate::databases::no_match());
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

impl Steps<MirrorSession> for Background {
    /// Call it after [`Session::refresh`]. Returns whether the checkpoint may have changed.
    fn step<'a>(&'a mut self, session: &'a mut MirrorSession) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let has_polled = match &mut self.poller {
                Some(poller) => Box::pin(poller.step(session)).await?,
                None => false,
            };
            Ok(self.schedule.as_mut().is_some_and(|own| own.step(session)) || has_polled)
        })
    }

    /// Waits until a poll needs a step.
    fn ready(&self, now: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match &self.poller {
                Some(poller) => poller.ready(now).await,
                None => std::future::pending().await,
            }
        })
    }

    fn has_caught_up(&self, session: &MirrorSession) -> bool {
        self.poller
            .as_ref()
            .is_none_or(|own| own.has_caught_up(session))
    }
}
