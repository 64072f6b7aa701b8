use std::sync::Arc;

use super::*;
use crate::samples::{Dice, column, table};

/// Adds, drops or renames a column other than the key. Names are few, so they are often reused.
fn alter(table: &mut Table, dice: &mut Dice) {
    let shape = &mut table.shape;
    let name = ["a", "b", "v"][dice.below(3)];
    let is_free = shape.columns.iter().all(|own| own.name != name);
    let position = dice.below(shape.columns.len());
    match dice.below(3) {
        0 if is_free => {
            shape.last_number += 1;
            Arc::make_mut(&mut shape.columns).push(column(shape.last_number, name));
            let value = shape.last_number.to_string();
            table.missing.insert(shape.last_number, Some(value));
        }
        1 if position > 0 => drop(Arc::make_mut(&mut shape.columns).remove(position)),
        2 if is_free && position > 0 => {
            Arc::make_mut(&mut shape.columns)[position].name = name.to_owned();
            Arc::make_mut(&mut shape.columns)[position].version += 1;
        }
        _ => {}
    }
}

fn relation(shape: &Shape) -> Relation {
    let sent = |own: &Column| SentColumn {
        name: own.name.clone().into_bytes(),
        is_key: own.number == 1,
        type_oid: own.type_oid,
    };
    Relation {
        name: Default::default(),
        is_full: false,
        columns: shape.columns.iter().map(sent).collect(),
    }
}

#[test]
fn a_lagging_stream_is_read_by_the_right_columns_or_not_at_all() {
    let mut readings = 0;
    'seeds: for seed in 0..20_000 {
        let (mut dice, mut live) = (Dice(seed), table(Identity::Key(vec![1])));
        let (mut known, mut former) = (live.shape.clone(), None);
        let mut history = vec![known.clone()];
        for remaining in (0..4).rev() {
            alter(&mut live, &mut dice);
            history.push(live.shape.clone());
            if remaining > 0 && dice.below(2) == 0 {
                continue;
            }
            match compare(&known, former.as_ref(), &live) {
                Verdict::Recopy(_) => continue 'seeds,
                Verdict::Alter { former: own, .. } => former = Some(own),
                Verdict::Same => {}
            }
            known = live.shape.clone();
        }
        for sent in history {
            let Some(origins) = bind(&known, former.as_ref(), &relation(&sent)) else {
                continue;
            };
            let origin = |own: &Column| {
                let position = sent.columns.iter().position(|c| c.number == own.number);
                position.map_or_else(
                    || Origin::Fill(Some(own.number.to_string())),
                    Origin::Position,
                )
            };
            let expected: Vec<_> = known.columns.iter().map(origin).collect();
            assert_eq!(origins, expected, "seed {seed}");
            readings += usize::from(sent != known);
        }
    }
    assert!(readings > 10_000, "{readings}");
}

#[test]
fn a_new_file_means_new_values_only_if_a_column_was_altered() {
    let known = table(Identity::Key(vec![1]));
    let mut live = known.clone();
    live.shape.files.values_mut().for_each(|file| file.0 += 1);
    assert_eq!(compare(&known.shape, None, &live), Verdict::Same);
    Arc::make_mut(&mut live.shape.columns)[1].version += 1;
    let reason = "column v may have been rewritten".to_owned();
    assert_eq!(compare(&known.shape, None, &live), Verdict::Recopy(reason));
}
