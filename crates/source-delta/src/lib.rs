//! A Delta table as a source: first its snapshot, then its change feed, each version once.

mod column_ids;
mod column_types;
mod columns;
mod derived;
mod duplicates;
mod engine;
mod events;
mod external;
mod foreign;
mod growth;
mod order;
mod origin;
mod own;
mod progress;
mod restore;
mod tally;
mod variant;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream;
use tidegate_apply::SourceFile;
use tidegate_change::spec::{SourceFormat, TableMode};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::cdc::CHANGE_TYPE;
use tidegate_engine::statements::ViewCounts;
use tidegate_query::Rows;
use tidegate_stream::checkpoint::{Checkpoint, Lag, Progress};
use tidegate_stream::host::{FeedRange, Host, TransformInput, record_inputs, without_numbers};
use tidegate_stream::session::{Delivery, Session};
use tidegate_stream::source::{Inventory, Source};
use tidegate_stream::spec::{Content, Section, StreamSpec, invalid, is_location};
use tidegate_stream::staging::stage;

pub use external::ExternalTable;
pub use progress::feed_position;

use columns::ColumnChanges;
use growth::Growth;
use origin::Origin;
use progress::DeltaProgress;

/// Prefix of the position that holds the next version; the source's id in the version before it follows.
const NEXT_VERSION: &str = "delta/";
/// Most source versions in one batch.
const VERSIONS_MAX: u64 = 256;
const RELOAD_HINT: &str = "drop the target table to reload it from the source's snapshot; \
    the source needs a retention longer than any pause and, if it is given by name, its change feed";

/// A Delta table, by name or by location.
#[derive(Debug)]
pub struct DeltaSource(pub String);

impl Section for DeltaSource {
    fn content(&self) -> Content {
        Content::Table
    }

    fn describe(&self) -> String {
        format!("delta {}", self.0)
    }

    fn validate(&self, format: SourceFormat) -> Result<()> {
        match format {
            SourceFormat::Delta | SourceFormat::Flat => Ok(()),
            _ => Err(invalid(format!(
                "source.format: expected delta or flat for a Delta table, found {format}"
            ))),
        }
    }

    fn locations(&self) -> &[String] {
        if is_location(&self.0) {
            std::slice::from_ref(&self.0)
        } else {
            &[]
        }
    }
}

impl Source for DeltaSource {
    fn progress() -> Option<Box<dyn Progress>> {
        Some(Box::<DeltaProgress>::default())
    }

    fn run(&self, mut session: Session) -> BoxFuture<'_, (Session, Result<()>)> {
        Box::pin(async move {
            session.set_origin_from_locations();
            let outcome = run(&mut session, &self.0).await;
            (session, outcome)
        })
    }

    fn discover<'a>(
        &'a self,
        host: &'a Host,
        _: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(inventory(host, &self.0))
    }

    fn measure<'a>(
        &'a self,
        session: &'a mut Session,
        _: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(measure(session, &self.0))
    }
}

/// One table's share of a batch.
struct Step {
    /// None if the versions changed neither rows nor columns.
    delivery: Option<Delivery>,
    next: u64,
    events: u64,
    /// Set if the table mirrors the source's rows.
    growth: Option<Growth>,
}

impl Step {
    fn without_changes(next: u64) -> Self {
        Self {
            delivery: None,
            next,
            events: 0,
            growth: None,
        }
    }
}

/// The rows of a snapshot, or of consecutive versions.
struct Range {
    rows: Rows,
    last: u64,
    /// Whether the first version alters columns. It is committed even without rows, so that it is followed once.
    is_altered: bool,
    /// Whether the rows include those that the version left unchanged.
    is_reread: bool,
}

/// The name that `match` and `{table}` see.
fn source_name(source: &str) -> &str {
    source
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or(source)
}

async fn inventory(host: &Host, source: &str) -> Result<Inventory> {
    let mut inventory = Inventory::default();
    inventory.add(
        source_name(source),
        Origin::open(host, source, None).await?.keys,
        None,
    );
    Ok(inventory)
}

async fn run(session: &mut Session, source: &str) -> Result<()> {
    let mut earlier = None;
    loop {
        let began = session.host.elapsed();
        let requests = session.catch_up_requests();
        let origin = Origin::open(&session.host, source, earlier)
            .await
            .map_err(|e| e.context(format!("source {source}")))?;
        // An earlier error of the source has passed, even if there is nothing to commit.
        session.checkpoint.error = None;
        while advance(session, &origin, source).await? {
            session.answer_requests().await?;
        }
        if session.options.once {
            return Ok(());
        }
        earlier = Some(origin);
        session.note_caught_up(requests).await?;
        session.wait_for_trigger(began).await?;
    }
}

