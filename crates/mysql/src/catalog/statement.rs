//! Finds what a logged statement does to tables. Whatever is not known to be harmless causes a new copy.

use tidegate_change::ddl_tokens::{self, Cursor, Dialect, Token};

use tidegate_capture::Lsn;
use tidegate_capture::mirror::SourceLoss;

use super::definition::Definition;
use super::shape::Shape;

pub(super) const INDEXES: &str = "INDEX KEY UNIQUE FULLTEXT SPATIAL CONSTRAINT FOREIGN CHECK";
/// Starts of `ALTER TABLE` clauses that change no value.
const HARMLESS: &str = "ALGORITHM LOCK COMMENT AUTO_INCREMENT FORCE ENABLE DISABLE ENGINE ROW_FORMAT KEY_BLOCK_SIZE \
    COMPRESSION ENCRYPTION STATS_PERSISTENT STATS_AUTO_RECALC STATS_SAMPLE_PAGES DEFAULT CHARSET CHARACTER COLLATE \
    PARTITION REORGANIZE COALESCE ANALYZE OPTIMIZE REBUILD CHECK REMOVE WITH WITHOUT";
const WRITES: &str = "INSERT UPDATE DELETE REPLACE LOAD WITH SELECT DO CALL";
/// The bits of `STRICT_TRANS_TABLES` and `STRICT_ALL_TABLES` in `sql_mode`.
const STRICT_MODES: u64 = 0b11 << 21;

/// A change to one column, or to how later ones are defined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Add(String, Option<Definition>, Stated),
    Drop(String),
    Rename(String, String),
    /// A new definition and name.
    Define {
        from: String,
        to: String,
        definition: Option<Definition>,
        /// Whether the statement fails instead of replacing a NULL.
        is_strict: bool,
    },
    /// A new place: after another column, or else first. Both have their new names.
    Place(String, Option<String>),
    /// A new default or visibility.
    Default(String),
    /// The table has a new default character set.
    Charset,
}

/// The default that a statement gives a new column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stated {
    /// None, or NULL.
    Nothing,
    Number(String),
    Text(String),
    /// `b'0'` or `b'1'`.
    Bit(bool),
    /// Only the catalog has its value.
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// A database and a table.
    Table(String, String),
    Database(String),
    /// The tables whose names are not ASCII.
    NonAscii,
    All,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Truncate,
    Alter(Vec<Edit>),
    /// These partitions may have lost rows; all, without names.
    Partitions(Vec<String>),
    /// It may have been rebuilt with the same rows.
    Rebuild,
    /// It lost an index or a constraint.
    DropIndex,
    /// It got a foreign key that changes its rows.
    Cascade,
    /// Rows were written by a statement that was logged instead of them.
    Write,
    /// The server stopped while it wrote a transaction. After a power loss, committed ones may be missing too.
    Crash,
    /// It was dropped or renamed, or another table took its name.
    Replace,
    /// With the reason.
    Recopy(&'static str),
}

/// What a transaction does to some tables, other than by row events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The position of the transaction.
    pub lsn: Lsn,
    pub(crate) scope: Scope,
    pub(crate) action: Action,
}

impl Effect {
    /// Whether it is a write that was logged as a statement, whose triggers may have changed any table.
    #[must_use]
    pub fn is_write(&self) -> bool {
        self.action == Action::Write
    }

    /// Whether it is the end of a binlog file that a crash left unfinished.
    #[must_use]
    pub fn is_crash(&self) -> bool {
        self.action == Action::Crash
    }

    /// Whether it adds a foreign key that changes rows. The catalog may never show that key.
    #[must_use]
    pub fn adds_cascade(&self) -> bool {
        self.action == Action::Cascade
    }

    /// Whether it changes the definitions or defaults of columns.
    #[must_use]
    pub fn alters_columns(&self) -> bool {
        matches!(self.action, Action::Alter(_))
    }

    /// Whether it may give the existing columns of a table other positions.
    pub(crate) fn moves_columns(&self) -> bool {
        match &self.action {
            Action::Alter(edits) => edits
                .iter()
                .any(|edit| matches!(edit, Edit::Place(..) | Edit::Drop(_))),
            action => matches!(action, Action::Replace | Action::Recopy(_)),
        }
    }

