//! Sets up a mirror for the console.

use tidegate_capture::Problem;
use tidegate_change::{Code, Error, Kind, Result};
use tidegate_rpc::v1::PipelineRoute;
use tidegate_server::config::SecretPlace;
use tidegate_server::extension::{MirrorCheck, MirrorObstacle, MirrorRequest, MirrorTable};
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::spec::invalid;

use crate::commands::discover::discover;
use crate::commands::manage;
use crate::spec::{MirrorFile, PipelineSpec};

/// Longer than a table's name can be in either database.
const NO_NAME_CHARACTERS: usize = 65;

pub(super) async fn check(host: &Host, request: &MirrorRequest) -> Result<MirrorCheck> {
    let file = file_of(request, request.tables.as_deref())?;
    let spec = file.spec()?;
    let (routes, error) = match discover(host, &spec).await {
        Ok(routes) => {
            let error = require_ready(host, &spec, &routes).err();
            (routes, error)
        }
        // The other tables are listed, so that one that cannot be mirrored can be left out.
        Err(error) if error.kind() != Kind::Unavailable || error.code() == Code::SourceNotReady => {
            let listed = discover(host, &file_of(request, Some(&[]))?.spec()?).await;
            // If that fails too, the first error includes the cause.
            (listed.unwrap_or_default(), Some(error))
        }
        Err(error) => (Vec::new(), Some(error)),
    };
    let table = |route: PipelineRoute| MirrorTable {
        table: route
            .table
            .or_else(|| spec.targets(&route.source).pop().map(|own| own.name)),
        source: route.source,
        exists: route.exists,
        keys: route.keys,
        rows: route.records_count,
    };
    Ok(MirrorCheck {
        name: spec.name().to_owned(),
        file: file.text,
        tables: routes.into_iter().map(table).collect(),
        obstacle: error.as_ref().map(obstacle),
    })
}

pub(super) async fn start(host: &Host, request: &MirrorRequest, by: &str) -> Result<String> {
    let file = file_of(request, request.tables.as_deref())?;
    let spec = file.spec()?;
    require_ready(host, &spec, &discover(host, &spec).await?)?;
    manage::create(host, &file.text, false, Some(by)).await?;
    Ok(spec.name().to_owned())
}

fn file_of(request: &MirrorRequest, tables: Option<&[String]>) -> Result<MirrorFile> {
    let MirrorRequest {
        url,
        name,
        publication,
        ..
    } = request;
    // Errors quote a reference, so a URL that was pasted after `env:` must not pass for one.
    if SecretPlace::parse(url).is_err() || url.replacen(':', "", 1).contains("://") {
        return Err(
            Error::new(Code::InvalidArgument, "url: expected env:NAME or file:PATH")
                .with_hint("store the database URL in a variable or a file on every node"),
        );
    }
    let mut names = name
        .iter()
        .chain(publication)
        .chain(tables.unwrap_or_default());
    if names.any(|own| own.contains("://")) {
        return Err(invalid("expected a name, found a URL"));
    }
    let patterns = match tables {
        None => vec!["*".to_owned()],
        // A pipeline file needs an entry.
        Some([]) => vec!["_".repeat(NO_NAME_CHARACTERS)],
        Some(names) => names
            .iter()
            .map(|name| globset::escape(name).replace('\\', r"\\"))
            .collect(),
    };
    MirrorFile::new(url, name.as_deref(), publication.as_deref(), &patterns)
}

fn require_ready(host: &Host, spec: &PipelineSpec, routes: &[PipelineRoute]) -> Result<()> {
    if host.sink.local_state().pipelines.contains_key(spec.name()) {
        let message = format!("pipeline {}: already exists", spec.name());
        return Err(Error::new(Code::InvalidArgument, message).with_hint("choose another name"));
    }
    for route in routes {
        if let Some(error) = route.error.clone() {
            return Err(Error::from(&Failure::from(error)).context(&route.source));
        }
    }
    match routes.iter().any(|route| route.table.is_some()) {
        true => Ok(()),
        false => Err(invalid("no table is selected")),
    }
}

fn obstacle(error: &Error) -> MirrorObstacle {
    let (failure, sql) = (Failure::from(error), Problem::fix_of(error));
    MirrorObstacle {
        code: failure.code,
        message: failure.message,
        hint: error.hint().filter(|_| sql.is_none()).map(str::to_owned),
        sql: sql.map(str::to_owned),
    }
}