/// Commits one batch. Returns whether any table advanced.
async fn advance(session: &mut Session, origin: &Origin, source: &str) -> Result<bool> {
    for table in session.refresh().await? {
        progress::of_table(session, &table).feed = None;
    }
    let tables = session.route(source_name(source));
    let (mut deliveries, mut steps) = (BTreeMap::new(), BTreeMap::new());
    let mut mirrors = Vec::new();
    for table in tables
        .iter()
        .filter(|table| session.stops().is_due(table))
        .collect::<Vec<_>>()
    {
        match read(session, origin, table).await {
            Ok(None) => session.stops_mut().succeed(table),
            Ok(Some(step)) => {
                let is_empty = step.delivery.is_none();
                steps.insert(table, (step.next, step.events, is_empty));
                mirrors.extend(step.growth.map(|own| (table, own, session.counters(table))));
                deliveries.extend(step.delivery.map(|delivery| (table.clone(), delivery)));
            }
            Err(error) if error.code() == Code::Cancelled => return Err(error),
            Err(error) => {
                let needs_reload = matches!(
                    error.code(),
                    Code::Expired | Code::NotRecorded | Code::SourceReset
                );
                let error = if needs_reload {
                    error
                        .with_hint(RELOAD_HINT)
                        .context(format!("source {source}"))
                } else {
                    error
                };
                session.stops_mut().fail(table, &error);
            }
        }
    }
    let committed = session.commit(deliveries).await?;
    mirrors.retain(|(table, ..)| committed.contains(*table));
    for (table, growth, before) in mirrors {
        if let Some(warning) = growth.warning(&before, &session.counters(table)) {
            session.warn(Some(table), warning).await?;
        }
    }
    let mut has_advanced = false;
    for table in &tables {
        let step = steps.get(table).copied();
        if let Some((next, ..)) =
            step.filter(|(.., is_empty)| *is_empty || committed.contains(table))
        {
            session.stops_mut().succeed(table);
            progress::of_table(session, table).feed = Some((origin.id.clone(), next));
            has_advanced = true;
        }
        let events = step.filter(|(next, ..)| *next > origin.version);
        let events = events.map(|(_, events, _)| events);
        set_lag(session, origin, table, events).await;
    }
    session.save().await?;
    Ok(has_advanced)
}

/// Sets each table's lag, without writing anything.
async fn measure(session: &mut Session, source: &str) -> Result<()> {
    let origin = Origin::open(&session.host, source, None).await?;
    for table in session.refresh().await? {
        progress::of_table(session, &table).feed = None;
    }
    for table in session.route(source_name(source)) {
        set_lag(session, &origin, &table, None).await;
    }
    Ok(())
}

/// `events` are those of all pending versions, if they were just read.
async fn set_lag(session: &mut Session, origin: &Origin, table: &str, events: Option<u64>) {
    // A position beyond the log is that of a source that was replaced.
    let is_replaced = last_position(session, table)
        .is_some_and(|(next, id)| id != origin.id && next > origin.version);
    let next = next_version(session, origin, table)
        .filter(|_| !is_replaced)
        .unwrap_or(origin.version);
    let pending = (origin.version + 1).saturating_sub(next);
    let lag = &mut session.progress(table).lag;
    if pending == 0 {
        *lag = Lag {
            events: Some(0),
            ..Lag::default()
        };
    } else if pending != lag.pending || events.is_some() {
        *lag = Lag {
            pending,
            events,
            since_ms: origin.time_ms(next).await,
        };
    }
}

/// The version after the last one that a table committed, and the id that the source had then.
fn last_position(session: &Session, table: &str) -> Option<(u64, String)> {
    let positions = session.positions_of(table, NEXT_VERSION).into_iter();
    let (name, next) = positions.max_by_key(|(_, next)| *next)?;
    Some((
        next.cast_unsigned(),
        name.strip_prefix(NEXT_VERSION)?.to_owned(),
    ))
}

/// The first version that a table has not applied; none if it needs the snapshot.
fn next_version(session: &mut Session, origin: &Origin, table: &str) -> Option<u64> {
    let stored = last_position(session, table).map(|(next, _)| next);
    let skipped = progress::of_table(session, table)
        .feed
        .as_ref()
        .filter(|(id, _)| *id == origin.id)
        .map(|(_, next)| *next);
    stored
        .max(skipped)
        .or(session.spec.reading.starting_version)
        .map(|next| origin.resume_at(table, next))
}

