//! What a DDL statement of MySQL, MariaDB or Oracle does to columns and rows.

use serde::{Deserialize, Serialize};
use tidegate_change::ddl_tokens::{self, Cursor, Dialect, Token};
use tidegate_change::spec::{ChangeKind, ColumnChange};

use super::definition::{Fill, Retyped};

/// Words after `DROP` that start something other than a column.
const NOT_COLUMNS: [&str; 15] = [
    "check",
    "clustering",
    "columns",
    "constraint",
    "default",
    "foreign",
    "index",
    "key",
    "partition",
    "period",
    "primary",
    "subpartition",
    "supplemental",
    "system",
    "unique",
];

/// A change to a table as a whole, for which the source sends no row events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TableChange {
    Created,
    Dropped,
    /// It gave up its name.
    Renamed,
    /// Another table took its name.
    RenamedTo,
    /// That table is no copy of an online migration, so it has other rows.
    Replaced,
    /// The new primary key has a column that the table's keys lack, and lacks one of them.
    KeyReplaced,
    Truncated,
    /// Partitions were truncated, dropped or exchanged.
    Partitions,
    /// The primary key was dropped or replaced.
    Key,
    /// The new primary key has all of the table's keys, and more.
    KeyExtended,
    /// A column got a type that may have changed its values.
    Converted,
}

/// A column change, with the value that an added column has in existing rows.
pub(super) type ColumnClause = (ColumnChange, Option<Fill>);

/// The effects of some statements, in their order.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub columns: Vec<ColumnClause>,
    /// With the parts of the table's name. A dropped database is its name and `*`.
    pub tables: Vec<(TableChange, Vec<String>)>,
    /// The columns of an added primary key.
    pub key: Vec<String>,
    /// Columns that were defined again, with their new definitions.
    pub retyped: Vec<(String, Retyped)>,
}

pub(super) fn effects(sql: &str, dialect: Dialect) -> Effects {
    let mut effects = Effects::default();
    for tokens in ddl_tokens::split(sql, dialect).split(|token| *token == Token::Symbol(';')) {
        effects.add_statement(Cursor(tokens));
    }
    effects
}

impl Effects {
    fn add_statement(&mut self, mut tokens: Cursor<'_>) -> Option<()> {
        if tokens.take_phrase("set statement") {
            tokens.skip_past("for");
        }
        if tokens.take("alter") {
            return self.add_alter(tokens);
        }
        if tokens.take_phrase("drop database") || tokens.take_phrase("drop schema") {
            tokens.take_phrase("if exists");
            self.add_table(TableChange::Dropped, &[tokens.name_or_number()?, "*"]);
            return Some(());
        }
        let replaces = tokens.take_phrase("create or replace table");
        if replaces || tokens.take_phrase("create table") {
            tokens.take_phrase("if not exists");
            let name = tokens.qualified_name()?;
            if replaces {
                self.add_table(TableChange::Dropped, &name);
            }
            self.add_table(TableChange::Created, &name);
            return Some(());
        }
        let change = if tokens.take_phrase("drop table") || tokens.take_phrase("drop tables") {
            TableChange::Dropped
        } else if tokens.take("rename") {
            TableChange::Renamed
        } else {
            tokens.take("truncate").then_some(TableChange::Truncated)?
        };
        tokens.take("table");
        tokens.take("tables");
        tokens.take_phrase("if exists");
        for mut item in tokens.list() {
            self.add_table(change, &item.qualified_name()?);
            if change == TableChange::Renamed && item.skip_past("to") {
                self.add_table(TableChange::RenamedTo, &item.qualified_name()?);
            }
        }
        Some(())
    }

