//! Reads the facts from which [`tidegate_privacy::polling`] guesses renames, and acts on its verdicts.
//!
//! - `views` and `revisions` find hidden columns under other names, from the catalog's `definitions` of `watched` sources.
//! - `erasures` notices when the source of an erased table takes the name of a polled one.
//! - `comparison` asks the rows where the catalog cannot tell, with `probe` and `distinct`.

mod comparison;
mod definitions;
mod distinct;
mod erasures;
mod probe;
mod revisions;
mod views;
mod watched;

pub(super) use views::{follow_views, remove_redefined};
