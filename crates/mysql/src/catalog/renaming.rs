//! Finds the names that a logged statement gives to tables and columns, whatever else it does.

use tidegate_capture::source_name;
use tidegate_change::ddl_tokens::{self, Cursor, Dialect, Token};
use tidegate_privacy::identity::{ColumnClause, Renaming};

use super::statement::{INDEXES, Statement};

/// Skips `IF EXISTS` or `IF NOT EXISTS`.
fn take_condition(cursor: &mut Cursor<'_>) -> bool {
    cursor.take_phrase("IF EXISTS") || cursor.take_phrase("IF NOT EXISTS")
}

/// Skips MariaDB's lock timeout.
fn skip_wait(cursor: &mut Cursor<'_>) {
    if !cursor.take("NOWAIT") && cursor.take("WAIT") {
        cursor.next_if(|token| matches!(token, Token::Number(_)));
    }
}

impl Statement<'_> {
    pub(crate) fn renamings(&self) -> Vec<Renaming> {
        let dialect = Dialect::MySql {
            sql_mode: self.sql_mode,
        };
        let tokens = ddl_tokens::split(&String::from_utf8_lossy(self.sql), dialect);
        let mut cursor = Cursor(&tokens);
        if cursor.take_phrase("SET STATEMENT") {
            cursor.skip_past("FOR");
        }
        let found = if cursor.take("ALTER") {
            self.altered_names(cursor)
        } else if cursor.take("CREATE") {
            self.created_like(cursor).map(|like| vec![like])
        } else if cursor.take("DROP") {
            self.dropped_names(cursor)
        } else if cursor.take("RENAME") && cursor.take("TABLE TABLES") {
            take_condition(&mut cursor);
            let pairs = cursor.list().into_iter();
            pairs.map(|pair| self.renamed_table(pair)).collect()
        } else {
            None
        };
        found.unwrap_or_default()
    }

    fn source(&self, cursor: &mut Cursor<'_>) -> Option<String> {
        match cursor.qualified_name()?.as_slice() {
            [table] => Some(source_name(self.database, table)),
            [database, table] => Some(source_name(database, table)),
            _ => None,
        }
    }

    fn renamed_table(&self, mut pair: Cursor<'_>) -> Option<Renaming> {
        let from = self.source(&mut pair)?;
        pair.skip_past("TO");
        Some(Renaming::Table(from, self.source(&mut pair)?))
    }

    fn created_like(&self, mut cursor: Cursor<'_>) -> Option<Renaming> {
        cursor.take_phrase("OR REPLACE");
        cursor.take("TABLE").then_some(())?;
        let if_absent = take_condition(&mut cursor);
        let table = self.source(&mut cursor)?;
        cursor.take_symbol('(');
        cursor.take("LIKE").then_some(())?;
        Some(Renaming::Like {
            table,
            template: self.source(&mut cursor)?,
            if_absent,
        })
    }

    fn dropped_names(&self, mut cursor: Cursor<'_>) -> Option<Vec<Renaming>> {
        let kind = cursor.next_if(|token| token.is("TABLE TABLES DATABASE SCHEMA"))?;
        take_condition(&mut cursor);
        if kind.is("DATABASE SCHEMA") {
            return Some(vec![Renaming::Dropped(source_name(&cursor.name()?, ""))]);
        }
        let tables = cursor.list().into_iter();
        tables
            .map(|mut table| self.source(&mut table).map(Renaming::Dropped))
            .collect()
    }

    fn altered_names(&self, mut cursor: Cursor<'_>) -> Option<Vec<Renaming>> {
        while cursor.take("ONLINE IGNORE") {}
        cursor.take("TABLE").then_some(())?;
        take_condition(&mut cursor);
        let table = self.source(&mut cursor)?;
        skip_wait(&mut cursor);
        let mut columns = Vec::new();
        let mut renamings = Vec::new();
        for clause in cursor.list() {
            columns.extend(column_clauses(clause).unwrap_or_default());
            renamings.extend(self.table_clause(&table, clause));
        }
        if !columns.is_empty() {
            renamings.insert(0, Renaming::Columns(table, columns));
        }
        Some(renamings)
    }

    fn table_clause(&self, table: &str, mut clause: Cursor<'_>) -> Option<Renaming> {
        if clause.take_phrase("EXCHANGE PARTITION") || clause.take_phrase("CONVERT PARTITION") {
            clause.skip_past("TABLE");
            return Some(Renaming::Partition(
                table.to_owned(),
                self.source(&mut clause)?,
            ));
        }
        (clause.take("RENAME") && !clause.take("COLUMN INDEX KEY")).then_some(())?;
        clause.take("TO AS");
        clause.take_symbol('=');
        Some(Renaming::Table(table.to_owned(), self.source(&mut clause)?))
    }
}

