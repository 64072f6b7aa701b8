//! The functions whose types a signature can describe.
//!
//! A signature reads `name|alias(parameter, optional?, repeated...) result`. `T`, `K` and `V` stand for the common
//! type of the arguments in their places, and `any` for a type that is left as it is.

pub(super) mod collections;
pub(super) mod dates;
mod digests;
mod encodings;
mod formats;
pub(super) mod numbers;
pub(super) mod pictures;
mod regexes;
mod strings;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion_expr::ScalarUDF;
use tidegate_change::types::{list_of, map_of, parse_sql_type};

use super::kernel::{Body, RowFunction};
use super::types::{self, can_cast_implicitly, common_type, is_same_kind, map_parts};

#[derive(Clone, Copy, Debug)]
pub(super) enum Implementation {
    Own(Body),
    /// A function of DataFusion or `datafusion-spark` that agrees with Spark.
    Library(fn() -> Arc<ScalarUDF>),
}

type Definition = (&'static str, Implementation);

const fn strict(signature: &'static str, function: RowFunction) -> Definition {
    (signature, Implementation::Own(Body::Strict(function)))
}

const fn attempt(signature: &'static str, function: RowFunction) -> Definition {
    (signature, Implementation::Own(Body::Try(function)))
}

const fn nullable(signature: &'static str, function: RowFunction) -> Definition {
    (signature, Implementation::Own(Body::Nullable(function)))
}

const fn library(signature: &'static str, function: fn() -> Arc<ScalarUDF>) -> Definition {
    (signature, Implementation::Library(function))
}

const DEFINITIONS: [&[Definition]; 8] = [
    strings::FUNCTIONS,
    regexes::FUNCTIONS,
    encodings::FUNCTIONS,
    formats::FUNCTIONS,
    digests::FUNCTIONS,
    numbers::FUNCTIONS,
    dates::FUNCTIONS,
    collections::FUNCTIONS,
];

static OVERLOADS: LazyLock<HashMap<&str, Vec<Overload>>> = LazyLock::new(|| {
    let mut overloads: HashMap<_, Vec<_>> = HashMap::new();
    for (names, overload) in DEFINITIONS
        .iter()
        .copied()
        .flatten()
        .filter_map(Overload::parse)
    {
        for name in names.split('|') {
            overloads.entry(name).or_default().push(overload.clone());
        }
    }
    overloads
});

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    OVERLOADS.keys().copied()
}

/// The overloads of a function that take this many arguments.
pub(super) fn overloads(name: &str, count: usize) -> impl Iterator<Item = &'static Overload> {
    let known: &'static [Overload] = OVERLOADS.get(name).map_or(&[], Vec::as_slice);
    known.iter().filter(move |own| {
        count >= own.required && (own.is_variadic || count <= own.parameters.len())
    })
}

#[derive(Clone, Debug)]
enum Pattern {
    Exact(DataType),
    Variable(usize),
    Any,
    Array(Box<Pattern>),
    Map(Box<Pattern>, Box<Pattern>),
}

/// The types of `T`, `K` and `V`.
type Variables = [DataType; 3];

impl Pattern {
    fn parse(text: &str) -> Option<Self> {
        let inner = |prefix: &str| text.strip_prefix(prefix)?.strip_suffix('>');
        if let Some(item) = inner("array<") {
            return Some(Self::Array(Box::new(Self::parse(item)?)));
        }
        if let Some((key, value)) = inner("map<").and_then(|pair| pair.split_once(',')) {
            return Some(Self::Map(
                Box::new(Self::parse(key)?),
                Box::new(Self::parse(value)?),
            ));
        }
        Some(match text {
            "T" => Self::Variable(0),
            "K" => Self::Variable(1),
            "V" => Self::Variable(2),
            "any" => Self::Any,
            "interval" => Self::Exact(types::INTERVAL),
            "duration" => Self::Exact(types::DURATION),
            _ => Self::Exact(parse_sql_type(text).ok()?),
        })
    }

    fn bind(
        &self,
        own: &DataType,
        variables: &mut Variables,
        accepts: fn(&DataType, &DataType) -> bool,
    ) -> Option<()> {
        match (self, own) {
            (Self::Any, _) | (_, DataType::Null) => {}
            (Self::Exact(expected), _) => accepts(own, expected).then_some(())?,
            (Self::Variable(index), _) => variables[*index] = common_type(&variables[*index], own)?,
            (Self::Array(pattern), DataType::List(item)) => {
                pattern.bind(item.data_type(), variables, accepts)?;
            }
            (Self::Array(_), _) => return None,
            (Self::Map(key, value), _) => {
                let (keys, values) = map_parts(own)?;
                key.bind(keys, variables, accepts)?;
                value.bind(values, variables, accepts)?;
            }
        }
        Some(())
    }

    fn resolve(&self, own: &DataType, variables: &Variables) -> DataType {
        match self {
            Self::Exact(data_type) => data_type.clone(),
            Self::Variable(index) => variables[*index].clone(),
            Self::Any => own.clone(),
            Self::Array(item) => list_of(item.resolve(own, variables)),
            Self::Map(key, value) => {
                map_of(key.resolve(own, variables), value.resolve(own, variables))
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Overload {
    pub(super) signature: &'static str,
    pub(super) implementation: Implementation,
    parameters: Vec<Pattern>,
    required: usize,
    is_variadic: bool,
    result: Pattern,
}

impl Overload {
    fn parse(&(signature, implementation): &Definition) -> Option<(&'static str, Self)> {
        let (names, rest) = signature.split_once('(')?;
        let (list, result) = rest.rsplit_once(") ")?;
        let parameters = list.split(", ").filter(|parameter| !parameter.is_empty());
        let overload = Self {
            signature,
            implementation,
            required: parameters
                .clone()
                .filter(|parameter| !parameter.ends_with(['?', '.']))
                .count(),
            parameters: parameters
                .map(|text| Pattern::parse(text.trim_end_matches(['?', '.'])))
                .collect::<Option<_>>()?,
            is_variadic: list.ends_with("..."),
            result: Pattern::parse(result)?,
        };
        Some((names, overload))
    }

    /// The types of the parameters and of the result. Without `converts`, arguments must be of the expected kind.
    pub(super) fn bind(
        &self,
        arguments: &[&DataType],
        converts: bool,
    ) -> Option<(Vec<DataType>, DataType)> {
        let accepts = if converts {
            can_cast_implicitly
        } else {
            is_same_kind
        };
        let patterns = self
            .parameters
            .iter()
            .chain(self.parameters.last().into_iter().cycle());
        let mut variables = [DataType::Null, DataType::Null, DataType::Null];
        for (pattern, own) in patterns.clone().zip(arguments) {
            pattern.bind(own, &mut variables, accepts)?;
        }
        let parameters = patterns
            .zip(arguments)
            .map(|(pattern, own)| pattern.resolve(own, &variables));
        Some((
            parameters.collect(),
            self.result.resolve(&DataType::Null, &variables),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_signature_is_valid() {
        for definition in DEFINITIONS.iter().copied().flatten() {
            assert!(Overload::parse(definition).is_some(), "{}", definition.0);
        }
    }
}
