//! Flows into one table whose clauses differ. Pure.
//!
//! A spec has one sequence, one condition for deletes, one for truncates and one choice of columns. Each flow
//! therefore evaluates its own clauses in its query, and the spec reads the results from columns that are not stored.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::Result;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::types::widens_to;

use super::target::{Events, Target, event_name};
use crate::error::{from_arrow, invalid};
use crate::session::settings::MIXED_FLOWS;
use crate::session::{Namespace, Session};
use crate::syntax::statement::{Choice, FlowKind, Statement};
use crate::syntax::types::sql_name;
use crate::syntax::{Fragment, quote_name};

const IS_DELETE: &str = "_flow_deletes";
const IS_TRUNCATE: &str = "_flow_truncates";
/// Starts the names of the members of the sequence.
const SEQUENCE: &str = "_flow_sequence_";

/// The tables that these statements give flows with different clauses.
pub(crate) fn mixed_targets<'a>(
    statements: impl Iterator<Item = (&'a Statement, &'a Namespace)>,
) -> Vec<String> {
    let mut variants = BTreeMap::<_, BTreeSet<_>>::new();
    for (statement, namespace) in statements {
        let (Statement::CreateFlow(flow)
        | Statement::CreateStreamingTable {
            flow: Some(flow), ..
        }) = statement
        else {
            continue;
        };
        if matches!(flow.kind, FlowKind::Changes) {
            let own = &flow.clauses;
            let conditions = [&own.deletes, &own.truncates];
            let conditions = conditions.map(|own| own.as_ref().map(Fragment::to_sql));
            let clauses = format!("{conditions:?} {:?} {:?}", own.sequence, own.columns);
            let table = namespace.key(&flow.target);
            variants.entry(table).or_default().insert(clauses);
        }
    }
    variants.retain(|_, own| own.len() > 1);
    variants.into_keys().collect()
}

/// The form is chosen when the table is created.
pub(super) fn is_mixed(session: &Session, table: &str, stored: Option<&ResolvedSpec>) -> bool {
    match stored {
        Some(own) => own.spec.apply_as_deletes.as_deref() == Some(IS_DELETE),
        None => session.flag(&format!("{MIXED_FLOWS}{}", table.to_ascii_lowercase())) == Some(true),
    }
}

/// Converted to another type, a sequence could change its order.
fn check_sequence_type(target: &Target, name: &str, own: &DataType) -> Result<()> {
    let Some(stored) = target
        .stored
        .as_ref()
        .and_then(|spec| spec.find_column(name))
    else {
        return Ok(());
    };
    let stored = stored.column.data_type()?;
    if stored == *own || (stored.is_integer() && own.is_integer()) || widens_to(own, &stored) {
        return Ok(());
    }
    let (table, expected, found) = (&target.name, sql_name(&stored)?, sql_name(own)?);
    Err(invalid(format!(
        "SEQUENCE BY: expected {expected}, as in the other flows into {table}, found {found}"
    ))
    .with_hint("convert it with CAST"))
}

impl Events {
    pub(super) fn in_common_form(mut self, target: &Target) -> Result<Self> {
        let unstored = self.unstored()?;
        let (mut auxiliary, removed) = self.split_by_use(unstored.clone(), target)?;
        let is_kept = |field: &&_| !removed.contains(Field::name(field));
        let kept = self
            .columns
            .fields()
            .iter()
            .map(AsRef::as_ref)
            .filter(is_kept);
        let mut fields: Vec<Field> = kept.cloned().collect();
        let names = |all: &mut dyn Iterator<Item = &String>| {
            all.map(|own| quote_name(own))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let mut items = vec![match &self.clauses.columns {
            Some(Choice::Only(_)) => names(&mut fields.iter().map(Field::name)),
            _ if removed.is_empty() => "*".to_owned(),
            _ => format!("* EXCEPT ({})", names(&mut removed.iter())),
        }];
        let mut computed = Vec::new();
        let sequence = self.all(self.clauses.sequence.as_deref().unwrap_or_default())?;
        for (number, column) in (1..).zip(&sequence) {
            let field = self.columns.field_with_name(column).map_err(from_arrow)?;
            let name = format!("{SEQUENCE}{number}");
            check_sequence_type(target, &name, field.data_type())?;
            computed.push((name, field.data_type().clone(), quote_name(column)));
        }
        let clauses = &mut self.clauses;
        clauses.sequence = Some(computed.iter().map(|own| own.0.clone()).collect());
        let mut conditions = vec![(IS_DELETE, &mut clauses.deletes)];
        if clauses.scd_type.unwrap_or(1) == 1 {
            conditions.push((IS_TRUNCATE, &mut clauses.truncates));
        }
        for (name, condition) in conditions {
            let value = match condition.replace(Fragment::of(name)?) {
                Some(own) => format!("({}) IS TRUE", own.to_renamed_sql(event_name)),
                None => "false".to_owned(),
            };
            computed.push((name.to_owned(), DataType::Boolean, value));
        }
        for (name, data_type, value) in computed {
            items.push(format!("{value} AS {name}"));
            fields.push(Field::new(&name, data_type, true));
            auxiliary.push(name);
        }
        clauses.columns = None;
        for choice in [&mut clauses.tracked, &mut clauses.ignore_nulls] {
            if let Some(Choice::Except(names)) = choice {
                names.retain(|name| {
                    !unstored
                        .iter()
                        .any(|own| own.eq_ignore_ascii_case(&event_name(name)))
                });
            }
        }
        let select = format!("SELECT {} FROM (", items.join(", "));
        Ok(Self {
            query: self.query.between(&select, ")")?,
            columns: Schema::new(fields),
            auxiliary,
            ..self
        })
    }

    /// The columns that the flow's clauses leave out of the table, in name order.
    fn unstored(&self) -> Result<Vec<String>> {
        let [kept, dropped] = self.choose(self.clauses.columns.as_ref())?;
        let is_stored = |name: &String| match &kept {
            Some(kept) => kept.contains(name),
            None => !dropped
                .iter()
                .flatten()
                .chain(&self.auxiliary)
                .any(|own| own == name),
        };
        let names = self
            .columns
            .fields()
            .iter()
            .map(|field| field.name().clone());
        let mut names: Vec<_> = names.filter(|name| !is_stored(name)).collect();
        names.sort();
        Ok(names)
    }

    /// Splits columns into those that the table's spec reads, and the others.
    fn split_by_use(
        &self,
        columns: Vec<String>,
        target: &Target,
    ) -> Result<(Vec<String>, Vec<String>)> {
        let rules = target.definition.iter().flat_map(|own| &own.expectations);
        let mut texts: Vec<_> = rules.map(|own| own.expect.clone()).collect();
        texts.extend(self.clauses.condition.as_ref().map(Fragment::to_sql));
        texts.extend(self.clauses.columns_to_update.as_deref().map(quote_name));
        let read = Fragment::of(&Fragment::of(&texts.join(" "))?.to_renamed_sql(event_name))?;
        Ok(columns.into_iter().partition(|name| read.mentions(name)))
    }
}