    fn add_alter(&mut self, mut tokens: Cursor<'_>) -> Option<()> {
        tokens.take("online");
        tokens.take("ignore");
        tokens.take("table").then_some(())?;
        tokens.take_phrase("if exists");
        let table = tokens.qualified_name()?;
        tokens.take("nowait");
        if tokens.take("wait") {
            tokens.name_or_number()?;
        }
        for clause in tokens.list() {
            if self.add_key(clause) {
                self.add_table(TableChange::Key, &table);
                continue;
            }
            self.add_retyped(clause);
            let Some((change, other)) = table_change(clause) else {
                self.columns.extend(changes_of(clause).unwrap_or_default());
                continue;
            };
            self.add_table(change, &table);
            match (change, other) {
                (TableChange::Renamed, Some(name)) => self.add_table(TableChange::RenamedTo, &name),
                (_, Some(name)) => self.add_table(change, &name),
                (_, None) => {}
            }
        }
        Some(())
    }

    /// Whether a clause drops or adds the primary key.
    fn add_key(&mut self, mut clause: Cursor<'_>) -> bool {
        let is_added = clause.take_phrase("add primary key")
            || (clause.take_phrase("add constraint") && clause.skip_past("primary key"));
        if is_added {
            let names = clause
                .items()
                .into_iter()
                .filter_map(|mut own| own.name_or_number());
            self.key.extend(names.map(str::to_owned));
        }
        is_added || clause.take_phrase("drop primary key")
    }

    fn add_retyped(&mut self, mut clause: Cursor<'_>) {
        if clause.take_phrase("modify column") || clause.take("modify") {
            let retyped =
                |mut own: Cursor<'_>| Some((own.name_or_number()?.to_owned(), Retyped::of(own)?));
            self.retyped
                .extend(clause.items().into_iter().filter_map(retyped));
        }
    }

    fn add_table(&mut self, change: TableChange, name: &[&str]) {
        let name = name.iter().map(|part| (*part).to_owned());
        self.tables.push((change, name.collect()));
    }
}

/// What a clause does to its table, and the other table that it does the same to.
fn table_change(mut clause: Cursor<'_>) -> Option<(TableChange, Option<Vec<&str>>)> {
    if clause.take("rename") {
        let parts = [
            "column",
            "index",
            "key",
            "constraint",
            "partition",
            "subpartition",
        ];
        let is_part = parts.iter().any(|word| clause.take(word));
        clause.take("to");
        clause.take("as");
        return (!is_part).then(|| (TableChange::Renamed, clause.qualified_name()));
    }
    let verbs = [
        "truncate", "drop", "exchange", "discard", "import", "convert",
    ];
    let objects = [
        "partition",
        "partitions",
        "subpartition",
        "subpartitions",
        "tablespace",
        "table",
    ];
    let moves_rows =
        verbs.iter().any(|word| clause.take(word)) && objects.iter().any(|word| clause.take(word));
    let other = clause.skip_past("table").then(|| clause.qualified_name());
    moves_rows.then(|| (TableChange::Partitions, other.flatten()))
}

