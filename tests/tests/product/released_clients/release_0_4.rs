//! Written for release 0.4.0: jobs.

use anyhow::{Result, ensure};
use tidegate_client::v1::column_change::Change;
use tidegate_client::v1::start_job_request::Work;
use tidegate_client::{Client, ClientOptions, v1};

const SPEC: &str = "{name: notes, mode: append, schema: [{name: id, type: string}]}";

fn describe(work: &Work) -> Option<&'static str> {
    Some(match work {
        Work::Optimize(_) | Work::Vacuum(_) | Work::Verify(_) => "maintain",
        Work::Export(_) => "export",
        Work::Erase(_) => "erase",
        Work::Alter(job) => match job.column.as_ref()?.change.as_ref()? {
            Change::AddType(_) => "add a column",
            Change::RenameTo(_) | Change::SetDefault(_) | Change::Drop(_) => "change a column",
        },
    })
}

pub(super) async fn run(endpoint: &str) -> Result<v1::Job> {
    let client = Client::new(ClientOptions::new(endpoint))?;
    client.create_table(SPEC).await?;
    let work = Work::Alter(v1::AlterJob {
        spec: String::new(),
        column: Some(v1::ColumnChange {
            name: "body".to_owned(),
            change: Some(Change::AddType("string".to_owned())),
        }),
    });
    ensure!(describe(&work) == Some("add a column"));
    let job = client.start_job("notes", work, None).await?;
    Ok(client.wait_for_job(&job.job_id, None).await?)
}
