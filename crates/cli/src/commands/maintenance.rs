//! `tidegate optimize`, `tidegate vacuum`, `tidegate verify`

use clap::Args;
use serde::Serialize;
use tidegate_change::view::{ViewState, ViewStatus};
use tidegate_change::{Code, Error, Result, Warning, WarningCode, json};
use tidegate_client::v1;
use tidegate_client::v1::submit_job_request::Work;
use tidegate_engine::lineage::VIEW_DEFINITION;
use tidegate_server::TableCheck;

use super::job::Detach;
use crate::context::Context;
use crate::render;

/// Arguments of `optimize`.
#[derive(Debug, Args)]
pub(crate) struct OptimizeArguments {
    /// Table name.
    table: String,
    /// Rewrite all files, including large files without deleted rows.
    #[arg(long)]
    full: bool,
    #[command(flatten)]
    detach: Detach,
}

/// Arguments of `vacuum`.
#[derive(Debug, Args)]
pub(crate) struct VacuumArguments {
    /// Table name.
    table: String,
    /// List the files that would be deleted, without deleting them.
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    #[command(flatten)]
    detach: Detach,
}

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// Table name.
    table: String,
    /// Also check the key index. Reads every key of the table.
    #[arg(long)]
    index: bool,
    /// Instead, search all files of the table for its erased keys.
    #[arg(long, conflicts_with_all = ["no_wait", "index", "against"])]
    erased: bool,
    /// Compare the rows with a dump of the source, and list missing, extra and different keys.
    #[arg(long, value_name = "SOURCE", num_args = 1.., conflicts_with = "no_wait")]
    against: Vec<String>,
    /// Maximum number of differences that --against lists; all are counted.
    #[arg(long, value_name = "N", default_value_t = 100, requires = "against")]
    limit: usize,
    #[command(flatten)]
    detach: Detach,
}

pub(crate) async fn optimize(context: &Context, arguments: OptimizeArguments) -> Result<()> {
    let (table, full) = (arguments.table, arguments.full);
    if arguments.detach.no_wait {
        return arguments
            .detach
            .start(context, &table, Work::Optimize(v1::OptimizeJob { full }))
            .await;
    }
    let done = context.writing_backend()?.optimize(&table, full).await?;
    render::object(context, &done)
}

pub(crate) async fn vacuum(context: &Context, arguments: VacuumArguments) -> Result<()> {
    let (table, dry_run) = (arguments.table, arguments.dry_run);
    if arguments.detach.no_wait {
        return arguments
            .detach
            .start(context, &table, Work::Vacuum(v1::VacuumJob {}))
            .await;
    }
    let report = context.writing_backend()?.vacuum(&table, dry_run).await?;
    if report.has_more {
        context.say("more files have expired; run vacuum again");
    }
    render::object(context, &report)
}