/// Whether what follows `ADD` or `DROP` is not a column.
fn is_other_object(mut cursor: Cursor<'_>) -> bool {
    cursor.take(INDEXES)
        || cursor.take("PRIMARY PARTITION")
        || cursor.take_phrase("SYSTEM VERSIONING")
        || cursor.take_phrase("PERIOD FOR")
        || cursor.take_phrase("VECTOR INDEX")
}

fn place(name: String, definition: Cursor<'_>) -> Option<ColumnClause> {
    match definition.before("PARTITION") {
        [.., after, other] if after.is("AFTER") => {
            Some(ColumnClause::Place(name, Some(other.name()?.to_owned())))
        }
        [.., first] if first.is("FIRST") => Some(ColumnClause::Place(name, None)),
        _ => None,
    }
}

fn column_clauses(mut cursor: Cursor<'_>) -> Option<Vec<ColumnClause>> {
    let verb = cursor.next_if(|token| token.is("ADD DROP RENAME CHANGE MODIFY"))?;
    if !cursor.take("COLUMN") && (verb.is("RENAME") || is_other_object(cursor)) {
        return None;
    }
    take_condition(&mut cursor);
    let mut clauses = Vec::new();
    if verb.is("ADD") {
        for mut definition in cursor
            .items()
            .into_iter()
            .filter(|item| !is_other_object(*item))
        {
            let name = definition.name()?;
            clauses.push(ColumnClause::Add(name.clone()));
            clauses.extend(place(name, definition));
        }
        return Some(clauses);
    }
    let old = cursor.qualified_name()?.pop()?.to_owned();
    if verb.is("DROP") {
        clauses.push(ColumnClause::Drop(old));
    } else if verb.is("MODIFY") {
        clauses.extend(place(old, cursor));
    } else {
        cursor.take("TO");
        let new = cursor.qualified_name()?.pop()?.to_owned();
        clauses.push(ColumnClause::Rename(old, new.clone()));
        clauses.extend(place(new, cursor));
    }
    Some(clauses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renamings(sql: &str) -> Vec<Renaming> {
        let statement = Statement {
            sql: sql.as_bytes(),
            database: "shop",
            ..Statement::default()
        };
        statement.renamings()
    }

    #[test]
    fn names_are_followed_through_clauses_that_need_a_copy() {
        let sql = "SET STATEMENT lock_wait_timeout = 1 FOR ALTER IGNORE TABLE a WAIT 5 DROP PRIMARY KEY, RENAME crm.b, \
            CHANGE IF EXISTS x y int PRIMARY KEY FIRST, RENAME INDEX i TO j, DROP COLUMN IF EXISTS z, ENGINE = MyISAM";
        let clauses = vec![
            ColumnClause::Rename("x".into(), "y".into()),
            ColumnClause::Place("y".into(), None),
            ColumnClause::Drop("z".into()),
        ];
        let expected = [
            Renaming::Columns("shop.a".into(), clauses),
            Renaming::Table("shop.a".into(), "crm.b".into()),
        ];
        assert_eq!(renamings(sql), expected);
    }

    #[test]
    fn only_a_permanent_table_has_a_template() {
        let like = Renaming::Like {
            table: "shop.b".into(),
            template: "crm.a".into(),
            if_absent: true,
        };
        assert_eq!(
            renamings("CREATE TABLE IF NOT EXISTS `b` (LIKE crm.a)"),
            [like]
        );
        assert_eq!(renamings("CREATE TEMPORARY TABLE b LIKE a"), []);
        assert_eq!(renamings("CREATE TABLE b (`like` int)"), []);
    }
}