    /// The partitions that may have lost rows; all, without names.
    #[must_use]
    pub fn partitions(&self) -> Option<&[String]> {
        match &self.action {
            Action::Partitions(names) => Some(names),
            _ => None,
        }
    }

    /// The rows that it removes from a table without logging them.
    #[must_use]
    pub fn loss(&self) -> Option<SourceLoss> {
        match self.action {
            Action::Truncate => Some(SourceLoss::Truncate),
            Action::Replace => Some(SourceLoss::Table),
            Action::Partitions(_) => Some(SourceLoss::Partitions),
            _ => None,
        }
    }

    /// Whether it is a write in a table's database, whose triggers or views may have changed that table.
    #[must_use]
    pub fn may_write(&self, shape: &Shape, folds_names: bool) -> bool {
        self.is_write()
            && matches!(&self.scope, Scope::Table(database, _) if shape.is_named(database, &shape.name, folds_names))
    }

    /// Whether it concerns a table. `folds_names` if the server ignores the case of table names.
    #[must_use]
    pub fn concerns(&self, shape: &Shape, folds_names: bool) -> bool {
        match &self.scope {
            Scope::Table(database, table) => shape.is_named(database, table, folds_names),
            Scope::Database(database) => shape.is_named(database, &shape.name, folds_names),
            Scope::NonAscii => !shape.source().is_ascii(),
            Scope::All => true,
        }
    }
}

/// A statement, with the settings of its session.
#[derive(Debug, Default)]
pub(crate) struct Statement<'a> {
    pub(crate) sql: &'a [u8],
    pub(crate) database: &'a str,
    pub(crate) sql_mode: u64,
    pub(crate) is_utf8: bool,
    /// Whether it uses a temporary table, which hides any other of its name.
    pub(crate) is_session_specific: bool,
}

