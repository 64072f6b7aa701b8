//! A script as the statements to run, in their order.
//!
//! `scanner` cuts the text into statements and substitutes the parameters of the session, and `order` moves
//! definitions before their readers. `run` executes the statements, and `check` lists what cannot run. `placement` sends a
//! statement to a compute node if its `workload` is large. `jobs` lets the cluster list, stop and retry a statement, and a retry
//! may get its `stored_result`.

mod alternatives;
pub(crate) mod check;
mod jobs;
mod kept_variables;
mod order;
mod placement;
pub(crate) mod run;
mod scanner;
mod stored_result;
#[cfg(test)]
mod tests;
mod workload;

use datafusion::sql::sqlparser::tokenizer::Location;
use tidegate_change::{Error, Result};

use crate::error::at;
use crate::flows::mixed_targets;
use crate::names::RESCUED_DATA;
use crate::session::settings::{
    self, DefinitionSettings, HASHES, MIXED_FLOWS, RESCUES_DATA, SUBSTITUTES,
};
use crate::session::{Namespace, Session};
use crate::syntax::statement::Statement;
use crate::syntax::{self, Located};
use scanner::Piece;

/// One text of a script. Each starts in the namespace of the session.
#[derive(Clone, Debug, Default)]
pub struct ScriptFile {
    /// What errors call it; None if the script has only one.
    pub name: Option<String>,
    /// Its statements.
    pub text: String,
}

/// The text of one statement of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptPart {
    /// The text with its parameters substituted, indented to its column in the script.
    pub sql: String,
    /// The name of its file.
    pub file: Option<String>,
    /// The number of lines before it.
    pub line_offset: u64,
    /// Whether it returns rows and changes nothing.
    pub is_query: bool,
    /// Whether it changes more than the session.
    pub writes: bool,
    /// Whether it is a query at one source transaction, which only the process that holds the directory knows.
    pub is_consistent: bool,
    /// Whether running it again with the same id changes nothing more.
    pub is_retryable: bool,
    /// Whether it only prepares the session for the next statement, and was not written by the user.
    pub is_implicit: bool,
}

impl ScriptPart {
    /// Names the file in an error of this statement.
    #[must_use]
    pub fn locate(&self, error: Error) -> Error {
        match &self.file {
            Some(file) => error.context(file),
            None => error,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) part: ScriptPart,
    pub(crate) located: Located,
    /// Its position in the order of execution.
    pub(crate) number: usize,
    /// The namespace in which it was written.
    namespace: Namespace,
    /// The settings where it was written, after its own effect.
    settings: DefinitionSettings,
}

impl Step {
    /// The id of the batch that it commits in the script with this id.
    fn batch_id(&self, script: &str) -> String {
        format!("sql-{script}-{}", self.number)
    }

    fn implicit(sql: String, statement: Statement, namespace: &Namespace) -> Self {
        Self {
            part: ScriptPart {
                sql,
                is_retryable: true,
                is_implicit: true,
                ..ScriptPart::default()
            },
            located: Located {
                statement,
                start: Location::empty(),
            },
            number: 0,
            namespace: namespace.clone(),
            settings: DefinitionSettings::new(),
        }
    }

    fn setting(key: String, value: String, namespace: &Namespace) -> Self {
        Self::implicit(
            format!("SET {key} = {value}"),
            Statement::Set {
                key,
                value: Some(value),
            },
            namespace,
        )
    }

    fn entering(namespace: &Namespace) -> Self {
        let name = vec![namespace.catalog.clone(), namespace.schema.clone()];
        let sql = format!("USE {}", namespace.to_sql());
        Self::implicit(sql, Statement::UseSchema(name), namespace)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) steps: Vec<Step>,
    /// The statements that do not parse.
    failures: Vec<(ScriptPart, Error)>,
    pub(crate) warnings: Vec<String>,
}

impl Script {
    /// Parses every statement, whether or not an earlier one is valid.
    pub(crate) fn compile(files: &[ScriptFile], line_offset: u64, initial: &Session) -> Self {
        let (mut script, mut session) = (Self::default(), initial.clone());
        for file in files {
            session.namespace = initial.namespace.clone();
            let scanned = scanner::scan(&file.text, line_offset);
            let prefix = file.name.as_ref().map(|name| format!("{name}: "));
            let prefix = prefix.unwrap_or_default();
            for (line, command) in scanned.skipped {
                let warning = format!("warning: {prefix}line {line}: skipped a {command} cell");
                script.warnings.push(warning);
            }
            for piece in scanned.pieces {
                script.add(file, &piece, &mut session);
            }
        }
        script.arrange(initial, &session);
        for key in script.implied_flags(initial) {
            let step = Step::setting(key, "true".to_owned(), &initial.namespace);
            script.steps.insert(0, step);
        }
        for (number, step) in script.steps.iter_mut().enumerate() {
            step.number = number;
        }
        script
    }

