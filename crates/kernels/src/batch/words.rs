//! A column's machine words, either owned or borrowed from a vector.

use orochi_encoding::Vector;
use std::ops::Deref;
use std::rc::Rc;

/// Values of eight bytes.
#[derive(Debug, Clone)]
pub struct Words(Storage);

#[derive(Debug, Clone)]
enum Storage {
    Own(Vec<i64>),
    /// One whose values [`lying_in`] finds.
    Vector(Rc<Vector>),
}

impl Words {
    pub(super) fn are_moderate_floats(&self) -> bool {
        matches!(&self.0, Storage::Vector(vector) if vector.has_only_moderate_floats())
    }

    /// The values of a vector without a copy, of numerics the integers that they are made of; gives it back if they do not have eight bytes each.
    pub fn shared(vector: Rc<Vector>) -> Result<Self, Rc<Vector>> {
        match lying_in(&vector) {
            Some(_) => Ok(Self(Storage::Vector(vector))),
            None => Err(vector),
        }
    }
}

impl From<Vec<i64>> for Words {
    fn from(words: Vec<i64>) -> Self {
        Self(Storage::Own(words))
    }
}

impl FromIterator<i64> for Words {
    fn from_iter<T: IntoIterator<Item = i64>>(words: T) -> Self {
        Vec::from_iter(words).into()
    }
}

/// Loops take the slice first: where it lies is looked up each time.
impl Deref for Words {
    type Target = [i64];

    #[inline]
    fn deref(&self) -> &[i64] {
        match &self.0 {
            Storage::Own(words) => words,
            Storage::Vector(vector) => lying_in(vector).unwrap_or_default(),
        }
    }
}

#[inline]
fn lying_in(vector: &Vector) -> Option<&[i64]> {
    if let Some((integers, ..)) = vector.decimals() {
        return Some(integers);
    }
    let (data, 8) = vector.fixed()? else { return None };
    bytemuck::try_cast_slice(data.get(..vector.len() * 8)?).ok()
}
