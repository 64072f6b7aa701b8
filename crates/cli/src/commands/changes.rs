//! `tidegate changes`

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::{Schema, SchemaRef};
use clap::Args;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_client::flight::{ChangesTicket, StreamTicket, Ticket};
use tidegate_query::output::{OutputFormat, RowWriter, row_writer};
use tidegate_query::{ChangesStart, FeedBounds, StreamedChanges};

use super::read::{parse_time_ms, parse_version, signed_version};
use crate::commands;
use crate::context::Context;
use crate::position::Position;

/// How often `--follow` looks for a new version.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `changes`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    pub(crate) table: String,
    /// First version whose changes are printed.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) from: Option<String>,
    /// Last version whose changes are printed; defaults to the latest.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(crate) to: Option<String>,
    /// Print changes of versions that were committed at that time or later.
    #[arg(long, value_name = "T", allow_hyphen_values = true)]
    pub(crate) from_timestamp: Option<String>,
    /// Print changes of versions that were committed at that time or earlier.
    #[arg(long, value_name = "T", allow_hyphen_values = true)]
    pub(crate) to_timestamp: Option<String>,
    /// Clamp a range that exceeds the latest version instead of failing.
    #[arg(long)]
    pub(crate) allow_out_of_range: bool,
    /// Read as a stream. Without --from, starts with the current rows as inserts.
    #[arg(long)]
    pub(crate) stream: bool,
    /// Resume after this version; overrides --from.
    #[arg(
        long,
        value_name = "N",
        requires = "stream",
        allow_hyphen_values = true
    )]
    pub(crate) after: Option<String>,
    /// Resume from this named checkpoint and advance it; overrides --from.
    #[arg(
        long,
        value_name = "NAME",
        requires = "stream",
        conflicts_with = "after"
    )]
    pub(crate) position: Option<String>,
    /// Wait for further versions, until interrupted.
    #[arg(long, requires = "stream")]
    pub(crate) follow: bool,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let bounds = bounds(&arguments)?;
    let table = &arguments.table;
    if arguments.stream {
        return stream(context, &arguments, bounds).await;
    }
    let ticket = ChangesTicket {
        table: table.clone(),
        from_version: bounds.start_version,
        from_timestamp_ms: bounds.start_timestamp_ms,
        to_version: bounds.end_version,
        to_timestamp_ms: bounds.end_timestamp_ms,
        allow_out_of_range: bounds.allow_out_of_range,
    };
    commands::print_ticket(context, Ticket::Changes(ticket)).await
}

async fn stream(context: &Context, arguments: &Arguments, bounds: FeedBounds) -> Result<()> {
    let table = &arguments.table;
    if arguments.to.is_some() || arguments.to_timestamp.is_some() {
        return Err(Error::new(
            Code::InvalidRange,
            "--to and --to-timestamp cannot be used with --stream",
        ));
    }
    if arguments.follow && context.format == OutputFormat::Parquet {
        let message = "--follow cannot be used with --output parquet";
        return Err(Error::new(Code::InvalidArgument, message)
            .with_hint("omit --follow, and use --position to resume after the previous file"));
    }
    let backend = context.backend();
    let position = match &arguments.position {
        Some(name) => {
            let id = backend.describe_table(table).await?.id;
            Some(Position::named(&context.local, table, &id, name)?)
        }
        None => None,
    };
    let after = match (&position, &arguments.after) {
        (Some(position), _) => position.load()?,
        (None, Some(text)) => Some(parse_version("--after", text)?),
        (None, None) => None,
    };
    let mut delivery = Delivery {
        writer: None,
        position,
        after,
    };
    loop {
        let start = match delivery.after {
            Some(after) => ChangesStart::After(after),
            None if arguments.from.is_some() || arguments.from_timestamp.is_some() => {
                ChangesStart::From(bounds)
            }
            None => ChangesStart::Table,
        };
        let waits = arguments.follow || arguments.allow_out_of_range;
        let changes = backend.rows(stream_ticket(table, start, waits)?).await?;
        delivery
            .check_columns(context.format, changes.rows.schema())
            .map_err(|error| named(table, error))?;
        delivery.take(context, changes).await?;
        if !arguments.follow {
            return delivery.finish();
        }
        delivery.flush()?;
        wait().await;
    }
}

fn stream_ticket(table: &str, start: ChangesStart, waits: bool) -> Result<Ticket> {
    let mut ticket = StreamTicket {
        table: table.to_owned(),
        waits,
        ..StreamTicket::default()
    };
    match start {
        ChangesStart::Table => {}
        ChangesStart::From(bounds) => {
            ticket.from_version = bounds.start_version;
            ticket.from_timestamp_ms = bounds.start_timestamp_ms;
        }
        ChangesStart::After(seen) => {
            ticket.after = Some(signed_version("--after", &seen.to_string())?);
        }
    }
    Ok(Ticket::Stream(ticket))
}

/// Changes on their way out, and how far they got.
struct Delivery {
    /// The output, with the columns that it began with.
    writer: Option<(SchemaRef, Box<dyn RowWriter>)>,
    position: Option<Position>,
    after: Option<TableVersion>,
}

