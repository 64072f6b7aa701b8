//! Records the messages, warnings, errors and lag of mirrored tables.

use futures::future::BoxFuture;
use tidegate_capture::mirror::{Lag, MirrorName, News, Status};
use tidegate_change::pipeline::HaltCause;
use tidegate_change::{Error, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_stream::run::Event;

use super::MirrorSession;
use super::merged::{is_of_source, of_source};

impl Status for MirrorSession {
    fn report(&mut self, news: News<'_>) {
        let (name, message) = match news {
            News::Notice(text) => return self.notify(Event::Notice(text)),
            News::Progress(name, message) | News::Event(name, message) => (name, message),
        };
        let MirrorName { table, source } = MirrorName::parse(name);
        let message = match source.filter(|own| !message.contains(own)) {
            Some(source) => format!("{source}: {message}"),
            None => message.to_owned(),
        };
        self.notify(Event::Progress(&format!("table {table}: {message}")));
        if matches!(news, News::Event(..)) {
            let event = PipelineEvent::new(self.host.now_ms(), PipelineEventKind::Schema, &message);
            self.note(PipelineEvent {
                table: Some(table.to_owned()),
                ..event
            });
        }
    }

    fn warn<'a>(&'a mut self, name: &'a str, warning: Warning) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let MirrorName { table, source } = MirrorName::parse(name);
            match source {
                Some(source) => {
                    self.session
                        .warn(Some(table), of_source(source, warning))
                        .await
                }
                None => self.session.warn(Some(table), warning).await,
            }
        })
    }

    fn withdraw<'a>(
        &'a mut self,
        name: &'a str,
        codes: &'a [WarningCode],
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let MirrorName { table, source } = MirrorName::parse(name);
            let has_ended = |warning: &Warning| {
                codes.iter().any(|code| warning.is(*code))
                    && source.is_none_or(|own| is_of_source(own, warning))
            };
            Box::pin(self.host.sink.tables().withdraw(table, has_ended)).await
        })
    }

    /// The members of a table also wait while the replay of its parked changes fails.
    fn is_due(&self, name: &str) -> bool {
        let table = MirrorName::parse(name).table;
        self.session.stops().is_due(name)
            && (!self.parked.contains(table) || self.stops().retried_error(table).is_none())
    }

    fn halt(&mut self, table: &str, cause: HaltCause, error: &Error) {
        self.session.stops_mut().halt(table, cause, error);
    }

    fn is_halted(&self, table: &str) -> bool {
        self.session.stops().is_halted(table)
    }

    fn park(&mut self, table: &str) -> bool {
        self.try_parking(table)
    }

    fn takes_log(&self, table: &str) -> bool {
        Status::is_due(self, table) || self.stops().is_parking_due(table)
    }

    fn has_failed(&self, table: &str) -> bool {
        self.session.stops().has_failed(table)
    }

    fn fail(&mut self, table: &str, error: &Error) {
        self.session.stops_mut().fail(table, error);
    }

    fn succeed(&mut self, table: &str) {
        self.session.stops_mut().succeed(table);
    }

    fn lag(&self, name: &str) -> Lag {
        let MirrorName { table, source } = MirrorName::parse(name);
        match source {
            Some(_) => self.member_lag(table, name),
            None => self
                .checkpoint
                .tables
                .get(table)
                .map(|own| own.lag)
                .unwrap_or_default(),
        }
    }

    fn set_lag(&mut self, name: &str, mut lag: Lag) {
        // The table lacks the changes that it has parked.
        if self.stops().is_parking(name) {
            lag = Lag {
                pending: lag.pending.max(1),
                events: None,
                since_ms: self.lag(name).since_ms.or(lag.since_ms),
            };
        }
        let MirrorName { table, source } = MirrorName::parse(name);
        match source {
            Some(_) => self.set_member_lag(table, name, lag),
            None => self.progress(table).lag = lag,
        }
    }
}
