//! Spark SQL's expressions, in UTC. Queries, conditions and expectations all use them.
//!
//! - `syntax` parses text, and lowers each operator and call to a form that DataFusion hands to `resolve`.
//! - `resolve` applies Spark's rules for `types`: it picks one of the `functions`, and casts the arguments.
//! - `kernel` evaluates a resolved call over `value`s, within limits on their size, or by its `shortcuts` over whole arrays.
//! - `cast`, `time` and `json` are the conversions that several functions share.
//! - `records` applies them to the records of CSV and JSON files.

mod cache;
mod cast;
mod extremes;
mod functions;
mod higher_order;
mod json;
mod kernel;
mod records;
mod resolve;
mod shortcuts;
mod sorted_maps;
pub mod syntax;
mod time;
mod types;
mod value;

pub use cast::{CastMode, convert};
pub use higher_order::higher_order;
pub use json::variant::read_variants;
pub use kernel::guard_constants;
pub use records::{JsonColumns, RowBuilder, TimeFormats, UnreadMembers};
pub use resolve::exact::{ColumnOrigins, NumberOrigin, has_decimal, unrounded};
pub use resolve::{AnsiMode, EXTREME_BY, Resolver, Typed, carrier, function_names};
pub use shortcuts::to_decimals;
pub use sorted_maps::{has_map, with_sorted_maps};
pub use types::{common_type, sql_type, table_type};
