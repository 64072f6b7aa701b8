//! Errors with positions, and the conversion between DataFusion's errors and ours.

use std::error::Error as StdError;

use arrow::error::ArrowError;
use datafusion::common::{Column, DataFusionError, SchemaError};
use datafusion::sql::sqlparser::tokenizer::Location;
use tidegate_change::{Code, Error, HIDDEN_PREFIX};
use tidegate_rpc::status::{causes_of, error_from};

use crate::names::{ANSI, RESCUED_DATA};
use crate::planner_messages::{about_statement, repeated_column, sentence};
use crate::wording::in_sql_terms;

pub(crate) const MEMORY_HINT: &str =
    "raise --memory, or limits.query_memory on a node; memory_limit caps both";

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidExpression, message)
}

pub(crate) fn unsupported(what: &str) -> Error {
    Error::new(Code::Unsupported, format!("{what} is not supported"))
}

/// Adds a position, unless the error has a more exact one.
pub(crate) fn at(location: Location, error: Error) -> Error {
    if location.line == 0 || error.to_string().starts_with("line ") {
        return error;
    }
    error.context(format!(
        "line {}, column {}",
        location.line, location.column
    ))
}

pub(crate) fn to_datafusion(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

pub(crate) fn from_arrow(error: ArrowError) -> Error {
    from_datafusion(error.into())
}

pub(crate) fn from_datafusion(error: DataFusionError) -> Error {
    let first: &(dyn StdError + 'static) = &error;
    let mut chain = std::iter::successors(Some(first), |error| (*error).source());
    if let Some(own) = chain.find_map(|error| error.downcast_ref::<Error>()) {
        // DataFusion shares one error between partitions, so it cannot be moved out.
        return in_sql_terms(error_from(
            own.code().as_str(),
            &own.to_string(),
            own.hint().unwrap_or_default(),
            causes_of(own),
        ));
    }
    let error = error.iter().next().unwrap_or(&error);
    let converted = match error.find_root() {
        DataFusionError::SchemaError(cause, _) => schema_error(cause),
        DataFusionError::NotImplemented(text) => {
            Error::new(Code::Unsupported, about_statement(text))
        }
        DataFusionError::ResourcesExhausted(text) => Error::new(
            Code::ResourceExhausted,
            "the statement exceeded its memory limit",
        )
        .with_hint(MEMORY_HINT)
        .with_source(sentence(text)),
        DataFusionError::IoError(cause) => Error::io(
            "temporary files of the statement",
            std::io::Error::new(cause.kind(), cause.to_string()),
        ),
        cause @ (DataFusionError::ArrowError(..) | DataFusionError::Execution(_)) => {
            let error = Error::new(Code::InvalidValue, sentence(&cause.message()));
            // Text that is combined with an integer is cast to this type.
            let fractions = if cause.message().contains("' to bigint") {
                "; to keep fractions, cast the text to DECIMAL instead"
            } else {
                ""
            };
            match tolerant_function(cause) {
                Some(function) => error.with_hint(format!(
                    "use {function} to get NULL instead, or SET {ANSI} = false before the query or definition{fractions}"
                )),
                None => error,
            }
        }
        cause => invalid(about_statement(&cause.message())),
    };
    match error.diagnostic().and_then(|diagnostic| diagnostic.span) {
        Some(span) => at(Location::new(span.start.line, span.start.column), converted),
        None => converted,
    }
}

/// For an error that only ANSI mode raises, the function that does not.
fn tolerant_function(error: &DataFusionError) -> Option<&'static str> {
    let DataFusionError::ArrowError(cause, _) = error else {
        return None;
    };
    match cause.as_ref() {
        ArrowError::CastError(_) => Some("try_cast"),
        ArrowError::DivideByZero => Some("try_divide or try_mod"),
        ArrowError::ArithmeticOverflow(_) => Some("a function such as try_add or try_cast"),
        ArrowError::InvalidArgumentError(text) if text.contains("does not match the pattern") => {
            Some("try_to_date or try_to_timestamp")
        }
        ArrowError::InvalidArgumentError(text) if text.contains("is out of bounds") => {
            Some("get or try_element_at")
        }
        ArrowError::InvalidArgumentError(text) if text.contains("are not a valid") => {
            Some("try_make_timestamp")
        }
        _ => None,
    }
}

/// A pipeline stores its errors, beyond any erasure or mask.
pub(crate) fn without_value(error: Error) -> Error {
    let message = tidegate_engine::redacted_message(&error);
    if message == error.to_string() {
        return error;
    }
    let hint = error
        .hint()
        .unwrap_or("run the query with `tidegate sql` to see the value");
    Error::new(Code::InvalidValue, message).with_hint(hint)
}

fn schema_error(error: &SchemaError) -> Error {
    match error {
        SchemaError::FieldNotFound {
            field,
            valid_fields,
        } => {
            let names: Vec<_> = valid_fields
                .iter()
                .filter(|column| !column.name.contains(HIDDEN_PREFIX))
                .map(visible_name)
                .collect();
            unknown_column(&visible_name(field), &names)
        }
        SchemaError::AmbiguousReference { field } if field.relation.is_some() => {
            repeated_column(&field.name)
        }
        SchemaError::DuplicateUnqualifiedField { name } => repeated_column(name),
        SchemaError::DuplicateQualifiedField { qualifier, name } => {
            repeated_column(&format!("{qualifier}.{name}"))
                .with_hint("give each use of a table its own alias")
        }
        other => invalid(about_statement(&other.to_string())),
    }
}

pub(crate) fn unknown_column(name: &str, known: &[String]) -> Error {
    let error = Error::new(Code::UnknownColumn, format!("unknown column {name}"));
    let known: Vec<_> = known
        .iter()
        .map(String::as_str)
        .filter(|name| !name.contains(HIDDEN_PREFIX))
        .collect();
    if name.ends_with(RESCUED_DATA) {
        error.with_hint(
            "file sources have it if their own script names it, or with rescuedDataColumn",
        )
    } else if known.is_empty() {
        error
    } else {
        let error = error.with_hint(format!("available columns: {}", known.join(", ")));
        error.suggesting(name, known)
    }
}

/// A column's name, with its qualifier unless a rewrite has made that up.
fn visible_name(column: &Column) -> String {
    match &column.relation {
        Some(relation) if relation.table().starts_with("__") => column.name.clone(),
        _ => column.flat_name(),
    }
}