impl Statement<'_> {
    pub(crate) fn effects(&self) -> Vec<(Scope, Action)> {
        let dialect = Dialect::MySql {
            sql_mode: self.sql_mode,
        };
        let tokens = ddl_tokens::split(&String::from_utf8_lossy(self.sql), dialect);
        let unknown = || {
            self.named(
                &tokens,
                &Action::Recopy("a statement that names it is not understood"),
            )
        };
        let mut effects = self.parse(Cursor(&tokens)).unwrap_or_else(unknown);
        let mut names = tokens.iter().filter_map(Token::name);
        if !self.is_utf8 && !effects.is_empty() && names.any(|name| !name.is_ascii()) {
            effects.push((
                Scope::NonAscii,
                Action::Recopy("a statement that may name it is not in UTF-8"),
            ));
        }
        effects
    }

    fn parse(&self, mut cursor: Cursor<'_>) -> Option<Vec<(Scope, Action)>> {
        let all = cursor.0;
        let is_replacement = matches!(all, [create, or, replace, ..] if create.is("CREATE") && or.is("OR") && replace.is("REPLACE"));
        if matches!(all, [set, statement, ..] if set.is("SET") && statement.is("STATEMENT")) {
            // The prefix may set another mode.
            let lenient = Statement {
                sql_mode: self.sql_mode & !STRICT_MODES,
                ..*self
            };
            lenient.parse(Cursor(all.get(cursor.before("FOR").len() + 1..)?))
        } else if is_replacement {
            let (mut cursor, action) = (Cursor(&all[3..]), Action::Replace);
            Some(if cursor.take("TABLE") {
                vec![(self.table(&mut cursor)?, action)]
            } else if cursor.take("DATABASE SCHEMA") {
                vec![(Scope::Database(cursor.name()?), action)]
            } else {
                self.rebuilt(&all[2..])
            })
        } else if cursor.take("TRUNCATE") {
            cursor.take("TABLE");
            (!self.is_session_specific).then_some(())?;
            Some(vec![(self.table(&mut cursor)?, Action::Truncate)])
        } else if cursor.take("ALTER") {
            cursor.take("ONLINE");
            // `IGNORE` deletes the rows that violate a new unique index.
            (!cursor.take("IGNORE")).then_some(())?;
            match cursor.take("TABLE") {
                true => self.alter(cursor).filter(|_| !self.is_session_specific),
                false => Some(self.rebuilt(all)),
            }
        } else if cursor.take("RENAME") && cursor.take("TABLE TABLES") {
            Some(self.named(cursor.0, &Action::Replace))
        } else if all.first().is_some_and(|first| first.is("DROP")) {
            cursor.take("DROP");
            let action = Action::Replace;
            if cursor.take("DATABASE SCHEMA") {
                cursor.take("IF").then(|| cursor.take("EXISTS"));
                return Some(vec![(Scope::Database(cursor.name()?), action)]);
            }
            if cursor.take("INDEX") {
                return Some(match names_primary_key(cursor) {
                    true => self.named(cursor.0, &Action::Recopy("its key was dropped")),
                    false => self.named(cursor.0, &Action::DropIndex),
                });
            }
            Some(if cursor.take("TABLE TABLES") {
                self.named(cursor.0, &action)
            } else {
                self.rebuilt(all)
            })
        } else if all.first().is_some_and(|first| first.is(WRITES)) {
            Some(self.written(Cursor(all)))
        } else if cursor.take("REPAIR") {
            None
        } else {
            Some(self.rebuilt(all))
        }
    }

    /// The tables that a statement may rebuild, which gives them a new creation time.
    fn rebuilt(&self, tokens: &[Token]) -> Vec<(Scope, Action)> {
        match tokens
            .iter()
            .take(3)
            .any(|token| token.is("OPTIMIZE INDEX"))
        {
            true => self.named(tokens, &Action::Rebuild),
            false => Vec::new(),
        }
    }

    /// The tables that a statement writes, as opposed to those that it only reads.
    fn written(&self, mut cursor: Cursor<'_>) -> Vec<(Scope, Action)> {
        let all = cursor.0;
        let targets = if cursor.take("INSERT REPLACE") {
            while cursor.take("LOW_PRIORITY HIGH_PRIORITY DELAYED IGNORE INTO") {}
            leading_name(cursor).unwrap_or(all)
        } else if cursor.take("UPDATE") {
            while cursor.take("LOW_PRIORITY IGNORE") {}
            only_table(cursor).unwrap_or_else(|| cursor.before("SET"))
        } else if cursor.take("DELETE") {
            while cursor.take("LOW_PRIORITY QUICK IGNORE FROM") {}
            only_table(cursor).unwrap_or_else(|| cursor.before("WHERE"))
        } else {
            all
        };
        let mut effects = self.named(targets, &Action::Write);
        // Amazon RDS logs its heartbeat as a statement. The server's own tables have no triggers.
        effects.retain(
            |(scope, _)| !matches!(scope, Scope::Table(database, _) if database == "mysql"),
        );
        effects
    }

    fn table(&self, cursor: &mut Cursor<'_>) -> Option<Scope> {
        let first = cursor.name()?;
        Some(match cursor.take_symbol('.') {
            true => Scope::Table(first, cursor.name_or_number()?.to_owned()),
            false => Scope::Table(self.database.to_owned(), first),
        })
    }

    /// The action for everything that could be the name of a table.
    fn named(&self, tokens: &[Token], action: &Action) -> Vec<(Scope, Action)> {
        let (mut cursor, mut effects) = (Cursor(tokens), Vec::new());
        while !cursor.0.is_empty() {
            effects.extend(self.table(&mut cursor).map(|scope| (scope, action.clone())));
        }
        effects
    }

    fn alter(&self, mut cursor: Cursor<'_>) -> Option<Vec<(Scope, Action)>> {
        cursor.take("IF").then(|| cursor.take("EXISTS"));
        let (scope, mut edits) = (self.table(&mut cursor)?, Vec::new());
        if let Some(names) = emptied_partitions(cursor) {
            return Some(vec![(scope, Action::Partitions(names))]);
        }
        let action = Action::Recopy("ALTER TABLE changed its key, name, partitions or storage");
        let (mut effects, mut is_known) = (Vec::new(), true);
        let is_strict = self.sql_mode & STRICT_MODES != 0;
        for Cursor(clause) in cursor.list() {
            is_known &= read_clause(Cursor(clause), is_strict, &mut edits).is_some();
            if matches!(clause, [verb, what, ..] if verb.is("RENAME") && !what.is("COLUMN INDEX KEY"))
            {
                effects.push((scope.clone(), Action::Replace));
            }
            // These also change the table that they name.
            if clause
                .first()
                .is_some_and(|first| first.is("RENAME EXCHANGE"))
                || matches!(clause, [verb, what, ..] if verb.is("CONVERT") && what.is("TABLE PARTITION"))
            {
                effects.extend(self.named(clause, &action));
            }
        }
        let is_action = |words: &[Token]| {
            words[0].is("ON") && words[1].is("DELETE UPDATE") && words[2].is("CASCADE SET")
        };
        let cascade = cursor
            .0
            .windows(3)
            .any(is_action)
            .then(|| (scope.clone(), Action::Cascade));
        let is_drop = |words: &[Token]| words[0].is("DROP") && words[1].is("INDEX KEY CONSTRAINT");
        let dropped = cursor
            .0
            .windows(2)
            .any(is_drop)
            .then(|| (scope.clone(), Action::DropIndex));
        let mut all = match is_known {
            true if edits.is_empty() => vec![(scope, Action::Rebuild)],
            true => vec![(scope, Action::Alter(edits))],
            false => [(scope, action)].into_iter().chain(effects).collect(),
        };
        all.extend(cascade.into_iter().chain(dropped));
        Some(all)
    }
}

