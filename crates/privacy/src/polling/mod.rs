//! Guesses from polled values whether a hidden column has taken the name of a stored one.
//!
//! A poll sees no DDL. If a source swaps the names `email` and `note`, only its rows show it: the hidden `email` now has
//! the values that the table stores as `note`.
//!
//! **This detector is frozen.** Its behavior is released, and every further guess also stops harmless migrations. Add no
//! heuristic and no option, and change no threshold.
//!
//! `matcher` pairs the source's values with the stored ones, and `evidence` counts what the pairs show. `crossed` covers
//! rows that no key pairs, and `distinct` excluded columns. `verdicts` decides.

mod crossed;
mod distinct;
mod evidence;
mod matcher;
#[cfg(test)]
mod tests;
mod verdicts;

pub use crossed::is_crossed;
pub use distinct::{emptied, is_suspect_by_position};
pub use evidence::{ComparisonInputs, Evidence, add_evidence};
pub use matcher::{Compared, Counterpart, Matcher, Texts, event_column, texts};
pub use verdicts::{SourceChange, Verdicts};
