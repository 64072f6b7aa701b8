//! `table acknowledge` and `pipeline acknowledge`, and how lasting warnings are printed.

use std::io::Write;

use clap::Args;
use tidegate_change::{Error, LastingWarning, Result, WarningCode};
use tidegate_client::{convert_warnings, v1};
use tidegate_query::output::OutputFormat;

use crate::context::Context;
use crate::render;

/// Selects warnings.
#[derive(Debug, Args)]
pub(crate) struct Codes {
    /// Acknowledge only the warnings with this code. For a table, this also accepts its pending stop with that cause. Can be repeated.
    #[arg(long = "code", value_name = "CODE")]
    pub(crate) codes: Vec<String>,
}

/// Prints one line for each warning, after a prefix.
pub(crate) fn print(context: &Context, prefix: &str, warnings: &[LastingWarning]) -> Result<()> {
    let mut output = context.output();
    warnings
        .iter()
        .try_for_each(|warning| writeln!(output, "{prefix}{warning}"))
        .and_then(|()| output.flush())
        .map_err(|e| Error::io("output", e))
}

/// Prints the warnings that were acknowledged, so that one that arrived a moment ago is not missed.
pub(crate) fn acknowledged(context: &Context, warnings: &[LastingWarning]) -> Result<()> {
    if context.format != OutputFormat::Table {
        return render::objects(context, warnings, &["code", "message"]);
    }
    if warnings.is_empty() {
        context.say("no warnings to acknowledge");
    }
    print(context, "acknowledged ", warnings)
}

/// As [`acknowledged`] for a table, which also accepts the causes of its stops.
pub(crate) fn accepted(
    context: &Context,
    request: &v1::AcknowledgeTableWarningsRequest,
    response: v1::AcknowledgeTableWarningsResponse,
) -> Result<()> {
    let removed: Vec<LastingWarning> = convert_warnings(response.warnings);
    let codes = request.codes.iter().map(|name| name.to_ascii_uppercase());
    let causes =
        codes.filter(|name| WarningCode::from_name(name).is_some_and(WarningCode::stops_table));

    let mut has_said = false;
    for code in causes {
        let outcome = if !response.accepted_codes.contains(&code) {
            if removed.iter().any(|lasting| lasting.warning.code == code) {
                continue;
            }
            "has not stopped this table, so nothing was accepted; --always accepts it in advance"
        } else if response.always_codes.contains(&code) {
            "is accepted for the whole table, and never stops it again"
        } else {
            "is accepted; submit the stopped batch again, unless a pipeline retries it"
        };
        context.say(&format!("{code} {outcome}"));
        has_said = true;
    }

    if has_said && removed.is_empty() && context.format == OutputFormat::Table {
        return Ok(());
    }
    acknowledged(context, &removed)
}

/// Before a change of the spec: whether [`report_replaced_iceberg`] may have something to report, such as a failure to
/// describe the table.
pub(crate) async fn may_be_iceberg_v3(context: &Context, table: &str) -> bool {
    match context.backend().describe_table(table).await {
        Ok(description) => description.spec.spec.is_iceberg_v3(),
        Err(_) => true,
    }
}

/// After a change of the spec: says if the table's Iceberg readers get a new table.
pub(crate) async fn report_replaced_iceberg(context: &Context, table: &str) {
    match context.backend().describe_table(table).await {
        Ok(description) if description.spec.spec.is_iceberg_v3() => {}
        Ok(description) => {
            let warnings = description.warnings.iter().map(|own| &own.warning);
            for warning in warnings.filter(|own| own.is(WarningCode::IcebergReplaced)) {
                context.say(&warning.to_string());
            }
        }
        // The change itself has succeeded.
        Err(error) => context.say(&format!(
            "warning: failed to read the table's warnings: {error}"
        )),
    }
}
