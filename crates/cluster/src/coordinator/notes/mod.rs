//! Commits that change neither rows nor the spec, and so wait for no job.

mod old_files;
pub(super) mod sources;
pub(super) mod warnings;
