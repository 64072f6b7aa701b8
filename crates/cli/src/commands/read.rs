//! `tidegate read`

use clap::Args;
use tidegate_change::{Code, Error, Result, TableVersion, history, text};
use tidegate_client::flight::{ReadTicket, Ticket};

use crate::commands;
use crate::context::Context;

/// Arguments of `read`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    pub(crate) table: String,
    /// The version to read; defaults to the latest.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) version: Option<String>,
    /// Read the version that was current at this time.
    #[arg(long, value_name = "T", allow_hyphen_values = true)]
    pub(crate) timestamp: Option<String>,
    /// Columns to print, in order.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub(crate) columns: Option<Vec<String>>,
    /// Print only rows that match this Spark SQL condition.
    #[arg(long = "where", value_name = "SQL")]
    pub(crate) filter: Option<String>,
    /// Print rows in primary key order, or in source order for an append table.
    #[arg(long)]
    pub(crate) order: bool,
    /// Maximum number of rows.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    /// SCD 2: read the versions that were valid at this sequence value or commit time.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub(crate) as_of: Option<String>,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let mut ticket = ticket_of(&arguments)?;
    if let Some(value) = &arguments.as_of {
        let table = context.backend().describe_table(&arguments.table).await?;
        let valid = history::as_of_filter(&table.spec, value)?;
        ticket.filter = Some(match ticket.filter {
            // The line break ends a trailing comment.
            Some(filter) => format!("({filter}\n) AND {valid}"),
            None => valid,
        });
    }
    commands::print_ticket(context, Ticket::Read(ticket)).await
}

fn ticket_of(arguments: &Arguments) -> Result<ReadTicket> {
    if arguments.version.is_some() && arguments.timestamp.is_some() {
        return Err(given_together());
    }
    let version = arguments.version.as_deref();
    let time = arguments.timestamp.as_deref();
    Ok(ReadTicket {
        table: arguments.table.clone(),
        version: version
            .map(|text| signed_version("--version", text))
            .transpose()?,
        timestamp_ms: time
            .map(|text| parse_time_ms("--timestamp", text))
            .transpose()?,
        columns: arguments.columns.clone(),
        filter: arguments.filter.clone(),
        order: arguments.order,
        limit: arguments.limit,
        min_version: None,
    })
}

fn given_together() -> Error {
    let message = "--version cannot be used with --timestamp";
    Error::new(Code::InvalidVersion, message)
}

/// A version in the form in which it is sent.
pub(crate) fn signed_version(option: &str, text: &str) -> Result<i64> {
    let version = parse_version(option, text)?;
    i64::try_from(version.0).map_err(|_| invalid_version(option, text))
}

/// A version as the command line writes it (R-F7).
pub(crate) fn parse_version(option: &str, text: &str) -> Result<TableVersion> {
    text.parse()
        .map(TableVersion)
        .map_err(|_| invalid_version(option, text))
}

/// The refusal of what is no version.
fn invalid_version(option: &str, text: &str) -> Error {
    Error::new(
        Code::InvalidVersion,
        format!("{option}: expected a version number of 0 or more, found {text:?}"),
    )
}

/// A time as the command line writes it, as milliseconds since the epoch; UTC where it names no offset.
pub(crate) fn parse_time_ms(option: &str, text: &str) -> Result<i64> {
    match text::time::parse_timestamp(text) {
        Ok(time) => Ok(time.micros.div_euclid(1000)),
        Err(_) => {
            let message = format!("{option}: expected a timestamp, found {text:?}");
            Err(Error::new(Code::InvalidVersion, message)
                .with_hint("use the form 2026-05-01T10:00:00Z; the default time zone is UTC"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_numbers_from_zero() {
        assert_eq!(parse_version("--from", "3").unwrap(), TableVersion(3));
        for text in ["-1", "NULL", "", "1.5", "99999999999999999999"] {
            assert_eq!(
                parse_version("--from", text).unwrap_err().code(),
                Code::InvalidVersion
            );
        }
    }

    #[test]
    fn times_are_utc_where_they_name_no_offset() {
        let expected = 1_777_629_600_000;
        for text in [
            "2026-05-01 10:00:00",
            "2026-05-01T10:00:00Z",
            "2026-05-01T12:00:00+02:00",
        ] {
            assert_eq!(
                parse_time_ms("--timestamp", text).unwrap(),
                expected,
                "{text}"
            );
        }
        assert!(parse_time_ms("--timestamp", "yesterday").is_err());
    }
}
