//! What a commit on the newest version must hold so that rewritten files take the place of the old ones.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use roaring::RoaringBitmap;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};
use tidegate_delta::data::{later_floors, write_floors};
use tidegate_delta::dv::{self, DeletionVector};
use tidegate_delta::{TableSnapshot, names};
use tidegate_index::{DeadPlaces, FileRef, IndexEdit, IndexManifest, RunDescriptor};

use super::rewrite::Written;
use super::rewritten::{Rewritten, RewrittenPart};
use crate::merge::writing::attempt_output::{AttemptOutput, OwnerFiles};
use crate::merge::writing::raised_floors::floors_of;
use crate::resources::spill::SpillDirectory;
use crate::table::progress::{StateFile, StateManifest};
use crate::table::{Attempt, TableView, progress};

/// What a commit must hold.
#[derive(Clone, Debug, Default)]
pub struct CompactionCommit {
    /// Its actions, in order; none changes a visible value.
    pub actions: Vec<Action>,
    /// What was done.
    pub counts: CompactionCounts,
    /// Files of the job that neither this commit nor, once it is in, any other names.
    pub unused: Vec<String>,
}

/// What a compaction did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionCounts {
    /// Data files that went.
    pub files_removed: u64,
    /// Data files that took their place.
    pub files_added: u64,
    /// Bytes of the files that went.
    pub bytes_removed: u64,
    /// Bytes of the files that took their place.
    pub bytes_added: u64,
    /// Live rows that were moved.
    pub rows: u64,
    /// Dead rows that are gone with their files.
    pub dead_rows_dropped: u64,
    /// Files of tombstones that were merged.
    pub state_files_merged: u64,
}

impl CompactionCounts {
    /// Adds the counts of another job.
    pub fn add(&mut self, other: &Self) {
        self.files_removed += other.files_removed;
        self.files_added += other.files_added;
        self.bytes_removed += other.bytes_removed;
        self.bytes_added += other.bytes_added;
        self.rows += other.rows;
        self.dead_rows_dropped += other.dead_rows_dropped;
        self.state_files_merged += other.state_files_merged;
    }
}

/// What a job brings into a version.
#[derive(Default)]
struct NewFiles {
    /// Data files.
    files: Vec<AddFile>,
    /// Tombstones; None where the version's stay as they are.
    states: Option<Vec<StateFile>>,
    /// By part: whether its runs have taken their place in the past of the index.
    is_placed: Vec<bool>,
    /// The runs that have not.
    late_runs: Vec<RunDescriptor>,
    /// The files of the other parts that have something left, and their dead rows and tombstones.
    standing: HashSet<FileRef>,
    dead: DeadPlaces,
    /// Files that were written and are not needed.
    unused: Vec<String>,
    /// The file of deletion vectors, written for this version.
    vectors: Option<String>,
    /// The file of floors, written for this version.
    floors: Option<String>,
}

impl Rewritten {
    /// What the commit after a version must hold; None when the job is in vain, since what it read is gone
    /// or lives again.
    ///
    /// The caller lets no other commit of its own in between, and asks again when another one was first.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when the version contradicts what was read.
    pub async fn finish(
        &mut self,
        snapshot: &Arc<TableSnapshot>,
        resolved: &ResolvedSpec,
        now_ms: i64,
    ) -> Result<Option<CompactionCommit>> {
        let directory = SpillDirectory::new(&self.limits, self.attempt);
        let mut output = AttemptOutput::new(&self.limits, &directory)?;
        let mut table = self.view(snapshot, resolved, now_ms)?;
        // A run that crosses a new boundary would force a rebuild.
        let boundaries = table.ranges.boundaries();
        let crosses = |run: &RunDescriptor| boundaries.ranges_of(run.keys).len() > 1;
        if *boundaries != self.boundaries && self.runs().iter().any(crosses) {
            return Ok(None);
        }
        let mut counts = CompactionCounts::default();
        let Some(died) = self.take_out(&table, &mut output, &mut counts).await? else {
            return Ok(None);
        };
        let mut new = NewFiles::default();
        self.put_in_runs(&mut table, &mut new);
        self.put_in(&table, &died, &mut new, &mut counts).await?;
        self.put_in_floors(&table, &mut new).await?;
        self.put_in_tombstones(&table, &mut new, &mut counts)
            .await?;
        self.put_in_late_runs(&mut table, &new).await?;
        new.unused.append(&mut self.superseded.clone());
        let actions = self.actions(&table, &mut output, &mut new).await?;
        // Another try writes all of this anew, but for the run of the job.
        let own: Vec<String> = self.run_paths().collect();
        let written = std::mem::take(&mut output.written).into_iter();
        let written = written.filter(|path| !own.contains(path));
        let own = new.vectors.into_iter().chain(new.floors);
        self.superseded.extend(written.chain(own));
        Ok((!actions.is_empty()).then_some(CompactionCommit {
            actions,
            counts,
            unused: new.unused,
        }))
    }