pub(crate) async fn verify(context: &Context, arguments: VerifyArguments) -> Result<()> {
    let table = &arguments.table;
    if arguments.erased {
        let found = context.backend().verify_erasures(table).await?;
        render::object(context, &found)?;
        if found.returned_count > 0 {
            let message = "some erased keys are new records, and were not searched for; `returned` lists their hashes";
            let warning = Warning::new(WarningCode::ErasedKeyReturned, message);
            context.say(&warning.times(found.returned_count).to_string());
        }
        return found.require_clean(table);
    }
    if arguments.detach.no_wait {
        return arguments
            .detach
            .start(
                context,
                table,
                Work::Verify(v1::VerifyJob {
                    index: arguments.index,
                }),
            )
            .await;
    }
    let has_dump = !arguments.against.is_empty();
    let compare = || {
        Box::pin(super::compare::run(
            context,
            table,
            &arguments.against,
            arguments.limit,
        ))
    };
    let check = match context.backend().verify(table, arguments.index).await {
        Ok(check) if has_dump && check.differences_count == 0 => return compare().await,
        // A comparison only reads rows, so it does not need the role that checks files.
        Err(error) if has_dump && !arguments.index && error.code() == Code::PermissionDenied => {
            context.say(&format!("the table's files are not checked: {error}"));
            return compare().await;
        }
        check => check?,
    };
    let view = if check.differences_count == 0 {
        Box::pin(compare_view(context, table)).await?
    } else {
        None
    };
    render::object(
        context,
        &Verified {
            check: &check,
            view: view.as_ref(),
        },
    )?;
    check
        .require_agreement(table)
        .map_err(|error| match check.rows {
            // The index was compared, so all files are intact.
            Some(_) => error.with_hint(format!(
                "`tidegate optimize {table} --full` removes duplicate tombstones"
            )),
            None => error,
        })?;
    let state = view.as_ref().and_then(|view| view.state);
    match view.map(|view| view.comparison) {
        None => {}
        Some(ViewCheck::Equal { rows }) => {
            context.say(&match state.filter(|state| *state != ViewState::Current) {
                Some(state) => format!("the view is {state}, and equals its query only as of its last refresh (rows: {rows})"),
                None => format!("the view equals its query (rows: {rows})"),
            });
        }
        // The files were checked, and many valid views cannot be computed again with the same result.
        Some(ViewCheck::NotCompared { reason }) => {
            context.say(&format!(
                "warning: the view's rows are not compared with its query: {reason}"
            ));
        }
        Some(ViewCheck::Different {
            missing,
            unexpected,
        }) => {
            let message = format!(
                "view {table} differs from its query: {missing} rows are missing, and {unexpected} are unexpected"
            );
            let hint = format!(
                "run REFRESH MATERIALIZED VIEW {table} FULL; a query that leaves an order or a tie open can also differ"
            );
            return Err(Error::corrupt(message).with_hint(hint));
        }
    }
    Ok(())
}

/// The output of `verify`.
#[derive(Serialize)]
struct Verified<'a> {
    #[serde(flatten)]
    check: &'a TableCheck,
    #[serde(skip_serializing_if = "Option::is_none")]
    view: Option<&'a VerifiedView>,
}

#[derive(Serialize)]
struct VerifiedView {
    #[serde(flatten)]
    comparison: ViewCheck,
    /// None if the table's description has no status.
    state: Option<ViewState>,
    lag_seconds: Option<f64>,
}

/// A view can equal its query on the versions that it has read, and still be outdated.
fn outdated_warning(status: &ViewStatus) -> Option<Warning> {
    let code = match status.state {
        ViewState::Current => return None,
        state if state.is_failing() => WarningCode::ViewFailed,
        _ => WarningCode::ViewWaiting,
    };
    let message = format!("the comparison uses the versions of the last refresh; {status}");
    Some(Warning::new(code, message))
}

/// How a materialized view compares with the result of its query on the versions that it has read.
#[derive(Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
enum ViewCheck {
    Equal { rows: u64 },
    Different { missing: u64, unexpected: u64 },
    NotCompared { reason: String },
}

/// None if the table is not a materialized view.
async fn compare_view(context: &Context, table: &str) -> Result<Option<VerifiedView>> {
    let described = context.backend().describe_table(table).await?;
    if !described.spec.spec.properties.contains_key(VIEW_DEFINITION) {
        return Ok(None);
    }
    let status = described.view.as_ref();
    if let Some(warning) = status.and_then(outdated_warning) {
        context.say(&warning.to_string());
    }
    let compare = async {
        let sql = format!("SELECT row_count, missing, unexpected FROM verify_view('`{table}`')");
        let row = crate::edition::query(context, sql)
            .await?
            .next_batch()
            .await?;
        let no_result = || Error::internal("the comparison has no result");
        let row = row.ok_or_else(no_result)?;
        let count = |column| -> Result<u64> {
            json::value_at(row.column(column), 0)?
                .as_u64()
                .ok_or_else(no_result)
        };
        Ok::<_, Error>([count(0)?, count(1)?, count(2)?])
    };
    let comparison = match compare.await {
        Ok([rows, 0, 0]) => ViewCheck::Equal { rows },
        Ok([_, missing, unexpected]) => ViewCheck::Different {
            missing,
            unexpected,
        },
        Err(error) => ViewCheck::NotCompared {
            reason: error.to_string(),
        },
    };
    Ok(Some(VerifiedView {
        comparison,
        state: status.map(|status| status.state),
        lag_seconds: status.and_then(|status| status.lag_seconds),
    }))
}
