//! The merge: applies the rules of CDC to the events of a batch and to the stored state of their keys.
//!
//! Pure and synchronous. Flow of one batch: a [`Departure`] finds the values that a key change carries (R-K6),
//! [`group`] finds the distinct keys and reduces each key's events, the caller looks the keys up and reads
//! the stored rows that [`Grouped::needs_stored`] asks for, [`resolve`] joins both and says which rows to
//! write, [`truncate`] does the same for rows that no event of the batch names. [`condense`] takes the
//! events of a key in pieces, where they are too many for one merge. [`foreign`] gives rows of other engines
//! their hidden state. [`history`] takes the place of [`resolve`] for SCD type 2; [`snapshot`] finds unchanged rows.
//!
//! The state of a key is a join-semilattice: the greatest upsert, the greatest delete (with soft delete the
//! set of them) and per leaf a register with the greatest (sequence, value). Events and stored rows are
//! elements, the result is their join, so that neither order nor batching nor duplication can matter.
//! The exception is a tie under `ties: later_batch`: its events apply one by one, in the source's order, so that
//! batching still cannot matter.
//! Truncates and the purge horizon belong to the table and come with [`MergeRules`]; hidden columns hold
//! what a key itself has seen and never repeat a truncate.
//!
//! Values are never moved while keys are decided: the state names the event row or stored row that supplies
//! each leaf, and the rows to write are gathered once at the end.

#![warn(clippy::wildcard_enum_match_arm)]

mod condense;
mod departure;
mod events;
mod feed;
pub mod foreign;
mod group;
pub mod history;
mod leaves;
mod resolve;
mod rules;
mod sequences;
pub mod snapshot;
mod stored;
#[cfg(test)]
mod table_test;
mod tie_rules;
mod truncate;
mod values;

pub use condense::{Condensed, condense};
pub use departure::{
    Carried, Departure, DepartureEvents, DepartureOutlines, KeyChangeStatus, Revisions,
    filled_payload, inherit,
};
pub use events::{EventKind, Events, PayloadColumn};
pub use feed::CHANGE_TYPE;
pub use group::key_order::KeyOrder;
pub use group::order::key_rows;
pub use group::{Grouped, group, group_by_arrival};
pub use resolve::conflicts::first_conflict;
pub use resolve::{Merged, resolve};
pub use rules::{FileBounds, MergeContext, MergeMode, MergeRules, SourceTruncates};
pub use stored::{RowHead, Spared, Stored, StoredRef};
pub use tidegate_change::{Error, Result};
pub use tie_rules::{ArrivalOf, EventArrival, arrival_by_row};
pub use truncate::truncate;