    /// Index runs that the job wrote without a commit in view.
    fn run_paths(&self) -> impl Iterator<Item = String> {
        self.runs().into_iter().map(|run| run.path)
    }

    fn view(
        &self,
        snapshot: &Arc<TableSnapshot>,
        resolved: &ResolvedSpec,
        now_ms: i64,
    ) -> Result<TableView> {
        let attempt = Attempt {
            id: self.attempt,
            now_ms,
            sources: Vec::new(),
            first_file: 0,
            indexes: self.indexes.clone(),
        };
        let spec = (resolved.clone(), resolved.layout()?);
        let schema = snapshot.schema().clone();
        let mut table = TableView::open(&self.root, snapshot, schema, spec, attempt)?;
        // They number all files, so another try writes others.
        table.run_names = self.run_names.clone();
        Ok(table)
    }

    /// Puts the runs of the job into the index without reading any, and notes those for which that is impossible.
    fn put_in_runs(&self, table: &mut TableView, new: &mut NewFiles) {
        for part in &self.parts {
            new.is_placed.push(self.put_in_part(table, part));
        }
        // Merges come last, because they replace the marked runs by which the others find their place.
        for (part, is_placed) in self.parts.iter().zip(&mut new.is_placed) {
            if !*is_placed {
                new.late_runs.extend(part.edit.runs().cloned());
                continue;
            }
            for merged in &part.edit.merged {
                if let Some(manifest) = table.index.manifest().with_merged(merged) {
                    self.put_in_index(table, manifest);
                } else {
                    new.late_runs.extend_from_slice(&merged.runs);
                    *is_placed = false;
                }
            }
        }
        for merged in &self.merged_runs {
            if let Some(manifest) = table.index.manifest().with_merged(merged) {
                self.put_in_index(table, manifest);
            }
        }
    }

    /// Puts the runs of a part between those that it knew and newer ones, which tell what became of its rows since: no
    /// commit waits until they are written without them.
    ///
    /// Not where a file that was read is gone, since its rows may have no newer entry (a truncate, a job on another
    /// node), nor where runs of both ages were merged.
    fn put_in_part(&self, table: &mut TableView, part: &RewrittenPart) -> bool {
        let files = &table.snapshot.files;
        let is_present = |input: &usize| files.contains(&self.inputs[*input].file.path);
        let is_whole = part.edit.runs().next().is_some()
            && part.inputs.iter().all(is_present)
            && part
                .tombstones
                .iter()
                .all(|merged| merged.is_current(table));
        let Some(mark) = self.mark.as_ref().filter(|_| is_whole) else {
            return false;
        };
        let added = IndexEdit {
            added: part.edit.added.clone(),
            merged: Vec::new(),
        };
        let (manifest, unplaced) = table.index.with_moves(mark, &added);
        if unplaced.is_empty() {
            self.put_in_index(table, manifest);
        }
        unplaced.is_empty()
    }

    /// Adds the entries of the other parts that still stand, as the newest. This reads only the job's own runs.
    async fn put_in_late_runs(&self, table: &mut TableView, new: &NewFiles) -> Result<()> {
        if new.standing.is_empty() {
            return Ok(());
        }
        let runs = new.late_runs.clone();
        let mut names = table.run_names.clone();
        let manifest = table
            .index
            .with_standing_moves(runs, &new.standing, &new.dead, &mut names)
            .await?;
        self.put_in_index(table, manifest);
        Ok(())
    }

    /// Gives the version an index with runs of the job, which batches of this process find open.
    fn put_in_index(&self, table: &mut TableView, manifest: IndexManifest) {
        let index = table.index.with_manifest(manifest);
        table.index = self.indexes.keep(index.with_open_runs(&self.open_runs));
        table.has_own_index = true;
    }

