//! Files as a source of a pipeline.

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;
use tidegate_stream::checkpoint::{Checkpoint, Progress};
use tidegate_stream::host::Host;
use tidegate_stream::session::Session;
use tidegate_stream::source::{Inventory, Source};
use tidegate_stream::spec::{Content, Section, StreamSpec, check_event_format};

use crate::progress::FilesProgress;

/// Files, directories and prefixes of object stores.
#[derive(Debug)]
pub struct FileSource(pub Vec<String>);

impl Section for FileSource {
    fn content(&self) -> Content {
        Content::Files
    }

    fn describe(&self) -> String {
        match self.0.as_slice() {
            [path] => format!("path {path}"),
            paths => format!("{} paths", paths.len()),
        }
    }

    fn validate(&self, format: SourceFormat) -> Result<()> {
        check_event_format(format)
    }

    fn locations(&self) -> &[String] {
        &self.0
    }
}

impl Source for FileSource {
    fn progress() -> Option<Box<dyn Progress>> {
        Some(Box::<FilesProgress>::default())
    }

    fn run(&self, mut session: Session) -> BoxFuture<'_, (Session, Result<()>)> {
        Box::pin(async move {
            session.set_origin_from_locations();
            let outcome = crate::run(&mut session, &self.0).await;
            (session, outcome)
        })
    }

    fn discover<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(crate::inventory(host, spec, &self.0))
    }

    fn reach<'a>(&'a self, host: &'a Host, spec: &'a StreamSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { crate::listing::list(host, spec, &self.0).await.map(drop) })
    }

    fn measure<'a>(
        &'a self,
        session: &'a mut Session,
        _: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(crate::measure(session, &self.0))
    }
}
