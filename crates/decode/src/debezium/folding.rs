//! Remembers the shapes of recent lines, and shortens them.
//!
//! Much of an envelope never changes: the connector, its version, the table. Such values are folded into the text
//! around them, which is compared in one piece instead of being scanned.

use super::record::Record;
use super::schema::Schemas;
use super::shape::{Shape, Step};
use crate::plan::DecodePlan;
use crate::scan::{Malformed, Scanned, Scanner};

/// Shapes that are remembered: inserts, updates and deletes of a table have one each.
const SHAPES_MAX: usize = 8;

/// The shapes of the last lines.
#[derive(Debug, Default)]
pub(crate) struct Shapes {
    known: Vec<KnownShape>,
}

#[derive(Debug)]
struct KnownShape {
    shape: Shape,
    /// For each step: its value, if that can be folded and was the same in every line. Empty until the second line.
    constants: Vec<Option<Box<str>>>,
    folded: Option<Shape>,
}

impl Shapes {
    /// Reads a line that is an object into a record, whatever that held.
    pub(crate) fn read<'a>(
        &mut self,
        plan: &DecodePlan,
        schemas: &mut Schemas,
        line: &'a str,
        record: &mut Record<'a>,
    ) -> Scanned<()> {
        let mut read = |shape: &Shape| shape.read(plan, schemas, line, record).is_some();
        let mut known = self.known.iter();
        let found = known.rposition(|known| known.folded.as_ref().is_some_and(&mut read));
        let found = found.or_else(|| {
            let position = self.known.iter().rposition(|known| read(&known.shape))?;
            self.known.get_mut(position)?.observe(line);
            Some(position)
        });
        if let Some(position) = found {
            // Frequent shapes move to the end, where they are tried first and evicted last.
            if position + 1 < self.known.len() {
                self.known.swap(position, position + 1);
            }
            return Ok(());
        }
        let shape = Shape::of(plan, line)?;
        if !read(&shape) {
            return Err(Malformed);
        }
        if self.known.len() >= SHAPES_MAX {
            self.known.remove(0);
        }
        self.known.push(KnownShape {
            shape,
            constants: Vec::new(),
            folded: None,
        });
        Ok(())
    }
}

impl KnownShape {
    /// Folds the values that a line of this shape shares with the earlier ones.
    fn observe(&mut self, line: &str) {
        let mut scanner = Scanner::new(line);
        let values = self.shape.steps.iter().map(|(before, step)| {
            if !scanner.skip_text(before) || !step.has_value() {
                return None;
            }
            let start = scanner.position();
            let value = scanner.value().ok()?.0;
            let is_padded = start + value.len() < scanner.position();
            (step.can_fold() && !is_padded).then_some(value)
        });
        if self.constants.is_empty() {
            self.constants = values.map(|value| value.map(Box::from)).collect();
        } else {
            for (constant, value) in self.constants.iter_mut().zip(values) {
                constant.take_if(|constant| value != Some(constant));
            }
        }
        self.folded = Some(fold(&self.shape, &self.constants));
    }
}

/// A shape for those lines of `shape` that have these values.
fn fold(shape: &Shape, constants: &[Option<Box<str>>]) -> Shape {
    let mut steps = Vec::new();
    // The text since the last value that is scanned, and the constants in it.
    let (mut text, mut inside) = (String::new(), Vec::new());
    let last = [(&shape.end, None, &None)];
    let parts = shape.steps.iter().zip(constants);
    let parts = parts.map(|((before, step), constant)| (before, Some(step), constant));
    for (before, step, constant) in parts.chain(last) {
        text.push_str(before);
        if let (Some(step), Some(constant)) = (step, constant) {
            inside.push((step, text.len(), constant.len()));
            text.push_str(constant);
            continue;
        }
        let end = text.len();
        let folded = inside
            .drain(..)
            .filter_map(|(step, start, length)| step.folded(end - start, length));
        for step in folded.chain(step.cloned()) {
            steps.push((std::mem::take(&mut text).into(), step));
        }
    }
    Shape {
        steps,
        end: text.into(),
        signs: shape.signs,
    }
}

impl Step {
    fn has_value(&self) -> bool {
        !matches!(self, Self::RowStart | Self::RowEnd(_) | Self::SourceStart)
    }

    fn can_fold(&self) -> bool {
        matches!(self, Self::Part(_) | Self::Source(_) | Self::Skipped { .. })
    }

    /// What remains of this step if its value starts so many bytes before the cursor.
    fn folded(&self, back: usize, length: usize) -> Option<Self> {
        match *self {
            Self::Part(place) => Some(Self::FoldedPart(place, back, length)),
            Self::Source(place) => Some(Self::FoldedSource(place, back, length)),
            _ => None,
        }
    }
}
