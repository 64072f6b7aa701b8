//! `table acknowledge` and `pipeline acknowledge`, and how lasting warnings are printed.

use std::io::Write;

use clap::Args;
use tidegate_change::{Error, LastingWarning, Result, WarningCode};
use tidegate_query::output::OutputFormat;

use crate::context::Context;
use crate::render;

/// Selects warnings.
#[derive(Debug, Args)]
pub(crate) struct Codes {
    /// Acknowledge only the warnings with this code. For a table, that cause then no longer stops it. Can be repeated.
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

/// As [`acknowledged`] for a table, which also accepts the causes that would stop it.
pub(crate) fn accepted(context: &Context, codes: &Codes, removed: &[LastingWarning]) -> Result<()> {
    let known = codes.codes.iter();
    let known = known.filter_map(|name| WarningCode::from_name(&name.to_ascii_uppercase()));
    let stopping = Vec::from_iter(known.filter(|code| code.stops_table()));
    let is_text = context.format == OutputFormat::Table;
    for code in stopping.iter().filter(|_| is_text) {
        context.say(&format!("{} no longer stops this table", code.as_str()));
    }
    match is_text && removed.is_empty() && !stopping.is_empty() {
        true => Ok(()),
        false => acknowledged(context, removed),
    }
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