    async fn actions(
        &self,
        table: &TableView,
        output: &mut AttemptOutput,
        new: &mut NewFiles,
    ) -> Result<Vec<Action>> {
        let files = std::mem::take(&mut new.files);
        let states = new.states.iter().flatten().map(|file| file.path.clone());
        output.take_files(OwnerFiles {
            new_files: files
                .iter()
                .map(|file| file.path.clone())
                .chain(states)
                .collect(),
            adds: files,
            ..OwnerFiles::default()
        });
        let mut actions = output.file_actions(table, false).await?;
        let index = output.write_index(table).await?;
        // A run that lost entries, or had to be merged with others, was written once more; and others may have
        // merged those whose place a merged one was to take.
        let is_named = |run: &String| match &index {
            Some(Action::Domain(domain)) => domain.configuration.contains(run),
            _ => false,
        };
        new.unused
            .extend(self.run_paths().filter(|run| !is_named(run)));
        actions.extend(index);
        if let Some(change) = &self.range_change {
            actions.extend(change.action(&table.snapshot)?);
        }
        if let Some(files) = new.states.take() {
            actions.push(Action::Domain(DomainMetadata::of(
                progress::STATE,
                &StateManifest { files },
            )?));
        }
        Ok(actions)
    }

    /// Takes the inputs out of the version; returns the rows that died since they were read. None when a dead
    /// row lives again.
    async fn take_out(
        &self,
        table: &TableView,
        output: &mut AttemptOutput,
        counts: &mut CompactionCounts,
    ) -> Result<Option<RoaringBitmap>> {
        let mut died = RoaringBitmap::new();
        let (mut changed, mut files) = (Vec::new(), Vec::new());
        for input in &self.inputs {
            let Some(file) = table.snapshot.files.get(&input.file.path) else {
                // A file goes when its last row dies, by a truncate, or when others rewrote it.
                died.extend(input.all());
                continue;
            };
            counts.files_removed += 1;
            counts.bytes_removed += u64::try_from(file.size).unwrap_or_default();
            counts.dead_rows_dropped += file.deleted_count();
            output.drop_file(file)?;
            if file.deletion_vector != input.file.deletion_vector {
                changed.push(input);
                files.push(Arc::clone(file));
            }
        }
        let mut changed = changed.into_iter();
        for group in dv::groups(&files) {
            let vectors = dv::of_files(&table.root, group).await?;
            for (now, input) in vectors.iter().zip(&mut changed) {
                match input.died(now) {
                    Some(own) if !is_on(Mutant::RowsRiseAgain) => died.extend(own),
                    Some(_) => {}
                    None => return Ok(None),
                }
            }
        }
        Ok(Some(died))
    }

    /// The number of the written file that a row is in, and its position there.
    fn place_of(&self, row: u32) -> Result<(usize, u32)> {
        let number = self.written.partition_point(|file| file.first <= row);
        let number = number.checked_sub(1);
        let file = number.and_then(|number| Some((number, self.written.get(number)?)));
        let (number, file) = file.ok_or_else(|| Error::internal("a row went nowhere"))?;
        Ok((number, row - file.first))
    }

    /// Puts floors that rose since the rows were read beside the files that they are in now.
    async fn put_in_floors(&self, table: &TableView, new: &mut NewFiles) -> Result<()> {
        let mut by_file: BTreeMap<&str, Vec<(u32, SequenceBytes)>> = BTreeMap::new();
        for input in &self.inputs {
            let Some(file) = table.snapshot.files.get(&input.file.path) else {
                continue;
            };
            if file.floors()? == input.file.floors()? {
                continue;
            }
            let before: BTreeMap<u32, SequenceBytes> = known_floors(table, &input.file)
                .await?
                .into_iter()
                .collect();
            for (row, floor) in known_floors(table, file).await? {
                let written = input.became(row);
                if let Some(written) = written.filter(|_| before.get(&row) != Some(&floor)) {
                    let (number, position) = self.place_of(written)?;
                    let file = self.written.get(number).map_or("", |own| &own.file.path);
                    by_file.entry(file).or_default().push((position, floor));
                }
            }
        }
        // Files whose rows have all died stayed out.
        let mut adds: Vec<_> = new.files.iter_mut().collect();
        adds.retain(|add| by_file.contains_key(&*add.path));
        if adds.is_empty() {
            return Ok(());
        }
        let floors = adds.iter().map(|add| {
            let floors = by_file.remove(&*add.path).unwrap_or_default();
            floors_of(table, floors)
        });
        let floors = floors.collect::<Result<Vec<_>>>()?;
        let name = names::state_file(table.attempt, table.next_file());
        let (parts, _) = write_floors(&table.root, &name, &floors).await?;
        for (add, part) in adds.into_iter().zip(&parts) {
            *add = std::mem::take(add).with_floors(Some(part));
        }
        new.floors = Some(name);
        Ok(())
    }

