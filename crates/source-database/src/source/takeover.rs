//! Finds, before a run, the existing tables that its copies would refuse to take over.

use tidegate_capture::Address;
use tidegate_capture::mirror::MirrorName;
use tidegate_change::Result;
use tidegate_stream::checkpoint::Checkpoint;
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::source::Inventory;
use tidegate_stream::spec::StreamSpec;

use super::origin;
use crate::mirrors::RunOrigin;
use crate::target::check_writer;

pub(super) async fn with_refusals(
    mut inventory: Inventory,
    host: &Host,
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
    address: &Address,
) -> Result<Inventory> {
    let state = host.sink.local_state();
    let taken = Vec::from_iter(inventory.copies.keys().filter_map(|member| {
        let name = MirrorName::parse(member);
        Some((
            member,
            name.table,
            name.source?,
            state.table_named(name.table)?.1,
        ))
    }));
    if taken.is_empty() {
        return Ok(inventory);
    }

    let origin = RunOrigin::new(origin::read(address).await?, address);
    for (member, table, source, stored) in taken {
        let existing = host.sink.resolved(table).await?.spec;
        let name = if existing.is_merged() { member } else { table };
        let checked = origin
            .check(spec, checkpoint, Some(stored), name, source)
            .and_then(|()| check_writer(host, spec.name(), &existing));
        if let Err(error) = checked {
            let failure = Failure::from(&error.context(format!("table {table}")));
            inventory.refusals.insert(member.clone(), failure);
        }
    }
    Ok(inventory)
}
