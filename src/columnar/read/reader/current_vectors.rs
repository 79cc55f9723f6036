//! Decoded vectors per column: the current ones, and spare buffers for reuse.

use orochi_encoding::Vector;
use std::rc::Rc;

/// At most one vector of each column.
#[derive(Default)]
pub struct CurrentVectors(Vec<Option<Rc<Vector>>>);

impl CurrentVectors {
    pub fn get(&self, column: usize) -> Option<&Rc<Vector>> {
        self.0.get(column)?.as_ref()
    }

    pub fn take(&mut self, column: usize) -> Option<Rc<Vector>> {
        self.0.get_mut(column)?.take()
    }

    /// Stores or replaces the vector of a column.
    pub fn put(&mut self, column: usize, vector: Rc<Vector>) {
        if self.0.len() <= column {
            self.0.resize(column + 1, None);
        }
        if let Some(place) = self.0.get_mut(column) {
            *place = Some(vector);
        }
    }

    /// Stores a vector only if it is not shared, so that its memory can be reused.
    pub fn put_unused(&mut self, column: usize, vector: Rc<Vector>) {
        if Rc::strong_count(&vector) == 1 {
            self.put(column, vector);
        }
    }

    /// Moves the unshared vectors, and drops the others.
    pub fn move_unused(&mut self, to: &mut CurrentVectors) {
        for (column, vector) in self.0.iter_mut().enumerate() {
            if let Some(vector) = vector.take() {
                to.put_unused(column, vector);
            }
        }
    }
}