    /// The settings that tell each statement what it must know of the whole script.
    fn implied_flags(&self, initial: &Session) -> Vec<String> {
        let steps = self.steps.iter();
        let mixed = mixed_targets(steps.map(|step| (&step.located.statement, &step.namespace)));
        let mut keys: Vec<_> = mixed
            .iter()
            .map(|own| format!("{MIXED_FLOWS}{own}"))
            .collect();
        let names = |word| self.steps.iter().any(|step| mentions(&step.part, word));
        let reads_files = names("read_files") || names("cloud_files");
        if reads_files && (names("hash(") || names("xxhash64(")) {
            keys.push(HASHES.to_owned());
        }
        if reads_files && names(RESCUED_DATA) {
            keys.push(RESCUES_DATA.to_owned());
        }
        keys.retain(|key| initial.flag(key).is_none());
        keys
    }

    /// Fails with the first syntax error.
    pub(crate) fn valid(mut self) -> Result<Self> {
        match std::mem::take(&mut self.failures).into_iter().next() {
            Some((part, error)) => Err(part.locate(alternatives::explained(&part, error))),
            None => Ok(self),
        }
    }

    fn add(&mut self, file: &ScriptFile, piece: &Piece, session: &mut Session) {
        let mut part = ScriptPart {
            sql: piece.text.clone(),
            file: file.name.clone(),
            line_offset: piece.line_offset,
            ..ScriptPart::default()
        };
        let statements = match parse(&mut part, piece, session) {
            Ok(statements) => statements,
            Err(error) => return self.failures.push((part, error)),
        };
        for located in statements {
            let (statement, namespace) = (&located.statement, session.namespace.clone());
            session.namespace = namespace.after(statement);
            if let Statement::Set { key, value } = statement {
                session.set(key, value.as_deref());
            }
            part.is_query = statement.is_query();
            part.writes = statement.writes();
            let is_default = matches!(
                session.read_consistency(),
                Ok(None | Some(tidegate_change::ReadConsistency::Table))
            );
            let reads = part.is_query || matches!(statement, Statement::Variable(_));
            part.is_consistent = reads && !is_default;
            part.is_retryable = !statement.writes() || matches!(statement, Statement::Dml(_));
            self.steps.push(Step {
                part: part.clone(),
                located,
                number: 0,
                namespace,
                settings: session.definition_settings(),
            });
        }
    }

    /// Orders the steps. One that moves takes its namespace and its settings along.
    fn arrange(&mut self, first: &Session, last: &Session) {
        let written = self.steps.iter();
        let order = order::order(written.map(|step| (&step.located.statement, &step.namespace)));
        let mut written: Vec<_> = self.steps.drain(..).map(Some).collect();
        let mut current = first.clone();
        for step in order.into_iter().filter_map(|own| written[own].take()) {
            if let Statement::Set { key, value } = &step.located.statement {
                current.set(key, value.as_deref());
            }
            self.enter(&mut current, &step.namespace, &step.settings);
            current.namespace = step.namespace.after(&step.located.statement);
            self.steps.push(step);
        }
        self.enter(&mut current, &last.namespace, &last.definition_settings());
    }

    /// Adds the steps that give a session this namespace and these settings.
    fn enter(&mut self, session: &mut Session, namespace: &Namespace, settings: &[(&str, String)]) {
        if session.namespace != *namespace {
            self.steps.push(Step::entering(namespace));
        }
        for ((key, wanted), (_, current)) in settings.iter().zip(session.definition_settings()) {
            if *wanted != current {
                session.set(key, Some(wanted));
                self.steps
                    .push(Step::setting((*key).to_owned(), wanted.clone(), namespace));
            }
        }
    }
}

fn parse(part: &mut ScriptPart, piece: &Piece, session: &Session) -> Result<Vec<Located>> {
    if session.flag(SUBSTITUTES) != Some(false) {
        part.sql = piece.substituted(&session.settings)?;
    }
    let start = piece.start();
    let setting = scanner::setting(&part.sql).map(settings::parse);
    let reset = || scanner::after_keyword(&part.sql, "RESET").map(settings::parse_reset);
    let Some(statement) = setting.or_else(reset) else {
        if session.has_double_quoted_names() {
            part.sql = scanner::with_backticks(&part.sql);
        }
        let mut statements = syntax::parse(&part.sql, part.line_offset)?;
        // A view stores its comments, unless its text had to be rewritten.
        if let [only] = statements.as_mut_slice()
            && part.sql == piece.text
            && let Some(commented) = syntax::with_comments(only, &piece.commented, part.line_offset)
        {
            *only = commented;
            part.sql.clone_from(&piece.commented);
        }
        return match statements.get(1) {
            Some(second) => Err(at(
                second.start,
                crate::error::invalid("a parameter cannot end a statement"),
            )),
            None => Ok(statements),
        };
    };
    let statement = statement.map_err(|error| at(start, error))?;
    Ok(vec![Located { statement, start }])
}

fn mentions(part: &ScriptPart, word: &str) -> bool {
    let pieces = scanner::scan(&part.sql, 0).pieces;
    pieces
        .iter()
        .any(|piece| piece.text.to_ascii_lowercase().contains(word))
}

/// Whether interactive input ends with a semicolon outside of strings and comments.
#[must_use]
pub fn is_complete(input: &str) -> bool {
    !scanner::scan(input, 0).is_open
}
