//! Decides which of PostgreSQL's generated columns a target gets.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, TableSpec};
use tidegate_postgres::{GeneratedColumn, Table};
use tidegate_privacy::identity::Followed;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::spec::{StreamSpec, Target};

use super::renamed;
use crate::progress::HasDatabaseTable;
use crate::spec::DatabaseSettings;

pub(crate) struct GeneratedPolicy<'a> {
    spec: &'a StreamSpec,
    settings: TableSpec,
    stored: Option<ResolvedSpec>,
    /// Whether a query names the table's columns, so that they do not show which of the source's it gets.
    has_query: bool,
    /// Whether the table gets generated columns without a setting.
    is_default: bool,
}

fn lists<'n>(names: impl IntoIterator<Item = &'n String>, wanted: &str) -> bool {
    names
        .into_iter()
        .any(|name| name.to_lowercase() == wanted.to_lowercase())
}

impl<'a> GeneratedPolicy<'a> {
    /// The policy that selects the columns of a table as it is stored.
    pub(crate) fn new(
        spec: &'a StreamSpec,
        target: &Target,
        stored: Option<ResolvedSpec>,
    ) -> Result<Self> {
        let mut settings = target.settings()?;
        target
            .layers
            .add_hiding(&mut settings, stored.as_ref().map(|stored| &stored.spec));
        Ok(Self {
            spec,
            settings,
            has_query: target.transform.is_some() && target.filter.is_none(),
            is_default: stored.is_none(),
            stored,
        })
    }

    /// The policy of a running pipeline.
    pub(crate) async fn read(
        host: &Host,
        spec: &'a StreamSpec,
        checkpoint: &Checkpoint,
        target: &Target,
    ) -> Result<Self> {
        let stored = match host.sink.resolved(&target.name).await {
            Ok(stored) => Some(stored),
            Err(error) if error.code() == tidegate_change::Code::TableNotFound => None,
            Err(error) => return Err(error),
        };
        let mut policy = Self::new(spec, target, stored)?;
        let progress = checkpoint.tables.get(&target.name);
        policy.is_default |= progress.is_some_and(|table| table.database().gets_generated);
        Ok(policy)
    }

    /// Adds the columns that are hidden because of their former names.
    pub(crate) fn following(mut self, followed: &Followed) -> Self {
        followed.apply_to(&mut self.settings);
        self
    }

    pub(crate) fn apply(&self, table: &mut Table) {
        let source = table.shape.source();
        table.choose_generated(|column| self.objection(&source, column));
    }

    fn is_stored(&self, column: &str) -> bool {
        let name = renamed(&self.settings, column);
        self.stored
            .as_ref()
            .is_some_and(|stored| stored.find_column(name).is_some())
    }

    /// An input whose values the column could reveal.
    fn hidden_input<'c>(&self, column: &GeneratedColumn<'c>) -> Option<&'c str> {
        let settings = &self.settings;
        let stored = self
            .stored
            .as_ref()
            .filter(|stored| stored.spec.hides_columns());
        // A `column_list` stores the column only if it names it.
        if (stored.is_none() && !settings.hides_columns()) || settings.column_list.is_some() {
            return None;
        }
        let hidden = stored.map(ResolvedSpec::hidden).unwrap_or_default();
        let is_hidden = |source_name: &str| {
            [source_name, renamed(settings, source_name)]
                .into_iter()
                .any(|name| {
                    hidden.get(name).is_some()
                        || lists(
                            settings
                                .except_column_list
                                .iter()
                                .flatten()
                                .chain(settings.mask.keys()),
                            name,
                        )
                })
        };
        if is_hidden(column.name) {
            return None;
        }
        // Until the table has followed a rename, an unknown input may be a hidden one.
        let doubts_names = self.stored.is_some() && !self.has_query && !self.is_stored(column.name);
        let mut inputs = column.inputs.iter().copied();
        inputs.find(|input| is_hidden(input) || (doubts_names && !self.is_stored(input)))
    }

    /// Why a column is not mirrored.
    fn objection(&self, source: &str, column: &GeneratedColumn<'_>) -> Option<String> {
        let setting = self.spec.mirrors_generated(source, column.name);
        let is_stored = self.is_stored(column.name);
        if setting == Some(false) {
            return Some("source.postgres.generated_columns leaves it out".to_owned());
        }
        if column.is_delivered && !self.is_default && (is_stored || self.has_query) {
            return None;
        }
        if let Some(input) = self.hidden_input(column) {
            return Some(format!(
                "it could reveal the hidden column {input}; to mirror it, give it a mask of its own"
            ));
        }
        if column.is_delivered || is_stored {
            return None;
        }
        (!self.is_default && setting.is_none()).then(|| {
            format!("the table was created without it; to add it, set source.postgres.generated_columns: {{\"{source}.*\": true}}")
        })
    }
}
