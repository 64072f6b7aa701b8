//! How batches become table versions, exactly once.
//!
//! - [`metadata`]: the commit state machine, pure, and the log that replicates it.
//! - [`Consensus`]: the log as the rest sees it.
//! - [`coordinator`]: drives batches and schema changes through the protocol.
//! - [`workers`]: the seams to execution and storage.
//! - [`placement`]: which workers there are, and which coordinator runs which pipeline.
//! - [`links`]: which nodes reach each other, and which roles move because of that.
//! - [`worker`]: the tasks that a node runs for others; [`remote`]: the workers of a job;
//!   [`shuffle`]: rows on their way between them.
//! - [`cancellation`]: how a submitter stops a batch.
//! - [`catalog`]: where readers find tables without the log.
//! - [`grpc`]: a macro for the methods of gRPC services.

pub mod cancellation;
pub mod catalog;
pub mod coordinator;
pub mod format;
pub mod grpc;
pub mod heads;
pub mod journal;
pub mod links;
pub mod metadata;
pub mod placement;
pub mod remote;
pub mod worker;
pub mod workers;

pub use cancellation::Cancellation;
pub use coordinator::{
    BatchRequest, Compacted, CompactionJob, ConflictCounts, Coordinator, CoordinatorOptions,
    CoordinatorParts, JobRun, MemoryShare, Recovery, Restored, VacuumReport, WriterContext,
};
pub use metadata::consensus::{Applied, Consensus};
pub use remote::RemoteWorkers;
pub use worker::shuffle;
pub use workers::{
    JobKind, JobSize, LocalWorkers, RangedBatch, Stores, Workers, with_pool, with_range_pool,
};