fn changes_of(mut clause: Cursor<'_>) -> Option<Vec<ColumnClause>> {
    let is_rename = clause.take_phrase("rename column");
    if is_rename || clause.take_phrase("change column") || clause.take("change") {
        clause.take_phrase("if exists");
        let from = clause.name_or_number()?;
        (!is_rename || clause.take("to")).then_some(())?;
        let to = clause.name_or_number()?;
        let change = ColumnChange::new(from, Some(to));
        return (!from.eq_ignore_ascii_case(to)).then(|| vec![(change, None)]);
    }
    let kind = if clause.take("add") {
        ChangeKind::Added
    } else if clause.take_phrase("drop unused") {
        return None;
    } else if clause.take("drop") || clause.take_phrase("set unused") {
        ChangeKind::Dropped
    } else {
        return None;
    };
    if !clause.take("column") && NOT_COLUMNS.iter().any(|word| clause.take(word)) {
        return None;
    }
    clause.take_phrase("if exists");
    clause.take_phrase("if not exists");
    let change = |mut item: Cursor<'_>| {
        let change = ColumnChange {
            kind: kind.clone(),
            ..ColumnChange::new(item.name_or_number()?, None)
        };
        Some((change, Fill::of(item).filter(|_| kind == ChangeKind::Added)))
    };
    Some(clause.items().into_iter().filter_map(change).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(sql: &str) -> String {
        let text = |(change, _): &ColumnClause| match change.target() {
            Some(to) => format!("{}>{to}", change.name),
            None if change.kind == ChangeKind::Added => format!("+{}", change.name),
            None => format!("-{}", change.name),
        };
        let effects = effects(sql, Dialect::Unknown);
        let tables = effects.tables.iter();
        let tables = tables.map(|(change, name)| format!("{change:?}:{}", name.join(".")));
        let texts: Vec<_> = effects.columns.iter().map(text).chain(tables).collect();
        texts.join(" ")
    }

    #[test]
    fn changes_are_found() {
        for (sql, expected) in [
            ("ALTER TABLE t RENAME COLUMN a TO b", "a>b"),
            (
                "/* x */ alter table `d`.`t` change `a``` b decimal(5,2), drop `key`, add c int",
                "a`>b -key +c",
            ),
            (r#"ALTER TABLE "S"."T" DROP (A, "b");"#, "-A -b"),
            ("ALTER TABLE t --x\nDROP COLUMN order#", "-order#"),
            ("ALTER TABLE t WAIT 5 DROP a", "-a"),
            ("ALTER TABLE t SET UNUSED COLUMN a", "-a"),
            ("ALTER TABLE t ADD (a NUMBER(5,2), b DATE)", "+a +b"),
            ("ALTER TABLE t DROP COLUMN IF EXISTS a", "-a"),
            (
                "DROP TABLE IF EXISTS `d`.`t`, u /* x */",
                "Dropped:d.t Dropped:u",
            ),
            ("DROP DATABASE d", "Dropped:d.*"),
            ("RENAME TABLE t TO d.u", "Renamed:t RenamedTo:d.u"),
            ("CREATE TABLE IF NOT EXISTS d.t(a int)", "Created:d.t"),
            ("CREATE OR REPLACE TABLE t LIKE u", "Dropped:t Created:t"),
            ("CREATE TEMPORARY TABLE t (a int)", ""),
            (
                "ALTER TABLE t DROP a, RENAME TO u",
                "-a Renamed:t RenamedTo:u",
            ),
            ("TRUNCATE t", "Truncated:t"),
            ("ALTER TABLE t DROP PRIMARY KEY", "Key:t"),
            ("SET STATEMENT x=1 FOR ALTER TABLE t DROP a", "-a"),
            ("ALTER TABLE t TRUNCATE PARTITION p0, p1", "Partitions:t"),
            ("ALTER TABLE t DROP PARTITION p0", "Partitions:t"),
            (
                "ALTER TABLE t EXCHANGE PARTITION p WITH TABLE u",
                "Partitions:t Partitions:u",
            ),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }

    /// The server executes these comments (the MySQL manual, "Comments"), and `mysqldump` writes them.
    #[test]
    fn executable_comments_are_part_of_the_statement() {
        for (sql, expected) in [
            ("/*!40000 DROP DATABASE IF EXISTS `d`*/", "Dropped:d.*"),
            ("ALTER TABLE t ADD a int /*!80000 , DROP b */", "+a -b"),
            ("ALTER TABLE t /*M!100500 RENAME COLUMN a TO b */", "a>b"),
            ("DROP /*!40005 TEMPORARY */ TABLE IF EXISTS `t`", ""),
            ("/*!40000 ALTER TABLE `t` DISABLE KEYS */", ""),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }

    #[test]
    fn other_statements_change_nothing() {
        for sql in [
            "ALTER TABLE t DROP INDEX a, DROP FOREIGN KEY b, ADD KEY a (a, b)",
            "ALTER TABLE t CHANGE a a int COMMENT 'it''s \\', drop b'",
            "ALTER TABLE t ALTER COLUMN a DROP DEFAULT",
            "ALTER TABLE t RENAME INDEX a TO b, CONVERT TO CHARACTER SET utf8mb4",
            "ALTER TABLE t DROP UNUSED COLUMNS",
            "ALTER TABLE t ADD PARTITION (PARTITION p VALUES LESS THAN (5))",
            "DROP TEMPORARY TABLE t",
            "ALTER TABLE t DROP",
        ] {
            assert_eq!(changes(sql), "", "{sql}");
        }
    }
}
