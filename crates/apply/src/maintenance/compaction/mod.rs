//! Clustering and compaction: fewer and sorted files without dead rows, while batches go on (key index
//! document, "Compaction").
//!
//! 1. [`plan`] chooses files of a version, a pure function; `clustering` adds those whose key ranges overlap. In a
//!    divided table, `homes` assigns each file to the owner of a key range. `tails` sets new, ascending keys apart.
//! 2. Tasks (`rewrite`) merge their live rows as of that version, with bounded memory and without the table's lock:
//!    `inputs` fetches small files ahead, `file_runs` and `sorted` read a file in order, `merged_rows` merges files,
//!    `intervals` cuts the rows by the `cluster_by` column, `tombstones` merges hidden state,
//!    `moves` remembers what each row became, and the index run of the new files is written.
//! 3. [`Rewritten::finish`] says what a commit on a later version must hold: rows that died meanwhile are dead
//!    in the new files too, and are not named by the index. It is short, and repeated as often as another
//!    commit is first; nothing is ever rewritten twice for that.
//!
//! No visible value and no hidden column changes.

mod clustering;
mod dead_rows;
mod file_runs;
mod finish;
pub(crate) mod homes;
mod inputs;
mod intervals;
mod merged_rows;
mod moves;
mod plan;
pub(crate) mod rewrite;
mod rewritten;
mod sorted;
pub(crate) mod tails;
mod tombstones;

pub use dead_rows::has_backlog;
pub use finish::{CompactionCommit, CompactionCounts};
pub use plan::{
    CompactionBounds, CompactionPlan, CompactionScope, FileGroup, has_small_file_backlog,
    index_job, is_worth_planning, plan,
};
pub use rewritten::Rewritten;
