//! Arrays in local or shared memory.

use std::ops::Deref;

/// A list: this process's own, or one that several read and none changes any more.
#[derive(Debug)]
pub struct Cells<T: 'static> {
    own: Vec<T>,
    common: Option<&'static [T]>,
}

impl<T> Default for Cells<T> {
    fn default() -> Self {
        Self { own: Vec::new(), common: None }
    }
}

impl<T> From<Vec<T>> for Cells<T> {
    fn from(own: Vec<T>) -> Self {
        Self { own, common: None }
    }
}

impl<T> From<&'static [T]> for Cells<T> {
    fn from(common: &'static [T]) -> Self {
        Self { own: Vec::new(), common: Some(common) }
    }
}

impl<T> Deref for Cells<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self.common {
            Some(values) => values,
            None => &self.own,
        }
    }
}

impl<T> Cells<T> {
    /// This process's list, to be changed.
    #[inline]
    pub fn own(&mut self) -> &mut Vec<T> {
        self.common = None;
        &mut self.own
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        (self.own.capacity() + self.common.map_or(0, <[T]>::len)) * size_of::<T>()
    }
}
