//! Runs the driver against a fake database and fake tables. `TIDEGATE_MIRROR_SEEDS` sets the number of histories.

mod database;
mod target;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_change::{Code, Result};

use self::database::Fake;
use self::target::Tables;
use self::world::World;
use super::{Background, run};

struct Idle;

impl Background<Tables> for Idle {
    fn step<'a>(&'a mut self, _: &'a mut Tables) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { Ok(false) })
    }

    fn ready(&self, _: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            std::future::pending::<()>().await;
        })
    }

    fn has_caught_up(&self, _: &Tables) -> bool {
        true
    }
}

/// Runs once without writes or faults, and compares all tables with the world.
async fn settle(world: &World, tables: &mut Tables, context: &str) {
    {
        let mut state = world.lock();
        (state.is_busy, state.has_faults, state.calls_left) = (false, false, Some(50_000));
    }
    tables.restart();
    tables.once = true;
    let ran = run::<Fake>(tables, world.clone(), &mut Idle).await;
    assert!(
        ran.is_ok(),
        "{context}: the run did not end; {:#?}",
        tables.capture
    );
    assert_eq!(tables.level, Some(world.lock().end()), "{context}");
    for (name, table) in world.lock().tables.clone() {
        let found: BTreeSet<_> = tables.stored[name].rows().map(|(_, row)| row).collect();
        let expected = table.rows.into_values().collect();
        let wrong: Vec<_> = found
            .symmetric_difference(&expected)
            .map(|row| (row, found.contains(row)))
            .collect();
        assert!(wrong.is_empty(), "{context}: {name} differs in {wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_version_is_true_through_ddl_kills_and_failing_tables() {
    let seeds = std::env::var("TIDEGATE_MIRROR_SEEDS").map_or(12, |count| count.parse().unwrap());
    for seed in 0..seeds {
        let world = World::new(seed << 32);
        let mut tables = Tables::new(&world);
        for round in 0..6 {
            {
                let mut state = world.lock();
                (state.is_busy, state.has_faults) = (true, seed % 2 == 0);
                state.calls_left = Some(state.below(400) + 1);
                tables.once = state.below(4) == 0;
            }
            tables.restart();
            if let Err(error) = run::<Fake>(&mut tables, world.clone(), &mut Idle).await {
                assert_eq!(error.code(), Code::Cancelled, "seed {seed}: {error}");
            }
            if round % 2 == 1 {
                settle(&world, &mut tables, &format!("seed {seed}, round {round}")).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_source_is_read_only_where_rows_changed() {
    let world = World::new(1);
    for id in 200..500 {
        let mut state = world.lock();
        state.put("customers", id, None);
        state.put("orders", id, Some(id));
        state.put("items", id, Some(id));
        state.put("notes", id, Some(id));
        state.put("events", id, None);
    }
    let mut tables = Tables::new(&world);
    settle(&world, &mut tables, "the copy").await;
    world.lock().rows_read = 0;
    world.lock().delete("customers", 300);
    world.lock().drop_range(200, 250);
    settle(&world, &mut tables, "the changes").await;
    // Only the note remains of the rows that were asked for.
    assert_eq!(world.lock().rows_read, 1);
}

#[tokio::test(start_paused = true)]
async fn a_batch_leaves_idle_tables_alone() {
    let world = World::new(1);
    let mut tables = Tables::new(&world);
    settle(&world, &mut tables, "the copy").await;
    let before = tables.capture.clone();
    world.lock().translated.clear();
    world.lock().put("events", 1, None);
    settle(&world, &mut tables, "the change").await;
    let translated = world.lock().translated.clone();
    assert!(translated.contains("events"));
    for table in ["duplicates", "links", "heap"] {
        assert!(!translated.contains(table), "{table} was translated");
        assert!(
            tables.capture.changed(&before).all(|own| own != table),
            "{table} was saved"
        );
        assert_eq!(tables.capture.reached(table), Some(world.lock().end().0));
    }
}
