//! Collects the facts about the numbers of one table, and has `choice` decide their types. This module writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::DataType;
use tidegate_capture::Layout;
use tidegate_change::Result;
use tidegate_change::numbers::{NumberDigits, element_type, with_element_type};
use tidegate_change::spec::{OnUnrepresentable, ResolvedSpec};
use tidegate_delta::TableSnapshot;
use tidegate_engine::Sink;
use tidegate_engine::embedded::origin::SourcedTable;
use tidegate_privacy::identity::Followed;
use tidegate_query::ReadOptions;
use tidegate_stream::checkpoint::TableProgress;
use tidegate_stream::spec::{StreamSpec, Target};

use super::choice::{ConversionRules, NumberColumn, TypeChoice};
use crate::mirrors::merged::is_hidden;
use crate::mirrors::unrepresentable;
use crate::progress::HasDatabaseTable;
use crate::rows::{FieldDigits, renamed};
use crate::spec::DatabaseSettings;

/// The new types of the values or elements of some columns, by the columns' names in the table.
pub(super) type Conversions = BTreeMap<String, DataType>;

/// The columns of one table whose numbers arrive as text.
pub(super) struct NumberColumns<'a> {
    pub(super) sink: &'a Sink,
    pub(super) progress: Option<&'a TableProgress>,
    pub(super) spec: &'a StreamSpec,
    pub(super) target: &'a Target,
    pub(super) followed: Followed,
}

