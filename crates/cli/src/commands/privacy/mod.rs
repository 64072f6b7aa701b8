//! The commands that remove personal data from a table and its history.

pub(crate) mod erase;
pub(crate) mod hide;
