//! The settings that hide columns. Clients use these types; the `privacy` crate applies them to rows.

pub(super) mod hidden_columns;
pub(super) mod hide_request;
pub(super) mod masks;