impl NumberColumns<'_> {
    /// Returns the table's sources; none before its first source is routed.
    pub(super) fn sources(&self) -> Option<&BTreeSet<String>> {
        self.progress.map(|progress| &progress.sources)
    }

    /// Describes the numbers of a layout. `renames` are those that the table is about to follow.
    pub(super) fn describe(
        &self,
        layout: &Layout,
        stored: Option<&ResolvedSpec>,
        renames: &[(String, String)],
    ) -> Result<Vec<NumberColumn>> {
        let target = self.target;
        let stored_spec = stored.map(|stored| &stored.spec);
        let mut settings = target.settings()?;
        target.layers.add_hiding(&mut settings, stored_spec);
        self.followed.apply_to(&mut settings);
        // The table's own list has followed the source's renames.
        settings.column_list.take_if(|_| stored.is_some());
        let spec = stored_spec.unwrap_or(&settings);
        let keys = layout.keys();
        let sources = self.sources();

        let column = |(field, origin): (&String, &String)| {
            let rename = renames.iter().find(|(_, to)| to == field);
            let name = renamed(spec, rename.map_or(field, |(from, _)| from));
            let known = stored.and_then(|stored| stored.find_column(name));
            let name = known
                .map_or(name, |known| known.column.name.as_str())
                .to_owned();
            let data_type = known.map(|known| known.column.data_type()).transpose()?;
            let is_partition = spec.partition_by.contains(&name);
            Ok(NumberColumn {
                field: field.clone(),
                origin: origin.clone(),
                stored: data_type.map(|data_type| element_type(&data_type).clone()),
                was_fixed: is_partition || spec.keys.contains(&name),
                is_fixed: is_partition || (keys.contains(field) && !target.appends()),
                is_text_chosen: sources
                    .is_some_and(|sources| self.spec.chooses_text(sources, origin)),
                is_hidden: is_hidden(&settings, field) || is_hidden(spec, field),
                name,
            })
        };
        layout.numbers.iter().map(column).collect()
    }

    /// Gives the fields of a layout the types that define the columns of an existing table.
    pub(super) async fn declare_stored(
        &self,
        layout: &mut Layout,
        digits: &FieldDigits,
        renames: &[(String, String)],
    ) -> Result<()> {
        let stored = self.sink.resolved(&self.target.name).await?;
        let columns = self.describe(layout, Some(&stored), renames)?;
        declare(layout, &columns, digits);
        Ok(())
    }

    /// Gives the fields of a layout the types that define the columns of a new table.
    ///
    /// Its keys get the types in which rows of its source were erased, so that those rows do not return.
    pub(super) async fn declare_new(
        &self,
        layout: &mut Layout,
        digits: &FieldDigits,
        renames: &[(String, String)],
        table: &SourcedTable,
    ) -> Result<()> {
        let mut columns = self.describe(layout, None, renames)?;
        if columns.iter().any(|column| column.is_fixed) {
            let formers = self.sink.tables().erased_specs(table).await?;
            for column in columns.iter_mut().filter(|column| column.is_fixed) {
                let mut formers = formers.iter();
                if let Some(former) = formers.find(|former| former.spec.keys.contains(&column.name))
                {
                    column.stored = Some(former.require_column(&column.name)?.data_type()?);
                    column.was_fixed = true;
                }
            }
        }
        declare(layout, &columns, digits);
        Ok(())
    }

    /// Finds the decimal columns that cannot hold the incoming digits, or that a setting turns into text.
    ///
    /// `awaits_copy` is called only if a value fits no decimal type, because it may check thousands of members.
    pub(super) async fn conversions(
        &self,
        stored: &ResolvedSpec,
        snapshot: &TableSnapshot,
        layout: &Layout,
        incoming: &FieldDigits,
        awaits_copy: impl Fn() -> bool,
    ) -> Result<Conversions> {
        let domains = [
            tidegate_apply::progress::STATE,
            tidegate_apply::erasure::DOMAIN,
        ];
        let has_keys = !snapshot.files.is_empty()
            || domains
                .iter()
                .any(|domain| snapshot.domains.contains_key(*domain));
        let policy = unrepresentable::policy_of(self.target, &stored.spec)?;
        let rules = ConversionRules {
            has_keys,
            rejects_others: policy == OnUnrepresentable::Fail,
            // Text is better than a history that cannot park its changes, and loses them.
            may_be_text: self
                .progress
                .is_some_and(|progress| progress.database().is_first_copy || progress.has_parked),
        };

        let mut wanted = Conversions::new();
        for column in self.describe(layout, Some(stored), &[])? {
            let digits = incoming.get(&column.field).copied().unwrap_or_default();
            let mut stored_digits = None;
            if column.needs_stored_digits(digits, rules, &awaits_copy) {
                stored_digits = Some(Box::pin(self.stored_digits(&column.name)).await?);
            }
            match column.choose(digits, stored_digits, rules) {
                TypeChoice::Keep => {}
                TypeChoice::Convert(element) => {
                    wanted.insert(column.name, element);
                }
                TypeChoice::Fail(digits) => {
                    let table = &self.target.name;
                    return Err(column.outgrown(self.spec.name(), table, &layout.source, digits));
                }
            }
        }
        Ok(wanted)
    }

    /// The digits of a column in all rows, including those of its history.
    pub(super) async fn stored_digits(&self, column: &str) -> Result<NumberDigits> {
        let table = &self.target.name;
        let (snapshot, _) = self.sink.latest(table).await?;
        let mut digits = NumberDigits::default();
        if snapshot.files.is_empty() {
            return Ok(digits);
        }
        let options = ReadOptions {
            columns: Some(vec![column.to_owned()]),
            ..ReadOptions::default()
        };
        let root = self.sink.tables().reader().root(table)?;
        let mut rows = tidegate_query::read(&root, &snapshot, &options)?;
        while let Some(batch) = rows.next_batch().await? {
            digits.add_values(batch.column(0))?;
        }
        Ok(digits)
    }
}

/// `digits` are those of the values that new columns get.
fn declare(layout: &mut Layout, columns: &[NumberColumn], digits: &FieldDigits) {
    for column in columns {
        let declared = column.declared(digits.get(&column.field).copied().unwrap_or_default());
        let mut fields = layout.fields.iter_mut();
        let field = fields.find(|field| *field.name() == column.field);
        if let Some((field, element)) = field.zip(declared) {
            field.set_data_type(with_element_type(field.data_type(), element));
        }
    }
}
