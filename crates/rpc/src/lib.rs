//! Messages and services between processes, generated from `/proto`, and their conversions.
//!
//! - [`v1`] is the public interface; [`internal`] is spoken between nodes of one cluster.
//! - [`status`]: errors as gRPC statuses with details, and back.
//! - [`batch`]: results of batches as messages, and back; [`time`]: times and durations.
//! - [`peers`]: who is a node of the cluster.
//! - [`flight`]: what the JSON in Flight tickets and metadata says.
//!
//! [`DESCRIPTORS`] is what reflection serves.

pub mod batch;
mod erasure;
pub mod flight;
pub mod ipc;
pub mod job;
pub mod peers;
mod pipeline;
pub mod sql;
pub mod status;
pub mod time;
mod usage;
mod view;
pub mod warning;

/// The encoded descriptors of all services.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

pub use generated::{internal, v1};

mod generated {
    #![expect(
        unused_qualifications,
        clippy::allow_attributes,
        clippy::clone_on_ref_ptr,
        clippy::missing_errors_doc,
        clippy::too_many_lines,
        reason = "generated"
    )]

    /// The public interface.
    pub mod v1 {
        tonic::include_proto!("tidegate.v1");
    }

    /// What nodes of one cluster say to each other.
    pub mod internal {
        tonic::include_proto!("tidegate.internal.v1");
    }
}