/// The tokens of the table name that comes next.
fn leading_name(cursor: Cursor<'_>) -> Option<&[Token]> {
    let is_qualified = cursor.0.get(1) == Some(&Token::Symbol('.'));
    cursor.0.get(..if is_qualified { 3 } else { 1 })
}

/// The table of an `UPDATE` or `DELETE`, if at most an alias follows it.
fn only_table(cursor: Cursor<'_>) -> Option<&[Token]> {
    let name = leading_name(cursor)?;
    let mut rest = Cursor(&cursor.0[name.len()..]);
    rest.take("AS");
    (rest.before("SET WHERE ORDER LIMIT").len() <= 1).then_some(name)
}

/// The partitions whose rows an `ALTER TABLE` may remove; no names for all. None for any other statement.
fn emptied_partitions(cursor: Cursor<'_>) -> Option<Vec<String>> {
    let is_start =
        |pair: &[Token]| pair[0].is("DROP TRUNCATE REORGANIZE") && pair[1].is("PARTITION");
    let start = cursor.0.windows(2).position(is_start)?;
    let mut cursor = Cursor(Cursor(&cursor.0[start + 2..]).before("INTO"));
    if cursor.take("ALL") {
        return Some(Vec::new());
    }
    Some(
        cursor
            .0
            .iter()
            .filter_map(Token::name)
            .map(str::to_owned)
            .collect(),
    )
}

/// The default in a column's definition.
fn stated_default(definition: Cursor<'_>) -> Stated {
    let after = definition
        .0
        .get(definition.before("DEFAULT REFERENCES").len()..)
        .unwrap_or_default();
    let (sign, value) = match after {
        [] => return Stated::Nothing,
        [keyword, ..] if keyword.is("REFERENCES") => return Stated::Other,
        [_, rest @ ..] if rest.iter().any(|token| token.is("DEFAULT")) => return Stated::Other,
        [_, Token::Symbol('-'), value @ ..] => ("-", value),
        [_, value @ ..] => ("", value),
    };
    let is_end = |rest: &[Token]| {
        matches!(
            rest.first(),
            None | Some(Token::Word(_) | Token::Symbol(')'))
        )
    };
    match value {
        [Token::Number(whole), rest @ ..] if is_end(rest) => {
            Stated::Number(format!("{sign}{whole}"))
        }
        [
            Token::Number(whole),
            Token::Symbol('.'),
            Token::Number(part),
            rest @ ..,
        ] if is_end(rest) => Stated::Number(format!("{sign}{whole}.{part}")),
        [Token::Literal(Some(text)), rest @ ..]
            if sign.is_empty() && text.is_ascii() && is_end(rest) =>
        {
            Stated::Text(text.clone())
        }
        [word, rest @ ..] if word.is("TRUE FALSE") && sign.is_empty() && is_end(rest) => {
            Stated::Number(u8::from(word.is("TRUE")).to_string())
        }
        [prefix, Token::Literal(Some(bit)), rest @ ..]
            if prefix.is("B")
                && matches!(bit.as_str(), "0" | "1")
                && sign.is_empty()
                && is_end(rest) =>
        {
            Stated::Bit(bit == "1")
        }
        [word, ..] if word.is("NULL") => Stated::Nothing,
        _ => Stated::Other,
    }
}