/// Whether the source's log continues the one that a table has read.
async fn continues(session: &mut Session, origin: &Origin, table: &str) -> Result<bool> {
    let Some((next, id)) = last_position(session, table) else {
        return Ok(true);
    };
    let passed = progress::of_table(session, table).feed.as_ref();
    let is_known = id == origin.id || passed.is_some_and(|(id, _)| *id == origin.id);
    Ok(next <= origin.version + 1
        && (is_known || origin.id_at(next.saturating_sub(1)).await? == id))
}

/// Fails if the source is not the table that was read before, or is the target itself.
async fn check_origin(session: &mut Session, origin: &Origin, table: &str) -> Result<()> {
    if !continues(session, origin, table).await? {
        return Err(Error::new(
            Code::SourceReset,
            "it is not the table that was read before: it was recreated or replaced",
        ));
    }
    if session
        .progress(table)
        .id
        .as_ref()
        .is_some_and(|id| id.0 == origin.id)
    {
        return Err(
            Error::new(Code::InvalidSpec, "a table cannot be its own source")
                .with_hint("set another `name`"),
        );
    }
    Ok(())
}

/// Reads what is new for a table, if anything is.
async fn read(session: &mut Session, origin: &Origin, table: &str) -> Result<Option<Step>> {
    check_origin(session, origin, table).await?;
    let Some(first) = next_version(session, origin, table) else {
        return Box::pin(read_versions(session, origin, table, None))
            .await
            .map(Some);
    };
    if first > origin.version {
        return Ok(None);
    }
    let last = origin.version.min(first + VERSIONS_MAX - 1);
    let step = match origin.first_erasure(first..=last).await? {
        Some(erasure) if erasure == first => read_erasure(session, origin, table, erasure).await,
        erasure => {
            let versions = first..=erasure.map_or(last, |version| version - 1);
            Box::pin(read_versions(session, origin, table, Some(versions))).await
        }
    };
    step.map(Some)
}

/// A table that accepts only inserts passes the deletes of an erasure, whose receipt names that table.
async fn read_erasure(
    session: &mut Session,
    origin: &Origin,
    table: &str,
    version: u64,
) -> Result<Step> {
    let passed = Step::without_changes(version + 1);
    let step = Box::pin(read_versions(
        session,
        origin,
        table,
        Some(version..=version),
    ))
    .await;
    let step = match step {
        Err(error) if error.code() == Code::AppendOnly => return Ok(passed),
        step => step?,
    };
    let (_, spec) = session.host.sink.latest(table).await?;
    let rejects_deletes =
        spec.mode == TableMode::Append && spec.source.format == SourceFormat::Delta;
    Ok(if rejects_deletes { passed } else { step })
}

/// Reads the snapshot, or these versions or their first few.
async fn read_versions(
    session: &mut Session,
    origin: &Origin,
    table: &str,
    versions: Option<RangeInclusive<u64>>,
) -> Result<Step> {
    let first = versions.as_ref().map(|versions| *versions.start());
    // A snapshot says nothing about growth if the table has rows from elsewhere.
    let is_comparable = first.is_some() || session.stored(table).is_none();
    let Range {
        mut rows,
        last,
        is_altered,
        is_reread,
    } = Box::pin(open_range(session, origin, table, versions)).await?;
    let (next, schema) = (last + 1, Arc::clone(rows.schema()));
    if let Some(sql) = session.transform_of(table) {
        session
            .options
            .stop
            .guard(session.host.prepare_transform(sql))
            .await?;
    }
    let turn = session
        .options
        .stop
        .guard(session.host.staging_turn())
        .await?;
    let batch = rows.next_batch().await?;
    if batch.is_none() && !is_altered {
        return Ok(Step::without_changes(next));
    }
    let rows = match batch {
        Some(batch) => Rows::new(schema, stream::iter([Ok(batch)])).then(rows),
        None => Rows::empty(schema),
    };
    let (rows, narrow_columns) = column_types::watch_narrow_columns(session, table, rows).await?;
    let scratch = session.host.scratch()?;
    let name = format!("{}@{}-{last}", session.spec.name(), first.unwrap_or(0));
    let feed = first.map(|_| (origin, last));
    let view_counts = ViewCounts::default();
    let staging = stage_events(
        session,
        table,
        rows,
        feed,
        origin.range(first, last)?,
        (&name, scratch.path()),
        &view_counts,
    );
    let (file, events, growth) = Box::pin(staging).await?;
    drop(turn);
    Box::pin(column_types::widen_overflowed(
        session,
        table,
        narrow_columns,
    ))
    .await?;
    for warning in origin.take_warnings() {
        session.stop_or_warn(table, warning).await?;
    }
    let position = format!("{NEXT_VERSION}{}", origin.id_at(last).await?);
    let positions = BTreeMap::from([(position, next.cast_signed())]);
    // Rows that a view dropped are committed as their counts.
    let has_dropped = view_counts.report().values().any(|own| own.failed > 0);
    let (_, spec) = session.host.sink.latest(table).await?;
    let delivery = Delivery {
        is_numbered: spec.source.format != SourceFormat::Delta,
        view_counts,
        files: vec![file],
        positions,
        staged: Some(scratch),
        ..Delivery::default()
    };
    Ok(Step {
        delivery: (events > 0 || is_altered || has_dropped).then_some(delivery),
        next,
        events,
        growth: growth.filter(|_| is_comparable && !is_reread),
    })
}

