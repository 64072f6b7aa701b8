//! The types of a prepared statement's parameters, which JDBC needs before it can bind a value.
//!
//! A parameter has the type of its cast, or of the column that it is compared with or written to. Otherwise it is a
//! string. The types are advice to the client: a statement runs with whatever types the client sends.

use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use datafusion::sql::sqlparser::dialect::DatabricksDialect;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};
use futures::TryStreamExt;
use tidegate_change::{Result, types};

use crate::catalog::listing::visible_entries;
use crate::context::Context;
use crate::error::invalid;
use crate::plan::definitions::{EntryDefinition, ViewColumns};
use crate::session::Namespace;

/// Words between a parameter and the column that it is compared with.
const COMPARISONS: [&str; 9] = [
    "not", "in", "between", "like", "ilike", "rlike", "is", "distinct", "from",
];

/// One field for each `?` of a script.
pub(super) async fn schema(context: &Context, sql: &str) -> Result<Schema> {
    let statement = Tokens::of(sql)?;
    let reader = context.engine.host.reader().await?;
    let mut tables = Vec::new();
    let mut entries = visible_entries(&reader, &context.caller);
    entries.retain(|entry| !statement.mentions(entry.full_name()).is_empty());
    let mut definitions =
        EntryDefinition::load_all(context, &reader, entries, ViewColumns::IfUsable);
    while let Some(table) = definitions.try_next().await? {
        for at in statement.mentions(table.entry.full_name()) {
            tables.push((at, SchemaRef::clone(&table.arrow_columns)));
        }
    }
    tables.sort_by_key(|(at, _)| *at);
    Ok(statement.parameters(&tables))
}

/// The columns of a table, and the position of its name in the script.
type Mention = (usize, SchemaRef);

/// A script without white space. Words are in lower case, and string literals keep a quote.
struct Tokens(Vec<String>);

impl Tokens {
    fn of(sql: &str) -> Result<Self> {
        let tokens = Tokenizer::new(&DatabricksDialect {}, sql).tokenize();
        let tokens = tokens.map_err(|error| invalid(error.to_string()))?;
        let texts = tokens.into_iter().filter_map(|token| match token {
            Token::Whitespace(_) => None,
            Token::Word(word) => Some(word.value.to_lowercase()),
            other => Some(other.to_string()),
        });
        Ok(Self(texts.collect()))
    }

    /// The token `offset` places after `at`, or an empty one.
    fn near(&self, at: usize, offset: isize) -> &str {
        let token = at.checked_add_signed(offset).and_then(|at| self.0.get(at));
        token.map_or("", String::as_str)
    }

    fn mentions(&self, table: &str) -> Vec<usize> {
        let (namespace, name) = Namespace::of_table(table);
        let schema = |at| match self.near(at, -1) {
            "." => self.near(at, -2),
            _ => crate::session::DEFAULT_SCHEMA,
        };
        let is_table = |at: &usize| {
            self.near(*at, 0).eq_ignore_ascii_case(name)
                && self.near(*at, 1) != "."
                && schema(*at).eq_ignore_ascii_case(&namespace.schema)
        };
        (0..self.0.len()).filter(is_table).collect()
    }

    fn parameters(&self, tables: &[Mention]) -> Schema {
        let places = (0..self.0.len()).filter(|at| self.near(*at, 0) == "?");
        let fields = places.zip(1..).map(|(at, number): (usize, usize)| {
            let data_type = (self.cast(at))
                .or_else(|| self.compared(at, tables))
                .or_else(|| self.inserted(at, tables));
            Field::new(
                format!("${number}"),
                data_type.map_or(DataType::Utf8, bindable),
                true,
            )
        });
        Schema::new(fields.collect::<Vec<_>>())
    }

    /// `CAST(? AS type)`, `?::type` and `LIMIT ?`.
    fn cast(&self, at: usize) -> Option<DataType> {
        if matches!(self.near(at, -1), "limit" | "offset") {
            return Some(DataType::Int32);
        }
        let is_cast = self.near(at, 1) == "as" && self.near(at, -2).ends_with("cast");
        (is_cast || self.near(at, 1) == "::").then_some(())?;
        let text = |length| self.0.get(at + 2..at + 2 + length).map(<[String]>::concat);
        // `decimal(p, s)` has six tokens, and `decimal(p)` four.
        [6, 4, 1]
            .into_iter()
            .find_map(|length| types::parse_type(&text(length)?).ok())
    }

    /// `column = ?`, `? < column`, `column + ?`, `column IN (?, ?)` and `column BETWEEN ? AND ?`.
    fn compared(&self, at: usize, tables: &[Mention]) -> Option<DataType> {
        let is_operator =
            |token: &str| !token.is_empty() && token.chars().all(|c| "=<>!+-*/%|".contains(c));
        let mut before = at;
        if self.near(at, -1) == "and" && self.near(at, -3) == "between" {
            before -= 2;
        } else if let Some((open, _)) = self
            .list(at)
            .filter(|(open, _)| self.near(*open, -1) == "in")
        {
            before = open;
        }
        let links =
            |at: &usize| is_operator(self.near(*at, 0)) || COMPARISONS.contains(&self.near(*at, 0));
        let left = (0..before)
            .rev()
            .find(|at| !links(at))
            .filter(|at| at + 1 < before);
        let qualified = if self.near(at, 3) == "." { 4 } else { 2 };
        let right = is_operator(self.near(at, 1)).then_some(at + qualified);
        left.into_iter()
            .chain(right)
            .find_map(|at| self.column(at, tables))
    }

