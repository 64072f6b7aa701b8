//! What a commit on the newest version must hold so that rewritten files take the place of the old ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::{Action, AddFile, DomainMetadata};
use tidegate_delta::data::{later_floors, write_floors};
use tidegate_delta::dv::{self, DeletionVector};
use tidegate_delta::{TableSnapshot, names};
use tidegate_index::{DeadPlaces, FileRef, IndexManifest, Presence};

use super::rewrite::Written;
use super::rewritten::Rewritten;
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
    /// Rows and tombstones that are dead already; None where the index has their entries in its past.
    dead: Option<DeadPlaces>,
    /// Rows and tombstones that are not.
    standing_count: u64,
    /// Files that were written and are not needed.
    unused: Vec<String>,
    /// The file of deletion vectors, written for this version.
    vectors: Option<String>,
    /// The file of floors, written for this version.
    floors: Option<String>,
}

/// By number of a written file: its rows that died since.
type DeadByFile = BTreeMap<usize, Vec<u32>>;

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
        let mut counts = CompactionCounts::default();
        let Some(died) = self.take_out(&table, &mut output, &mut counts).await? else {
            return Ok(None);
        };
        let mut new = NewFiles {
            dead: (!self.put_in_run(&mut table)).then(DeadPlaces::default),
            ..NewFiles::default()
        };
        self.put_in(&table, died, &mut new, &mut counts).await?;
        self.put_in_floors(&table, &mut new).await?;
        self.put_in_tombstones(&table, &mut new, &mut counts)
            .await?;
        new.unused.append(&mut self.superseded.clone());
        let actions = self.actions(&table, &mut output, &mut new).await?;
        self.next_file = table.next_file();
        // Another try writes all of this anew, but for the run of the job.
        let own: Vec<String> = self.runs().collect();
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
    fn runs(&self) -> impl Iterator<Item = String> {
        let merged = self.merged_runs.iter().flat_map(|merged| &merged.runs);
        self.runs.iter().chain(merged).map(|run| run.path.clone())
    }

    fn view(
        &mut self,
        snapshot: &Arc<TableSnapshot>,
        resolved: &ResolvedSpec,
        now_ms: i64,
    ) -> Result<TableView> {
        let attempt = Attempt {
            id: self.attempt,
            now_ms,
            sources: Vec::new(),
            first_file: self.next_file,
            indexes: self.indexes.clone(),
        };
        let spec = (resolved.clone(), resolved.layout()?);
        let schema = snapshot.schema().clone();
        let mut table = TableView::open(&self.root, snapshot, schema, spec, attempt)?;
        for merged in &self.merged_runs {
            if let Some(manifest) = table.index.manifest().with_merged(merged) {
                self.put_in_index(&mut table, manifest);
            }
        }
        table.run_names = self.run_names.clone();
        // A commit writes one run; another try writes another.
        self.run_names.next_path();
        Ok(table)
    }

    /// Puts the run of the job between those that it knew and newer ones, which tell what became of its rows since: no
    /// commit waits until it is written without them.
    ///
    /// Not where a file that was read is gone, since its rows may have no newer entry (a truncate, a job on another
    /// node), nor where runs of both ages were merged.
    fn put_in_run(&self, table: &mut TableView) -> bool {
        let Some(mark) = self.mark.as_ref().filter(|_| !self.runs.is_empty()) else {
            return false;
        };
        let files = self.inputs.iter().map(|input| &*input.file.path);
        let states = self.tombstones.iter().flat_map(|merged| &merged.inputs);
        let is_whole = files
            .map(FileRef::data)
            .chain(states.map(|file| FileRef::state(file.path.as_str())))
            .all(|file| table.presence(&file) == Presence::Present);
        let manifest = table
            .index
            .manifest()
            .with_runs_at(mark, &self.merged_runs, &self.runs);
        let Some(manifest) = manifest.filter(|_| is_whole) else {
            return false;
        };
        self.put_in_index(table, manifest);
        true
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
        if let Some(dead) = new.dead.take()
            && new.standing_count > 0
        {
            output.put_run(table.index.changes_of(self.runs.clone(), dead).await?);
        }
        let mut actions = output.file_actions(table, false).await?;
        let index = output.write_index(table).await?;
        // A run that lost entries, or had to be merged with others, was written once more; and others may have
        // merged those whose place a merged one was to take.
        let is_named = |run: &String| match &index {
            Some(Action::Domain(domain)) => domain.configuration.contains(run),
            _ => false,
        };
        new.unused.extend(self.runs().filter(|run| !is_named(run)));
        actions.extend(index);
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
    ) -> Result<Option<DeadByFile>> {
        let (mut died, mut changed, mut files) = (Vec::new(), Vec::new(), Vec::new());
        for input in &self.inputs {
            let Some(file) = table.snapshot.files.get(&input.file.path) else {
                // A file goes when its last row dies, by a truncate, or when others rewrote it.
                died.extend_from_slice(input.all());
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
        self.by_file(died).map(Some)
    }

    fn by_file(&self, died: Vec<u32>) -> Result<DeadByFile> {
        let mut by_file = DeadByFile::new();
        for row in died {
            let (number, position) = self.place_of(row)?;
            by_file.entry(number).or_default().push(position);
        }
        Ok(by_file)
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
        mut died: DeadByFile,
        new: &mut NewFiles,
        counts: &mut CompactionCounts,
    ) -> Result<()> {
        let (mut dying, mut vectors): (Vec<&AddFile>, Vec<DeletionVector>) = Default::default();
        for (number, Written { file, rows, .. }) in self.written.iter().enumerate() {
            let dead = died.remove(&number).unwrap_or_default();
            let named = FileRef::data(file.path.as_str());
            if let Some(places) = &mut new.dead {
                dead.iter().for_each(|row| places.add(&named, *row));
            }
            let live = u64::from(*rows).saturating_sub(dead.len() as u64);
            if live == 0 {
                new.unused.push(file.relative_path()?);
                continue;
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
        new.standing_count = counts.rows;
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
        let Some(merged) = &self.tombstones else {
            return Ok(());
        };
        if let Some(dead) = new.dead.as_mut().filter(|_| merged.is_overtaken(table)) {
            // Its file repeats tombstones that another job has moved, so only the data files are committed.
            merged.discard(dead);
            new.unused
                .extend(merged.written.iter().map(|file| file.path.clone()));
            return Ok(());
        }
        let standing = match &mut new.dead {
            Some(dead) => merged.find_dead(table, dead).await?,
            None => merged.written.as_ref().map_or(0, |file| file.rows),
        };
        new.standing_count += standing;
        counts.state_files_merged = merged.inputs.len() as u64;
        let files = merged.replace_in(&table.states.files, standing > 0);
        new.states = Some(files).filter(|files| *files != table.states.files);
        let dropped = merged.written.iter().filter(|_| standing == 0);
        new.unused.extend(dropped.map(|file| file.path.clone()));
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
