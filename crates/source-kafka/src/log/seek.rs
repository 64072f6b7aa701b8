//! Moves the positions of tables and partitions.
//!
//! A table's new position is committed as a version without rows, so it survives the checkpoint, and a restore
//! takes it back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidegate_apply::SourceInput;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::FileFormat;
use tidegate_rpc::v1;
use tidegate_stream::session::{Delivery, Session};
use tidegate_stream::staging::source_file;

use super::driver::Driver;
use super::{Log, Offsets, Partition, lag, positions};
use crate::progress::HasLogTable;
use crate::spec::Start;

/// Plans the request's moves and, unless it is a dry run, makes them.
pub(crate) async fn seek(
    session: &mut Session,
    log: &dyn Log,
    request: &v1::SeekPipelineRequest,
) -> Result<Vec<v1::PipelineMove>> {
    let mut driver = Driver::start(session, log).await?;
    for (topic, failure) in &driver.extent.unavailable {
        if request.topic.as_ref().is_none_or(|own| own == topic) {
            return Err(failure.into());
        }
    }
    let tables = driver.selected_tables(request)?;
    let targets = driver.targets(request).await?;
    let mut moves = Vec::new();
    for table in &tables {
        moves.extend(driver.plan_table(table, &targets, request)?);
    }
    if request.table.is_none() {
        for (partition, to) in &targets {
            if driver.tables_of(&partition.topic).is_empty() {
                moves.push(movement(
                    None,
                    partition,
                    Some(driver.next(partition)),
                    Some(*to),
                ));
            }
        }
    }
    if moves.is_empty() {
        let error = Error::new(Code::NotFound, "no partition matches the selection");
        return Err(error.with_hint("check --table, --topic and --partition"));
    }
    if !request.dry_run {
        if request.table.is_none() {
            driver.move_partitions(&targets);
        }
        driver.move_tables(&moves).await?;
        lag::measure(
            &mut driver.session.checkpoint,
            &driver.extent,
            &driver.read_ms,
        );
        driver.save().await?;
    }
    Ok(moves)
}

fn movement(
    table: Option<&str>,
    partition: &Partition,
    from_offset: Option<i64>,
    to_offset: Option<i64>,
) -> v1::PipelineMove {
    v1::PipelineMove {
        table: table.map(str::to_owned),
        topic: partition.topic.clone(),
        partition: partition.number,
        from_offset,
        to_offset,
        warning: None,
    }
}

fn is_selected(request: &v1::SeekPipelineRequest, partition: &Partition) -> bool {
    let topic = request.topic.as_ref();
    topic.is_none_or(|topic| *topic == partition.topic)
        && request.partition.is_none_or(|n| n == partition.number)
}

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidArgument, message)
}

