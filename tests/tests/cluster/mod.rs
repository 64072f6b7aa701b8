//! Nodes as real processes: kills, full disks, failing networks, and the same answers as without them.

mod batches;
mod cases;
mod node_disks;
mod nodes;
mod partitions;
mod workers;
