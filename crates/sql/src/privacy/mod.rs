//! SQL's part in erasures: a `cascade` refreshes views, and a flow that loads its table again drops `erased` rows.

mod cascade;
pub(crate) mod erased;
