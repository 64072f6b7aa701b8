//! Generated columns: which of them a target gets, and how those that the log lacks are computed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Table;
use super::shape::{Column, Shape};

/// The definition of a generated column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Generation {
    /// Changes with the expression, but not with the names in it.
    pub(crate) id: u32,
    /// The numbers of the columns that it reads.
    pub(crate) inputs: Vec<i16>,
    /// For each input, SQL that gives a value its type and collation.
    pub(crate) casts: Vec<String>,
    /// Whether the mirror may evaluate it. A user's function may depend on more than the row.
    pub(crate) is_computable: bool,
    /// The expression, cast to the column's type. None while DDL locks the table.
    pub(crate) sql: Option<String>,
    pub(crate) may_select: bool,
}

/// A generated column that a target may get.
#[derive(Debug)]
pub struct GeneratedColumn<'a> {
    /// Its name.
    pub name: &'a str,
    /// The columns that it is computed from.
    pub inputs: Vec<&'a str>,
    /// Whether the log or a poll delivers its values.
    pub is_delivered: bool,
}

impl Shape {
    /// The shape with the columns that the log has.
    pub(crate) fn logged(&self) -> Cow<'_, Self> {
        if self.withheld.is_empty() && !self.has_computed_columns() {
            return Cow::Borrowed(self);
        }
        let delivered = self
            .columns
            .iter()
            .filter(|column| column.generation.is_none());
        let mut columns = Vec::from_iter(delivered.chain(&self.withheld).cloned());
        columns.sort_by_key(|column| column.number);
        Cow::Owned(Self {
            columns: Arc::new(columns),
            withheld: Vec::new(),
            ..self.clone()
        })
    }

    /// Whether the log lacks some of its columns.
    #[must_use]
    pub fn has_computed_columns(&self) -> bool {
        self.columns
            .iter()
            .any(|column| column.generation.is_some())
    }
}

impl Table {
    /// Whether [`Self::choose_generated`] has anything to decide.
    #[must_use]
    pub fn has_generated_columns(&self) -> bool {
        !self.generations.is_empty()
    }

    /// The inputs of each generated column, by name.
    #[must_use]
    pub fn generated_inputs(&self) -> BTreeMap<String, Vec<String>> {
        let name = |number: &i16| {
            let mut columns = self
                .shape
                .columns
                .iter()
                .chain(&self.omitted)
                .chain(&self.shape.withheld);
            columns
                .find(|column| column.number == *number)
                .map(|column| column.name.clone())
        };
        let generations = self.generations.iter();
        generations
            .filter_map(|(number, generation)| {
                Some((
                    name(number)?,
                    generation.inputs.iter().filter_map(name).collect(),
                ))
            })
            .collect()
    }

    /// A column that the log lacks with its definition, or why it cannot be mirrored.
    fn computed(
        &self,
        column: &Column,
        generation: &Generation,
        inputs: &[&Column],
    ) -> Result<Column, String> {
        let cast =
            |input: &&Column| Some(self.base_types.get(&input.number)?.source_type(input).cast);
        let casts = Vec::from_iter(inputs.iter().filter_map(cast));
        // An input may be a system column, or missing from a publication.
        let is_computable = generation.is_computable && casts.len() == generation.inputs.len();
        if !generation.may_select {
            return Err("the role may not read it".to_owned());
        }
        if !is_computable && !self.shape.has_key() {
            return Err("it must be read from the table, which has no key".to_owned());
        }
        let generation = Generation {
            casts,
            is_computable,
            ..generation.clone()
        };
        Ok(Column {
            generation: Some(Box::new(generation)),
            ..column.clone()
        })
    }

    /// Leaves out some columns that the log has. Those of the key stay.
    pub fn withhold(&mut self, is_withheld: impl Fn(&str) -> bool) {
        let is_withheld = |column: &Column| {
            is_withheld(&column.name) && !self.shape.key().contains(&column.number)
        };
        let (withheld, kept): (Vec<_>, Vec<_>) =
            self.shape.columns.iter().cloned().partition(is_withheld);
        self.shape.withheld.extend(
            withheld
                .into_iter()
                .filter(|column| column.generation.is_none()),
        );
        self.shape.columns = Arc::new(kept);
    }

    /// Gives the shape all generated columns for which `objection` returns no reason. Call it once, after choosing the key.
    pub fn choose_generated(&mut self, objection: impl Fn(&GeneratedColumn<'_>) -> Option<String>) {
        let delivered = Arc::clone(&self.shape.columns);
        let find = |number: &i16| delivered.iter().find(|column| column.number == *number);
        let mut columns = Vec::new();
        for column in delivered.iter().chain(&self.omitted) {
            let generation = self.generations.get(&column.number);
            let Some(generation) =
                generation.filter(|_| !self.shape.key().contains(&column.number))
            else {
                columns.push(column.clone());
                continue;
            };
            let inputs = Vec::from_iter(generation.inputs.iter().filter_map(find));
            let is_delivered = find(&column.number).is_some();
            let candidate = GeneratedColumn {
                name: &column.name,
                inputs: inputs.iter().map(|input| input.name.as_str()).collect(),
                is_delivered,
            };
            let chosen = match objection(&candidate) {
                Some(reason) => Err(reason),
                None if is_delivered => Ok(column.clone()),
                None => self.computed(column, generation, &inputs),
            };
            match chosen {
                Ok(column) => columns.push(column),
                Err(reason) => {
                    self.skipped.push((column.name.clone(), reason));
                    self.shape
                        .withheld
                        .extend(is_delivered.then(|| column.clone()));
                }
            }
        }
        columns.sort_by_key(|column| column.number);
        self.shape.columns = Arc::new(columns);
    }
}
