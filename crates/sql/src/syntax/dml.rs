//! The grammar of `INSERT`, `COPY INTO`, `UPDATE`, `DELETE`, `TRUNCATE` and `MERGE`.

use tidegate_change::{Digest, Result};

use super::cursor::Cursor;
use super::statement::{
    Action, CopyOptions, Dml, DmlKind, InsertColumns, Merge, MergeClause, Name, PartitionClause,
    Statement, Values, When,
};
use super::{Fragment, quote_name, quote_text};
use crate::error::{at, invalid};

fn dml(table: Name, alias: Option<String>, kind: DmlKind) -> Statement {
    Statement::Dml(Box::new(Dml { table, alias, kind }))
}

/// The parts of a statement that can read rows.
pub(crate) struct DmlReads {
    /// The query that supplies its rows.
    pub(crate) query: Option<Fragment>,
    /// The condition of `WHERE` or `REPLACE WHERE`, which selects rows of its table.
    pub(crate) filter: Option<Fragment>,
    /// Its other conditions, and the values that it assigns.
    pub(crate) expressions: Vec<Fragment>,
}

impl Dml {
    /// Lists what the statement reads, from its syntax alone.
    pub(crate) fn reads(&self) -> Result<DmlReads> {
        let mut kind = self.kind.clone();
        let expressions = kind
            .expressions()
            .into_iter()
            .map(|expression| expression.clone())
            .collect();
        let (query, filter) = match kind {
            DmlKind::Insert {
                query, replaced, ..
            } => (Some(query), replaced),
            DmlKind::Define { query } => (Some(query), None),
            DmlKind::Merge(merge) => (Some(merge.source_query("*")?), None),
            DmlKind::Modify { filter, .. } => (None, filter),
            DmlKind::Truncate => (None, None),
        };
        Ok(DmlReads {
            query,
            filter,
            expressions,
        })
    }

    /// Adds the `WITH` clause that precedes the statement to each of its queries.
    fn add_ctes(&mut self, with: Fragment) -> Result<()> {
        for expression in self.kind.expressions() {
            *expression = expression.with_ctes(&with)?;
        }
        match &mut self.kind {
            DmlKind::Insert { query, .. } => {
                *query = query.between(&format!("{} SELECT * FROM (", with.to_sql()), ")")?;
            }
            DmlKind::Modify {
                filter: Some(filter),
                ..
            } => *filter = filter.with_ctes(&with)?,
            DmlKind::Merge(merge) => merge.with = Some(with),
            DmlKind::Modify { .. } | DmlKind::Truncate | DmlKind::Define { .. } => {}
        }
        Ok(())
    }
}

impl DmlKind {
    /// See [`DmlReads::expressions`].
    fn expressions(&mut self) -> Vec<&mut Fragment> {
        match self {
            Self::Modify { action, .. } => action.values(),
            Self::Merge(merge) => {
                let mut expressions = vec![&mut merge.on];
                for clause in &mut merge.clauses {
                    expressions.extend(clause.condition.iter_mut().chain(clause.action.values()));
                }
                expressions
            }
            Self::Insert { .. } | Self::Truncate | Self::Define { .. } => Vec::new(),
        }
    }
}