impl Driver<'_> {
    fn selected_tables(&self, request: &v1::SeekPipelineRequest) -> Result<Vec<String>> {
        let tables = self.session.tables();
        match &request.table {
            None => Ok(tables),
            Some(table) if tables.contains(table) => Ok(vec![table.clone()]),
            Some(table) => {
                let name = self.session.spec.name();
                let message = format!("pipeline {name}: has no table {table}");
                Err(Error::new(Code::NotFound, message)
                    .with_hint("`tidegate pipeline status` lists its tables"))
            }
        }
    }

    /// The new offset of each selected partition.
    async fn targets(&self, request: &v1::SeekPipelineRequest) -> Result<Offsets> {
        let is_wanted = |partition: &Partition| {
            let feeds = |table: &String| !self.sources_of(table, &partition.topic).is_empty();
            is_selected(request, partition) && request.table.as_ref().is_none_or(feeds)
        };
        let Ok(offset) = request.to.parse::<i64>() else {
            let at = Start::try_from(request.to.clone()).map_err(|_| {
                let expected =
                    "earliest, latest, an offset, or a time such as 2025-01-31T00:00:00Z";
                invalid(format!("--to: expected {expected}"))
            })?;
            let mut offsets = self.resolve(at).await?;
            offsets.retain(|partition, _| is_wanted(partition));
            return Ok(offsets);
        };
        let mut selected = self.extent.ranges.iter().filter(|(p, _)| is_wanted(p));
        match (selected.next(), selected.next()) {
            (None, _) => Ok(Offsets::new()),
            (Some((partition, range)), None) if (range.start..=range.end).contains(&offset) => {
                Ok(Offsets::from([(partition.clone(), offset)]))
            }
            (Some((partition, range)), None) => Err(invalid(format!(
                "partition {partition}: expected an offset from {} to {}, found {offset}",
                range.start, range.end
            ))),
            (Some(_), Some(_)) => Err(invalid("an offset applies to one partition".to_owned())
                .with_hint("add --topic and --partition")),
        }
    }

    fn plan_table(
        &mut self,
        table: &str,
        targets: &Offsets,
        request: &v1::SeekPipelineRequest,
    ) -> Result<Vec<v1::PipelineMove>> {
        let progress = self.session.progress(table).clone();
        let mut moves = Vec::new();
        for (partition, to) in targets {
            let (name, topic) = (partition.to_string(), &partition.topic);
            let sources = self.sources_of(table, topic);
            if sources.is_empty() {
                continue;
            }
            if positions::is_stale(self.session, table, topic)
                && self
                    .extent
                    .partitions(topic)
                    .any(|(p, _)| !targets.contains_key(p))
            {
                let message =
                    format!("topic {topic} was recreated, so all its partitions must move");
                return Err(invalid(message).with_hint("omit --partition"));
            }
            let read = progress.log().behind.get(&name).copied();
            let read = read.unwrap_or_else(|| self.next(partition));
            let own = |source: &String| positions::offset(self.session, table, partition, source);
            let from = read.max(sources.iter().map(own).min().flatten().unwrap_or(0));
            let from = (!progress.log().resets.contains_key(&name)).then_some(from);
            moves.push(movement(Some(table), partition, from, Some(*to)));
        }
        // The records of a partition that no longer exists can only be given up.
        for (name, from) in &progress.log().behind {
            let partition = positions::parse_partition(name);
            let partition = partition.filter(|p| !self.extent.ranges.contains_key(p));
            if let Some(partition) = partition.filter(|p| is_selected(request, p)) {
                moves.push(movement(Some(table), &partition, Some(*from), None));
            }
        }
        Ok(moves)
    }

    /// Moves the reader too, and accepts gaps for source tables that have not appeared yet.
    fn move_partitions(&mut self, targets: &Offsets) {
        for (partition, to) in targets {
            self.topic_mut(&partition.topic).is_partial = false;
            if self.next(partition) != *to {
                self.topic_mut(&partition.topic).spans = None;
                self.progress_mut(partition).anchor = None;
            }
            let progress = self.progress_mut(partition);
            (progress.next, progress.start) = (*to, progress.start.min(*to));
            (progress.lost, progress.unrouted) = (None, None);
        }
    }

    async fn move_tables(&mut self, moves: &[v1::PipelineMove]) -> Result<()> {
        let (mut deliveries, mut reset) = (BTreeMap::new(), BTreeSet::new());
        for step in moves {
            let Some(table) = &step.table else { continue };
            let partition = Partition {
                topic: step.topic.clone(),
                number: step.partition,
            };
            let name = partition.to_string();
            let progress = self.session.progress(table);
            progress.log_mut().behind.remove(&name);
            progress.log_mut().floors.remove(&name);
            if progress.log_mut().resets.remove(&name).is_some() {
                reset.insert((
                    table.clone(),
                    format!("topic {}: offsets were reused", step.topic),
                ));
            }
            self.accept_stops(table);
            self.session.stops_mut().succeed(table);
            let Some(to) = step.to_offset else { continue };
            if to < self.next(&partition) {
                self.leave_behind(table, &partition, to);
            }
            if self.session.stored(table).is_some() {
                let delivery = deliveries.entry(table.clone()).or_insert_with(without_rows);
                self.add_move(delivery, table, &partition, to);
            } else {
                self.session
                    .progress(table)
                    .log_mut()
                    .floors
                    .insert(name, to);
            }
        }
        self.reordered.extend(reset);
        let tables: Vec<_> = deliveries.keys().cloned().collect();
        Box::pin(self.session.commit(deliveries)).await?;
        for table in &tables {
            let progress = self.session.progress(table);
            if let Some(failure) = &progress.error {
                return Err(failure.into());
            }
        }
        Ok(())
    }

    fn add_move(&self, delivery: &mut Delivery, table: &str, partition: &Partition, to: i64) {
        let (session, topic) = (&*self.session, &partition.topic);
        let sources = self.sources_of(table, topic);
        let moved = positions::move_to(session, table, partition, &sources, to);
        delivery.positions.extend(moved);
        delivery.offsets.insert(partition.to_string(), to);
        let Some(id) = self.extent.ids.get(topic) else {
            return;
        };
        if !positions::is_stale(session, table, topic) {
            delivery.positions.insert(positions::id_name(topic), *id);
            return;
        }
        let (name, rank) = positions::accept_topic(session, table, topic, *id);
        delivery.positions.insert(name, rank);
        // The new topic may later grow partitions that only the old one had.
        for (name, _) in session.positions_of(table, &format!("{topic}/")) {
            let old = positions::parse_offset_name(name).map(|(old, _)| old);
            if let Some(old) = old.filter(|old| !self.extent.ranges.contains_key(old)) {
                let moved = positions::move_to(session, table, &old, &[], 0);
                delivery.positions.extend(moved);
            }
        }
    }
}

fn without_rows() -> Delivery {
    let input = SourceInput::Bytes(Bytes::new());
    Delivery {
        files: vec![source_file("seek", input, Some(FileFormat::Records))],
        is_all_null: true,
        ..Delivery::default()
    }
}
