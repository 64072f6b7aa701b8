//! The dialect of sqlparser that statements share with the conditions of specs.

pub(super) use tidegate_expression::spark::syntax::Databricks;