/// The place that ends a column's definition.
fn place(name: String, definition: Cursor<'_>) -> Option<Edit> {
    match definition.0 {
        [.., after, other] if after.is("AFTER") => {
            Some(Edit::Place(name, Some(other.name()?.to_owned())))
        }
        [.., first] if first.is("FIRST") => Some(Edit::Place(name, None)),
        _ => None,
    }
}

fn names_primary_key(cursor: Cursor<'_>) -> bool {
    let mut names = cursor.0.iter().filter_map(Token::name);
    names.any(|name| name.eq_ignore_ascii_case("PRIMARY"))
}

/// Adds the edits of one clause of `ALTER TABLE`. None if it may change rows in another way.
fn read_clause(mut cursor: Cursor<'_>, is_strict: bool, edits: &mut Vec<Edit>) -> Option<()> {
    let is_versioning = |pair: &[Token]| pair[0].is("SYSTEM") && pair[1].is("VERSIONING");
    if names_primary_key(cursor) || cursor.0.windows(2).any(is_versioning) {
        return None;
    }
    if cursor.take("ADD") {
        if !cursor.take(INDEXES) && !cursor.take("PARTITION") {
            cursor.take("COLUMN");
            (!cursor.take("IF")).then_some(())?;
            for mut definition in cursor.items() {
                if !definition.take(INDEXES) {
                    let name = definition.name()?;
                    edits.push(Edit::Add(
                        name.clone(),
                        Definition::parse(definition),
                        stated_default(definition),
                    ));
                    edits.extend(place(name, definition));
                }
            }
        }
    } else if cursor.take("DROP") {
        (!cursor.take("PARTITION")).then_some(())?;
        if !cursor.take(INDEXES) {
            cursor.take("COLUMN");
            edits.push(Edit::Drop(cursor.name()?));
        }
    } else if cursor.take("RENAME") {
        if !cursor.take("INDEX KEY") {
            let (_, from) = (cursor.take("COLUMN").then_some(())?, cursor.name()?);
            cursor.take("TO");
            edits.push(Edit::Rename(from, cursor.name()?));
        }
    } else if let Some(verb) = cursor.next_if(|token| token.is("CHANGE MODIFY")) {
        cursor.take("COLUMN");
        let from = cursor.name()?;
        let to = if verb.is("CHANGE") {
            cursor.name()?
        } else {
            from.clone()
        };
        edits.push(Edit::Define {
            from,
            to: to.clone(),
            definition: Definition::parse(cursor),
            is_strict,
        });
        edits.extend(place(to, cursor));
    } else if cursor.take("ALTER") {
        if !cursor.take(INDEXES) {
            cursor.take("COLUMN");
            edits.push(Edit::Default(cursor.name()?));
        }
    } else {
        let has = |keyword| cursor.0.iter().any(|token| token.is(keyword));
        edits.extend(has("CHARSET CHARACTER COLLATE").then_some(Edit::Charset));
        let keeps_engine = !has("ENGINE") || has("INNODB");
        (cursor.0.is_empty() || (keeps_engine && cursor.take(HARMLESS))).then_some(())?;
    }
    Some(())
}