impl Delivery {
    /// Ends the output where the table has other columns than it began with: only JSON names them row by row.
    fn check_columns(&mut self, format: OutputFormat, found: &SchemaRef) -> Result<()> {
        let is_json = matches!(format, OutputFormat::Json | OutputFormat::JsonLines);
        let known = self.writer.as_ref();
        if is_json || known.is_none_or(|(known, _)| has_same_columns(known, found)) {
            return Ok(());
        }
        // What was printed stays whole: a Parquet file is none without its end.
        if let Some((_, writer)) = self.writer.take() {
            writer.finish()?;
        }
        let word = format.word();
        let Some(after) = self.after else {
            let message = format!("the columns changed, but {word} output has a fixed schema");
            return Err(Error::new(Code::Unsupported, message).with_hint("run the command again"));
        };
        let message = format!(
            "the columns changed after version {after}, but {word} output has a fixed schema"
        );
        let hint = match &self.position {
            Some(_) => "resume into a new file with the same --position".to_owned(),
            None => format!("resume into a new file with --after {after}"),
        };
        Err(Error::new(Code::Unsupported, message).with_hint(hint))
    }

    async fn take(&mut self, context: &Context, changes: StreamedChanges) -> Result<()> {
        let StreamedChanges { mut rows, until } = changes;
        let (_, writer) = match &mut self.writer {
            Some(known) => known,
            empty => {
                let schema = Arc::clone(rows.schema());
                let writer = row_writer(context.format, &schema, context.output())?;
                empty.insert((schema, writer))
            }
        };
        while let Some(batch) = rows.next_batch().await? {
            writer.write(&batch)?;
        }
        // The output may never end, so each part is reported.
        context.report_escaped(writer.take_escaped_cells());
        self.after = until.or(self.after);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if let Some((_, writer)) = &mut self.writer {
            writer.flush()?;
        }
        self.remember()
    }

    fn finish(mut self) -> Result<()> {
        if let Some((_, writer)) = self.writer.take() {
            writer.finish()?;
        }
        self.remember()
    }

    // ORDER: the output is flushed before, so that a crash repeats changes and never skips them.
    fn remember(&self) -> Result<()> {
        match (&self.position, self.after) {
            (Some(position), Some(version)) => position.save(version),
            _ => Ok(()),
        }
    }
}

/// Whether rows of both have the same cells; what else a schema says does not show.
fn has_same_columns(a: &Schema, b: &Schema) -> bool {
    let (a, b) = (a.fields(), b.fields());
    let mut pairs = a.iter().zip(b);
    a.len() == b.len() && pairs.all(|(a, b)| a.name() == b.name() && a.data_type() == b.data_type())
}

/// The bounds as given; the rules about them are the feed's (R-F1 to R-F7).
fn bounds(arguments: &Arguments) -> Result<FeedBounds> {
    let version = |option: &str, text: &Option<String>| -> Result<Option<i64>> {
        text.as_ref()
            .map(|text| signed_version(option, text))
            .transpose()
    };
    let time = |option: &str, text: &Option<String>| {
        text.as_ref()
            .map(|text| parse_time_ms(option, text))
            .transpose()
    };
    Ok(FeedBounds {
        start_version: version("--from", &arguments.from)?,
        start_timestamp_ms: time("--from-timestamp", &arguments.from_timestamp)?,
        end_version: version("--to", &arguments.to)?,
        end_timestamp_ms: time("--to-timestamp", &arguments.to_timestamp)?,
        allow_out_of_range: arguments.allow_out_of_range,
    })
}

fn named(table: &str, error: Error) -> Error {
    error.context(format!("table {table}"))
}

#[expect(
    clippy::disallowed_methods,
    reason = "a person watches; no decision depends on the time"
)]
async fn wait() {
    tokio::time::sleep(FOLLOW_INTERVAL).await;
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{DataType, Field};

    use super::*;

    #[test]
    fn an_output_of_fixed_columns_ends_where_they_change() {
        let schema = |names: &[&str]| -> SchemaRef {
            let fields = names
                .iter()
                .map(|name| Field::new(*name, DataType::Int64, true));
            Arc::new(Schema::new(fields.collect::<Vec<_>>()))
        };
        let (old, new) = (schema(&["id"]), schema(&["id", "v"]));
        for word in OutputFormat::WORDS {
            let format = OutputFormat::from_word(word).unwrap();
            let writer = row_writer(format, &old, Box::new(std::io::sink())).unwrap();
            let mut delivery = Delivery {
                writer: Some((Arc::clone(&old), writer)),
                position: None,
                after: Some(TableVersion(4)),
            };
            assert!(delivery.check_columns(format, &old).is_ok(), "{word}");
            let checked = delivery.check_columns(format, &new);
            if word.starts_with("json") {
                assert!(checked.is_ok(), "{word}");
                continue;
            }
            let error = checked.unwrap_err();
            assert!(error.to_string().contains("version 4"), "{error}");
            assert!(error.hint().unwrap().contains("--after 4"), "{word}");
        }
    }
}