impl Action {
    fn values(&mut self) -> Vec<&mut Fragment> {
        match self {
            Self::Insert(Values::Assigned(values)) | Self::Update(Values::Assigned(values)) => {
                values.iter_mut().map(|(_, value)| value).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Merge {
    /// The source as a query with this select list.
    pub(crate) fn source_query(&self, items: &str) -> Result<Fragment> {
        let query = self.source.between(&format!(" SELECT {items} FROM "), "")?;
        let with = self.with.iter().flat_map(|with| with.0.iter().cloned());
        Ok(Fragment(with.chain(query.0).collect()))
    }
}

impl Cursor {
    /// Whether `WITH` starts a statement that is not a query.
    pub(super) fn is_at_dml_with_ctes(&self) -> bool {
        let mut ahead = self.clone_rest();
        ahead.ctes().is_ok()
            && ["MERGE", "INSERT", "UPDATE", "DELETE"]
                .iter()
                .any(|own| ahead.is_at(own))
    }

    fn ctes(&mut self) -> Result<()> {
        self.expect("WITH")?;
        let cte = |cursor: &mut Self| {
            cursor.identifier()?;
            cursor.skip_group()?;
            cursor.expect("AS")?;
            cursor.skip_group()
        };
        self.separated(",", cte).map(drop)
    }

    pub(super) fn dml_with_ctes(&mut self) -> Result<Statement> {
        let with = self.fragment(Self::ctes)?;
        with.between("", " SELECT 1")?.query()?;
        let mut statement = self.statement()?;
        if let Statement::Dml(dml) = &mut statement {
            dml.add_ctes(with)?;
        }
        Ok(statement)
    }

    pub(super) fn insert(&mut self) -> Result<Statement> {
        let evolves_schema = self.take("WITH SCHEMA EVOLUTION");
        let overwrite = self.take("OVERWRITE");
        if !overwrite {
            self.expect("INTO")?;
        }
        self.take("TABLE");
        let table = self.name()?;
        let partitions = self.partition_clause()?;
        let is_by_name = self.take("BY NAME");
        let may_replace = !overwrite && !partitions.is_dynamic && partitions.columns.is_empty();
        let replaced = (may_replace && self.take("REPLACE WHERE"))
            .then(|| self.expression())
            .transpose()?;
        self.reject(&["IF NOT EXISTS", "REPLACE"])?;
        let columns = if is_by_name {
            InsertColumns::ByName
        } else if self.is_at_query() {
            InsertColumns::ByPosition
        } else {
            InsertColumns::Listed(self.list(Self::identifier)?)
        };
        let query = self.query()?;
        Ok(dml(
            table,
            None,
            DmlKind::Insert {
                overwrite: overwrite || replaced.is_some(),
                replaced,
                evolves_schema,
                partitions,
                columns,
                query,
            },
        ))
    }

    /// The options of `INSERT`, and its `PARTITION` clause.
    fn partition_clause(&mut self) -> Result<PartitionClause> {
        let mut clause = PartitionClause::default();
        if self.is_at("WITH (") {
            self.expect("WITH")?;
            let start = self.location();
            for (key, value) in self.list(Self::property)? {
                if !key.eq_ignore_ascii_case("partitionOverwriteMode")
                    || !value.eq_ignore_ascii_case("dynamic")
                {
                    let error = crate::error::unsupported(&format!("the option {key} = {value}"));
                    let hint = "the only option of INSERT is partitionOverwriteMode = 'dynamic'";
                    return Err(at(start, error.with_hint(hint)));
                }
            }
            clause.is_dynamic = true;
        }
        if self.take("PARTITION") {
            clause.columns = self.list(|cursor| {
                let name = cursor.identifier()?;
                let value = cursor.take("=").then(|| cursor.expression());
                Ok((name, value.transpose()?))
            })?;
        }
        Ok(clause)
    }

    /// `COPY INTO` loads each file once, so it is a flow that is named after its table, path and pattern.
    pub(super) fn copy_into(&mut self) -> Result<Statement> {
        let table = Vec::from_iter(self.name()?.iter().map(|part| quote_name(part))).join(".");
        self.expect("FROM")?;
        let items = self.take("( SELECT").then(|| {
            self.fragment(|cursor| cursor.parse(|parser| parser.parse_projection().map(drop)))
        });
        let items = items.transpose()?;
        items.iter().try_for_each(|_| self.expect("FROM"))?;
        let path = self.text()?;
        items.iter().try_for_each(|_| self.expect(")"))?;
        self.expect("FILEFORMAT =")?;
        let option = |cursor: &mut Self| {
            let name = cursor.text()?;
            cursor.expect("=")?;
            Ok((name, cursor.text()?))
        };
        let format = self.identifier()?.to_lowercase();
        let mut options = vec![("format".to_owned(), format.clone())];
        if self.take("PATTERN =") {
            options.push(("pathGlobFilter".to_owned(), self.text()?));
        }
        if self.take("FORMAT_OPTIONS") {
            options.extend(self.list(option)?);
        }
        let mut copy = CopyOptions::default();
        if self.take("COPY_OPTIONS") {
            let (start, mut own) = (self.location(), self.list(option)?);
            let is_force = |(name, value): &mut (String, String)| {
                name.eq_ignore_ascii_case("force") && value.eq_ignore_ascii_case("true")
            };
            copy.force = own.extract_if(.., is_force).count() > 0;
            if let Some((name, _)) = own
                .iter()
                .find(|(name, value)| !name.eq_ignore_ascii_case("mergeSchema") && value != "false")
            {
                return Err(at(
                    start,
                    crate::error::unsupported(&format!("the copy option {name}")),
                ));
            }
        }
        let is_named = |wanted: &str| {
            options
                .iter()
                .any(|(name, _)| name.eq_ignore_ascii_case(wanted))
        };
        let lacks_header = format == "csv" && !is_named("header");
        options.extend(lacks_header.then(|| ("header".to_owned(), "false".to_owned())));
        options.retain(|(name, _)| !name.eq_ignore_ascii_case("mergeSchema"));
        for (name, _) in options
            .iter_mut()
            .filter(|(name, _)| name.eq_ignore_ascii_case("inferSchema"))
        {
            "inferColumnTypes".clone_into(name);
        }
        let pattern = options
            .iter()
            .find(|(name, _)| name == "pathGlobFilter")
            .map_or("", |own| &own.1);
        let flow_name = |path: &str| {
            let text = format!("{} {path} {pattern}", table.to_lowercase());
            format!("copy_{}", &Digest::of(text.as_bytes()).to_hex()[..16])
        };
        let name = flow_name(&path);
        copy.other_name = flow_name(
            &path
                .strip_suffix('/')
                .map_or_else(|| format!("{path}/"), str::to_owned),
        );
        let options = Vec::from_iter(
            options
                .iter()
                .map(|(name, value)| format!("{} => {}", quote_name(name), quote_text(value))),
        );
        let flow = format!(
            "CREATE FLOW {name} AS INSERT INTO {table} BY NAME SELECT {} FROM STREAM read_files({}, {})",
            items.map_or_else(|| "*".to_owned(), |own| own.to_sql()),
            quote_text(&path),
            options.join(", ")
        );
        let mut statement = Self::new(Fragment::of(&flow)?.0).statement()?;
        if let Statement::CreateFlow(flow) = &mut statement {
            flow.copy = Some(copy);
        }
        Ok(statement)
    }

    pub(super) fn update(&mut self) -> Result<Statement> {
        let (table, alias) = (self.name()?, self.alias_before("SET")?);
        self.expect("SET")?;
        let action = Action::Update(self.assignments()?);
        let filter = self.take("WHERE").then(|| self.expression()).transpose()?;
        Ok(dml(table, alias, DmlKind::Modify { action, filter }))
    }

    pub(super) fn delete(&mut self) -> Result<Statement> {
        let (table, alias) = (self.name()?, self.alias_before("WHERE")?);
        let filter = self.take("WHERE").then(|| self.expression()).transpose()?;
        Ok(dml(
            table,
            alias,
            DmlKind::Modify {
                action: Action::Delete,
                filter,
            },
        ))
    }

    pub(super) fn truncate(&mut self) -> Result<Statement> {
        Ok(dml(self.name()?, None, DmlKind::Truncate))
    }

    pub(super) fn merge(&mut self) -> Result<Statement> {
        let evolves_schema = self.take("WITH SCHEMA EVOLUTION");
        self.expect("INTO")?;
        let (table, alias) = (self.name()?, self.alias_before("USING")?);
        self.expect("USING")?;
        let source =
            self.fragment(|cursor| cursor.parse(|parser| parser.parse_table_factor().map(drop)))?;
        self.expect("ON")?;
        let on = self.expression()?;
        let mut clauses: Vec<MergeClause> = Vec::new();
        while clauses.is_empty() || self.is_at("WHEN") {
            let (start, clause) = (self.location(), self.merge_clause()?);
            if clauses
                .iter()
                .any(|earlier| earlier.when == clause.when && earlier.condition.is_none())
            {
                return Err(at(
                    start,
                    invalid(
                        "unreachable WHEN clause: only the last clause of its kind can omit the condition",
                    ),
                ));
            }
            clauses.push(clause);
        }
        Ok(dml(
            table,
            alias,
            DmlKind::Merge(Merge {
                with: None,
                evolves_schema,
                source,
                on,
                clauses,
            }),
        ))
    }

    fn alias_before(&mut self, keyword: &str) -> Result<Option<String>> {
        let has_alias = self.take("AS") || !(self.is_at_end() || self.is_at(keyword));
        has_alias.then(|| self.identifier()).transpose()
    }

    fn merge_clause(&mut self) -> Result<MergeClause> {
        self.expect("WHEN")?;
        let when = if self.take("NOT MATCHED BY SOURCE") {
            When::NotMatchedBySource
        } else if self.take("NOT MATCHED BY TARGET") || self.take("NOT MATCHED") {
            When::NotMatched
        } else {
            self.expect("MATCHED")?;
            When::Matched
        };
        let condition = self.take("AND").then(|| self.expression()).transpose()?;
        self.expect("THEN")?;
        let action = if when == When::NotMatched {
            self.expect("INSERT")?;
            Action::Insert(self.insert_values()?)
        } else if self.take("DELETE") {
            Action::Delete
        } else if !self.take("UPDATE SET") {
            return Err(self.expected("UPDATE SET or DELETE"));
        } else if when == When::Matched && self.take("*") {
            Action::Update(Values::Star(self.exceptions()?))
        } else {
            Action::Update(self.assignments()?)
        };
        Ok(MergeClause {
            when,
            condition,
            action,
        })
    }

    /// The optional `EXCEPT (...)` after `*`.
    pub(super) fn exceptions(&mut self) -> Result<Vec<String>> {
        if self.take("EXCEPT") {
            self.list(Self::identifier)
        } else {
            Ok(Vec::new())
        }
    }

    fn assignments(&mut self) -> Result<Values> {
        let assignments = self.separated(",", |cursor| {
            let column = cursor.name()?;
            cursor.expect("=")?;
            Ok((column, cursor.expression()?))
        });
        assignments.map(Values::Assigned)
    }

    fn insert_values(&mut self) -> Result<Values> {
        if self.take("*") {
            return self.exceptions().map(Values::Star);
        }
        let columns = self.list(Self::name)?;
        self.expect("VALUES")?;
        let (start, values) = (self.location(), self.list(Self::expression)?);
        if values.len() != columns.len() {
            return Err(at(
                start,
                invalid(format!(
                    "expected {} values, found {}",
                    columns.len(),
                    values.len()
                )),
            ));
        }
        Ok(Values::Assigned(columns.into_iter().zip(values).collect()))
    }
}
