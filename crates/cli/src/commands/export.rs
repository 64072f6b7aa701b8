//! `tidegate export`

use clap::Args;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_client::flight::ExportRequest;
use tidegate_client::v1;
use tidegate_client::v1::submit_job_request::Work;

use super::job::Detach;
use super::read::signed_version;
use crate::context::Context;
use crate::render;

/// Arguments of `export`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// A directory, or an s3://, gs:// or az:// URL. It must be empty or hold an earlier export, which is replaced.
    location: String,
    /// The version to export; defaults to the latest.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    version: Option<String>,
    #[command(flatten)]
    detach: Detach,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let (backend, table) = (context.backend(), &arguments.table);
    let version = match &arguments.version {
        Some(text) => {
            let number = signed_version("--version", text)?;
            TableVersion(u64::try_from(number).map_err(|_| {
                let message =
                    format!("version: expected a version number of 0 or more, found {number}");
                Error::new(Code::InvalidVersion, message)
            })?)
        }
        None => backend.describe_table(table).await?.version,
    };
    if arguments.detach.no_wait {
        let version = arguments
            .version
            .as_ref()
            .map(|text| signed_version("--version", text))
            .transpose()?;
        let work = Work::Export(v1::ExportJob {
            location: arguments.location,
            version,
        });
        return arguments.detach.start(context, table, work).await;
    }
    let options = context.open_options();
    let request = ExportRequest {
        table: table.clone(),
        version: version.0,
        memory_bytes: options.memory_bytes,
    };
    let files = backend.export(request).await?;
    let exported = tidegate_server::export((table, version), files, &arguments.location, &options);
    render::object(context, &exported.await?)
}
