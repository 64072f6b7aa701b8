//! Supplies the facts for [`tidegate_privacy::identity`], which keeps hidden tables and columns hidden through renames.
//!
//! - `descriptions` converts catalogs, and `view_lineage` traces views, whose definitions `view_sql` parses.
//! - `review` reads the rules of each source's targets, and `suspicions` their rows.
//! - `withheld` finds the tables that the pipeline file does not allow to be followed.

mod descriptions;
mod review;
mod suspicions;
mod view_lineage;
mod view_sql;
mod withheld;

pub(crate) use descriptions::{
    describe_layout, describe_mysql, describe_postgres, describe_postgres_shape, postgres_database,
    sighting,
};
pub(crate) use review::{Findings, review};
pub(crate) use view_lineage::trace_view;
pub(crate) use withheld::{has_stored_target, withhold};
