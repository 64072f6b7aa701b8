//! Hashes the content of a batch on workers, so that its coordinator downloads nothing.
//!
//! BLAKE3 is a tree. Each task hashes a span whose size is a power of two, and joining them gives the same digest as
//! hashing the input in one piece.

use std::sync::Arc;

use blake3::hazmat::{
    ChainingValue, Mode, hash_derive_key_context, merge_subtrees_non_root, merge_subtrees_root,
};
use tidegate_change::{AttemptId, Digest, Result, WriterId};

use super::pool::Pool;
use super::scheduler::{Job, unexpected};
use super::task::{HashTask, Outcome, Segment, Task};
use crate::work::{PhaseMeans, SourceFile};

/// Bytes of a span, at least and at most. The least is a BLAKE3 chunk.
const SPAN_BYTES: (u64, u64) = (1 << 10, 256 << 20);

/// Consecutive bytes of the hashed input.
#[derive(Clone, Debug)]
pub enum HashInput {
    /// These bytes.
    Literal(Vec<u8>),
    /// All bytes of the source with this number, and their count.
    Source(u32, u64),
}

impl HashInput {
    fn len(&self) -> u64 {
        match self {
            Self::Literal(bytes) => bytes.len() as u64,
            Self::Source(_, bytes) => *bytes,
        }
    }
}

/// The key that BLAKE3 derives from a context and an input; None if the input is too small to divide.
///
/// # Errors
/// Failures of storage or of workers; `BATCH_CONTENT_MISMATCH` if a source has changed.
pub async fn hash(
    context: &str,
    input: &[HashInput],
    sources: &[SourceFile],
    pool: Arc<dyn Pool>,
) -> Result<Option<Digest>> {
    let total: u64 = input.iter().map(HashInput::len).sum();
    // No attempt is open yet, and these tasks write nothing.
    let attempt = AttemptId {
        writer: WriterId(0),
        index: 0,
    };
    let job = Job::new(Some(pool), (attempt, PhaseMeans::default()), sources, total);
    let slots = job.width()?.map_or(1, |width| width.slots as u64);
    let span = (total / (4 * slots))
        .clamp(SPAN_BYTES.0, SPAN_BYTES.1)
        .next_power_of_two();
    if total <= span {
        return Ok(None);
    }
    let task = |number: u64| HashTask {
        context: context.to_owned(),
        offset: number * span,
        segments: Vec::new(),
        sources: Vec::new(),
    };
    let (mut tasks, mut offset): (Vec<HashTask>, u64) =
        ((0..total.div_ceil(span)).map(task).collect(), 0);
    for piece in input {
        let mut start = 0;
        while start < piece.len() {
            let end = piece.len().min(start + span - offset % span);
            let task = &mut tasks[(offset / span) as usize];
            task.segments.push(match piece {
                HashInput::Literal(bytes) => {
                    Segment::Literal(bytes[start as usize..end as usize].into())
                }
                HashInput::Source(number, _) => {
                    let source = sources.get(*number as usize).ok_or_else(unexpected)?;
                    task.sources.push(job.source(*number, source));
                    Segment::Source(task.sources.len() - 1, start..end)
                }
            });
            (offset, start) = (offset + end - start, end);
        }
    }
    let value = |outcome| match outcome {
        Outcome::Hash(value) => ChainingValue::try_from(&*value).map_err(|_| unexpected()),
        _ => Err(unexpected()),
    };
    let outcomes = job
        .run_all(tasks.into_iter().map(Task::Hash).collect())
        .await?;
    let mut level = outcomes
        .into_iter()
        .map(value)
        .collect::<Result<Vec<_>>>()?;
    let key = hash_derive_key_context(context);
    let mode = Mode::DeriveKeyMaterial(&key);
    while level.len() > 2 {
        let parent = |pair: &[ChainingValue]| match pair {
            [left, right] => merge_subtrees_non_root(left, right, mode),
            _ => pair[0],
        };
        level = level.chunks(2).map(parent).collect();
    }
    Ok(Some(Digest(
        *merge_subtrees_root(&level[0], &level[1], mode).as_bytes(),
    )))
}