/// Opens a table's next rows, and creates or alters the table for them. A version that alters columns starts its range.
async fn open_range(
    session: &mut Session,
    origin: &Origin,
    table: &str,
    versions: Option<RangeInclusive<u64>>,
) -> Result<Range> {
    let first = versions.as_ref().map(|versions| *versions.start());
    let (mut rows, mut last) =
        rows_from(origin, versions, session.spec.reading.skip_change_commits).await?;
    session.ensure_table(table, &origin.keys).await?;
    let schema = order::visible_columns(&rows);
    let mut changes = ColumnChanges::default();
    let (mut is_reread, mut renames) = (false, Vec::new());
    if let Some(first) = first.filter(|_| last_position(session, table).is_some()) {
        changes = Box::pin(origin.column_changes(first)).await?;
        renames = changes.ordered_renames();
        is_reread = Box::pin(restore::needs_reread(session, table, &changes)).await?;
        if is_reread {
            rows = Box::pin(restore::reread(origin, first)).await?;
            last = first;
        }
    } else {
        column_types::warn_of_void(session, table, &schema, None).await?;
    }
    let is_altered = !changes.is_empty();
    if is_altered {
        Box::pin(columns::follow(session, table, changes, &renames, &schema)).await?;
    }
    Ok(Range {
        rows,
        last,
        is_altered,
        is_reread,
    })
}

/// The snapshot, or the changes of some of these versions, with the last version that is included.
async fn rows_from(
    origin: &Origin,
    versions: Option<RangeInclusive<u64>>,
    skips_changes: bool,
) -> Result<(Rows, u64)> {
    match versions {
        None => Ok((origin.snapshot().await?, origin.version)),
        Some(versions) if skips_changes => Box::pin(origin.appends(versions)).await,
        Some(versions) => origin.changes(versions).await,
    }
}

/// Writes the events that a target gets for these rows of a snapshot or, with its last version, a feed.
async fn stage_events(
    session: &mut Session,
    table: &str,
    mut rows: Rows,
    feed: Option<(&Origin, u64)>,
    range: Option<FeedRange>,
    (name, directory): (&str, &Path),
    view_counts: &ViewCounts,
) -> Result<(SourceFile, u64, Option<Growth>)> {
    let (_, spec) = session.host.sink.latest(table).await?;
    let is_flat = spec.source.format != SourceFormat::Delta;
    rows = match (is_flat && session.host.keeps_order(), feed) {
        (true, Some(_)) => order::numbered(rows),
        (true, None) => rows,
        (false, _) => without_numbers(rows)?,
    };
    let growth = Growth::of_mirror(&spec).filter(|_| session.transform_of(table).is_none());
    if let Some(growth) = &growth {
        rows = growth.count(rows);
    }
    // A transform replaces this by what its plan reads.
    record_inputs(
        view_counts,
        range.iter().map(|range| range.source.clone()).collect(),
    );
    if let Some(sql) = session.transform_of(table) {
        rows = session
            .host
            .transform(
                sql,
                TransformInput::Rows(rows, range),
                Some(table),
                view_counts,
            )
            .await?;
    } else if is_flat && !spec.source.columns.contains_key(CHANGE_TYPE) {
        rows = events::inserts_only(rows);
    }
    let (file, events) = if is_flat {
        stage(events::without_feed_columns(rows, &spec)?, name, directory).await
    } else if let Some(feed) = feed.filter(|_| spec.mode != TableMode::Append) {
        events::stage_net(rows, &spec, feed, directory)
            .await?
            .finish(name)
    } else {
        stage(rows, name, directory).await
    }?;
    Ok((file, events, growth))
}
