//! Decodes rows. A value is the same whether it was copied or logged.

mod binding;
pub(crate) mod changes;
pub(crate) mod charset;
pub(crate) mod copy;
mod identifiers;
mod json;
mod parents;
mod stored;
pub(crate) mod table_map;
#[cfg(test)]
mod tests;
mod value;
