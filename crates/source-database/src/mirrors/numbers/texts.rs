//! Reviews the numbers that a copied table stores as text. Each is converted, or its table is warned of it.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use tidegate_capture::Layout;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Kind, LastingWarnings, Result, Warning, WarningCode};
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;
use tokio::sync::OnceCell;

use super::choice::NumberColumn;
use super::columns::{Conversions, NumberColumns};
use super::conversion::convert;
use crate::progress::HasDatabaseTable;
use crate::rows::{Reader, renamed};
use crate::target;
use crate::warnings::WarningScope;

const CODE: WarningCode = WarningCode::NumericAsString;
const NO_DECIMAL: &str = "no decimal type holds all its values";
const FIXED: &str = "it is an existing key, foreign key or partition column";
const PINNED: &str = "the table's settings or files prevent its conversion";

/// The columns on either side of a foreign key, each with its source table. They are read when they are first needed.
#[derive(Default)]
pub(in crate::mirrors) struct LinkedColumns(OnceCell<BTreeSet<(String, String)>>);

/// What is to become of the numbers that a table stores as text, although no setting asks for that.
#[derive(Default)]
pub(super) struct TextReview {
    columns: Vec<NumberColumn>,
    /// The fields whose warning was acknowledged. They stay as they are.
    acknowledged: BTreeSet<String>,
    wanted: Conversions,
    /// The warnings about the columns that cannot be converted.
    warnings: Vec<Warning>,
    /// The warnings that the table had before.
    open: Vec<Warning>,
}

fn text_warning(column: &str, cause: &str) -> Warning {
    let message = format!(
        "this number is stored as a string, which sorts and compares as text, because {cause}; cast it in queries"
    );
    Warning::new(CODE, message).in_column(column)
}

/// Whether a column, under any of its names, was reported as text, and that warning is gone.
fn is_acknowledged<'a>(
    stored: &ResolvedSpec,
    column: &str,
    mut reported: impl Iterator<Item = &'a str>,
    warnings: &[Warning],
) -> bool {
    let is_name = |name: &str| {
        let mut former = stored.former_names();
        name == column || former.any(|(old, new)| old == name && new == column)
    };
    // A warning without a column stands for those that the table had no room for.
    let is_open =
        |warning: &Warning| warning.is(CODE) && warning.column.as_deref().is_none_or(is_name);
    reported.any(|field| is_name(renamed(&stored.spec, field))) && !warnings.iter().any(is_open)
}

impl LinkedColumns {
    async fn contains(
        &self,
        spec: &StreamSpec,
        sources: Option<&BTreeSet<String>>,
        column: &str,
    ) -> Result<bool> {
        let read = || async {
            let mut reader = Reader::open(&crate::spec::address(spec)?).await?;
            let linked = reader.linked_columns().await;
            reader.close().await;
            linked
        };
        let mut linked = self.0.get_or_try_init(read).await?.iter();
        Ok(linked.any(|(source, name)| {
            name == column && sources.is_some_and(|sources| sources.contains(source))
        }))
    }
}

impl TextReview {
    pub(super) async fn of(
        numbers: &NumberColumns<'_>,
        layout: &Layout,
        linked: &LinkedColumns,
    ) -> Result<Self> {
        let table = &numbers.target.name;
        let stored = numbers.sink.resolved(table).await?;
        let (snapshot, _) = numbers.sink.latest(table).await?;
        let lasting: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
        let mut review = Self {
            columns: numbers.describe(layout, Some(&stored), &[])?,
            open: lasting
                .into_vec()
                .into_iter()
                .map(|lasting| lasting.warning)
                .collect(),
            ..Self::default()
        };
        review.columns.retain(|column| {
            column.stored == Some(DataType::Utf8) && !column.is_text_chosen && !column.is_hidden
        });

        for column in &review.columns {
            let is_kept = numbers.progress.is_some_and(|progress| {
                let reported = progress.database().raised.columns(CODE);
                is_acknowledged(&stored, &column.name, reported, &review.open)
            });
            if is_kept {
                review.acknowledged.insert(column.field.clone());
                continue;
            }
            if !target::may_evolve(&stored) {
                review.warnings.push(text_warning(&column.name, PINNED));
                continue;
            }
            let digits = Box::pin(numbers.stored_digits(&column.name)).await?;
            let Some(element) = column.decimal_for(digits) else {
                review.warnings.push(text_warning(&column.name, NO_DECIMAL));
                continue;
            };
            // A join of a string with a decimal would compare doubles, so both sides of a foreign key stay text.
            let is_linked = linked.contains(numbers.spec, numbers.sources(), &column.origin);
            if column.was_fixed || Box::pin(is_linked).await? {
                review.warnings.push(text_warning(&column.name, FIXED));
            } else {
                review.wanted.insert(column.name.clone(), element);
            }
        }
        Ok(review)
    }

    /// Converts the columns, and brings the table's warnings about the others up to date.
    pub(super) async fn apply(self, session: &mut Session, table: &str) -> Result<()> {
        let Self {
            mut columns,
            acknowledged,
            mut wanted,
            mut warnings,
            open,
        } = self;
        match Box::pin(convert(session, table, &wanted)).await {
            // The table is right as it is, for example with an expectation that reads the column as text.
            Err(error) if error.kind() == Kind::Invalid || error.code() == Code::Unsupported => {
                tracing::warn!(table, %error, "failed to convert numbers to decimals");
                let names = std::mem::take(&mut wanted).into_keys();
                warnings.extend(names.map(|name| text_warning(&name, PINNED)));
            }
            converted => converted?,
        }

        let is_same = |one: &Warning, other: &Warning| {
            one.column == other.column && one.message == other.message
        };
        let has_ended = |known: &Warning| {
            known.is(CODE) && !warnings.iter().any(|warning| is_same(known, warning))
        };
        let scope = WarningScope::Table(table);
        // ORDER: if a warning fails to be stored, its column must not count as acknowledged.
        scope.raised(session).set_columns(CODE, &acknowledged);
        if open.iter().any(has_ended) {
            session
                .host
                .sink
                .tables()
                .withdraw(table, has_ended)
                .await?;
        }
        for warning in &warnings {
            if !open.iter().any(|known| is_same(known, warning)) {
                session.warn(Some(table), warning.clone()).await?;
            }
        }
        columns.retain(|column| !wanted.contains_key(&column.name));
        let fields = columns.into_iter().map(|column| column.field).collect();
        scope.raised(session).set_columns(CODE, &fields);
        Ok(())
    }
}
