//! Orders as messages, and back.

use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_apply::{BatchPhase, BatchProgress};
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::internal;

use crate::metadata::NodeId;
use crate::placement::Seat;
use crate::worker::WorkToken;

pub(super) fn to_json<T: Serialize>(what: &str, value: &T) -> Result<Vec<u8>> {
    serde_json::to_vec(value)
        .map_err(|e| Error::internal(format!("{what} cannot be written")).with_source(e))
}

pub(super) fn from_json<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes)
        .map_err(|e| invalid(&format!("failed to parse {what}")).with_source(e))
}

fn invalid(message: &str) -> Error {
    Error::new(Code::InvalidArgument, message)
}

pub(super) fn token_to(token: WorkToken) -> internal::WorkToken {
    internal::WorkToken {
        secret: token.secret,
        placement_epoch: token.epoch,
    }
}

pub(super) fn token_from(token: Option<internal::WorkToken>) -> Result<WorkToken> {
    let token = token.ok_or_else(|| invalid("the request has no work token"))?;
    Ok(WorkToken {
        secret: token.secret,
        epoch: token.placement_epoch,
    })
}

pub(super) fn seat_to(seat: &Seat) -> internal::Seat {
    internal::Seat {
        node_id: seat.node.0,
        incarnation: seat.incarnation,
        endpoint: seat.endpoint.clone(),
    }
}

pub(super) fn seat_from(seat: Option<internal::Seat>) -> Result<Seat> {
    let seat = seat.ok_or_else(|| invalid("the request has no target node"))?;
    Ok(Seat {
        node: NodeId(seat.node_id),
        incarnation: seat.incarnation,
        endpoint: seat.endpoint,
    })
}

pub(super) fn progress_to(progress: BatchProgress) -> internal::WorkProgress {
    internal::WorkProgress {
        is_merging: progress.phase == BatchPhase::Merging,
        events_read_count: progress.events_read,
        read_bytes: progress.bytes_read,
        total_bytes: progress.bytes_total,
        buckets_merged_count: progress.buckets_merged,
        buckets_count: progress.buckets_total,
    }
}

pub(super) fn progress_from(progress: internal::WorkProgress) -> BatchProgress {
    BatchProgress {
        phase: match progress.is_merging {
            true => BatchPhase::Merging,
            false => BatchPhase::Reading,
        },
        events_read: progress.events_read_count,
        bytes_read: progress.read_bytes,
        bytes_total: progress.total_bytes,
        buckets_merged: progress.buckets_merged_count,
        buckets_total: progress.buckets_count,
    }
}