    /// The written data files with their dead rows; those without a live row stay out.
    async fn put_in(
        &self,
        table: &TableView,
        died: &RoaringBitmap,
        new: &mut NewFiles,
        counts: &mut CompactionCounts,
    ) -> Result<()> {
        let (mut dying, mut vectors): (Vec<&AddFile>, Vec<DeletionVector>) = Default::default();
        let parts = self.parts.iter().zip(&new.is_placed);
        let late: HashSet<usize> = parts
            .filter(|(_, is_placed)| !**is_placed)
            .flat_map(|(part, _)| part.written.iter().copied())
            .collect();
        for (number, Written { file, first, rows }) in self.written.iter().enumerate() {
            let numbers = *first..first + rows;
            let live = u64::from(*rows) - died.range_cardinality(numbers.clone());
            if live == 0 {
                new.unused.push(file.relative_path()?);
                continue;
            }
            let dead: Vec<u32> = died.range(numbers).map(|row| row - first).collect();
            if late.contains(&number) {
                let named = FileRef::data(file.path.as_str());
                for row in &dead {
                    new.dead.add(&named, *row);
                }
                new.standing.insert(named);
            }
            counts.rows += live;
            counts.files_added += 1;
            counts.bytes_added += u64::try_from(file.size).unwrap_or_default();
            if dead.is_empty() {
                new.files.push(file.clone());
            } else {
                dying.push(file);
                vectors.push(DeletionVector::from_positions(dead));
            }
        }
        if !vectors.is_empty() {
            let n = table.next_file();
            let packed = dv::write_packed(&table.root, table.attempt, n, &vectors).await?;
            new.vectors = Some(dv::file_name(dv::file_uuid(table.attempt, n)?));
            for (file, vector) in dying.into_iter().zip(packed) {
                new.files.push(file.with_deletion_vector(vector, false));
            }
        }
        Ok(())
    }

    async fn put_in_tombstones(
        &self,
        table: &TableView,
        new: &mut NewFiles,
        counts: &mut CompactionCounts,
    ) -> Result<()> {
        let mut files = table.states.files.clone();
        for (part, is_placed) in self.parts.iter().zip(&new.is_placed) {
            let Some(merged) = &part.tombstones else {
                continue;
            };
            let path = merged.written.as_ref().map(|file| file.path.clone());
            // Only the owner has the index that tells which tombstones stand, so a later job merges them again.
            let needs_owner = path.is_some() && self.boundaries.is_divided();
            if !is_placed && (needs_owner || merged.is_overtaken(table)) {
                new.unused.extend(path);
                continue;
            }
            let stands = *is_placed || merged.find_dead(table, &mut new.dead).await? > 0;
            counts.state_files_merged += merged.inputs.len() as u64;
            files = merged.replace_in(&files, stands);
            if !stands {
                new.unused.extend(path);
            } else if !is_placed && let Some(path) = path {
                new.standing.insert(FileRef::state(path.as_str()));
            }
        }
        new.states = Some(files).filter(|files| *files != table.states.files);
        Ok(())
    }
}

/// Floors that stand beside a data file, by position.
async fn known_floors(table: &TableView, file: &AddFile) -> Result<Vec<(u32, SequenceBytes)>> {
    let floors = later_floors(&table.root, file, table.encoder.data_type()).await?;
    let Some(floors) = floors else {
        return Ok(Vec::new());
    };
    let sequences = table.encoder.encode(floors.sequences())?;
    let rows = floors.positions().iter().copied();
    Ok(rows
        .zip(sequences.iter().map(SequenceBytes::from_row))
        .collect())
}
