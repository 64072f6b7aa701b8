//! Compiled patterns, so that a pattern is not compiled again for each row.

use std::rc::Rc;

use datafusion_common::Result;

const ENTRIES_MAX: usize = 16;

/// The most recently compiled patterns of one thread.
#[derive(Debug)]
pub(super) struct Cache<T>(Vec<(String, Rc<T>)>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Cache<T> {
    pub(super) fn get(
        &mut self,
        pattern: &str,
        compile: &dyn Fn(&str) -> Result<T>,
    ) -> Result<Rc<T>> {
        if let Some((_, compiled)) = self.0.iter().find(|(known, _)| known == pattern) {
            return Ok(Rc::clone(compiled));
        }
        let compiled = Rc::new(compile(pattern)?);
        self.0.truncate(ENTRIES_MAX - 1);
        self.0.insert(0, (pattern.to_owned(), Rc::clone(&compiled)));
        Ok(compiled)
    }
}