    /// `INSERT INTO table [(columns)] VALUES (?, ?), …`, and the `INSERT` of a `MERGE`.
    fn inserted(&self, at: usize, tables: &[Mention]) -> Option<DataType> {
        let (open, index) = self.list(at)?;
        let values = (0..open)
            .rev()
            .find(|at| matches!(self.near(*at, 0), "values" | ";"))?;
        let into = (0..values)
            .rev()
            .find(|at| matches!(self.near(*at, 0), "into" | "overwrite" | ";"))?;
        let (_, target) = tables.iter().find(|(at, _)| (into..values).contains(at))?;
        if self.near(values, -1) != ")" {
            return target
                .fields()
                .get(index)
                .map(|field| field.data_type().clone());
        }
        let (names, _) = self.list(values - 1)?;
        type_of(target, self.near(names + 1 + 2 * index, 0))
    }

    /// The parenthesis that opens the list around a token, and the token's item in that list.
    fn list(&self, at: usize) -> Option<(usize, usize)> {
        let (mut depth, mut index) = (0_usize, 0);
        for place in (0..at).rev() {
            match self.near(place, 0) {
                "(" if depth == 0 => return Some((place, index)),
                "(" => depth -= 1,
                ")" => depth += 1,
                "," if depth == 0 => index += 1,
                _ => {}
            }
        }
        None
    }

    /// The type of the column at a position, from the table that its qualifier names, or else the first that has it.
    fn column(&self, at: usize, tables: &[Mention]) -> Option<DataType> {
        let qualifier = (self.near(at, -1) == ".").then(|| self.near(at, -2));
        let is_named = |table: usize| {
            let alias = if self.near(table, 1) == "as" { 2 } else { 1 };
            [0, alias]
                .iter()
                .any(|offset| Some(self.near(table, *offset)) == qualifier)
        };
        let named = tables.iter().filter(|(table, _)| is_named(*table));
        named
            .chain(tables)
            .find_map(|(_, columns)| type_of(columns, self.near(at, 0)))
    }
}

/// The JDBC driver 18 writes milliseconds into a timestamp parameter of any unit.
fn bindable(data_type: DataType) -> DataType {
    match data_type {
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Millisecond, zone),
        other => other,
    }
}

fn type_of(columns: &Schema, name: &str) -> Option<DataType> {
    let mut fields = columns.fields().iter();
    let field = fields.find(|field| field.name().to_lowercase() == name)?;
    Some(field.data_type().clone())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn inferred(sql: &str) -> String {
        let table = |columns: &[(&str, &str)]| {
            let fields = columns
                .iter()
                .map(|(name, kind)| Field::new(*name, types::parse_type(kind).unwrap(), true));
            Arc::new(Schema::new(fields.collect::<Vec<_>>()))
        };
        let all = [
            (
                "t",
                table(&[("id", "long"), ("Price", "decimal(8,2)"), ("day", "date")]),
            ),
            ("shop.u", table(&[("id", "integer"), ("paid", "boolean")])),
        ];
        let statement = Tokens::of(sql).unwrap();
        let mentions = all.iter().flat_map(|(name, columns)| {
            statement
                .mentions(name)
                .into_iter()
                .map(|at| (at, Arc::clone(columns)))
        });
        let schema = statement.parameters(&mentions.collect::<Vec<_>>());
        let names = schema
            .fields()
            .iter()
            .map(|field| types::type_name(field.data_type()).unwrap());
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_parameter_has_the_type_of_its_column_or_cast() {
        for (sql, expected) in [
            (
                "SELECT '?', ? FROM t WHERE id = ? AND ? < t.price LIMIT ?",
                "string long decimal(8,2) integer",
            ),
            (
                "SELECT 1 FROM t WHERE day NOT BETWEEN ? AND ? OR id IN (?, 2, ?)",
                "date date long long",
            ),
            (
                "SELECT 1 FROM t JOIN shop.u AS b ON b.id = ? AND t.id <> ? AND paid = ?",
                "integer long boolean",
            ),
            (
                "SELECT CAST(? AS DECIMAL(5, 1)), ?::int, try_cast(? AS DATE)",
                "decimal(5,1) integer date",
            ),
            (
                "INSERT INTO t VALUES (?, abs(-1), ?), (?, ?, NULL)",
                "long date long decimal(8,2)",
            ),
            (
                "INSERT INTO shop.u (paid, id) VALUES (?, ?)",
                "boolean integer",
            ),
            (
                "UPDATE t SET price = price + ? WHERE id = ?",
                "decimal(8,2) long",
            ),
        ] {
            assert_eq!(inferred(sql), expected, "{sql}");
        }
    }
}
