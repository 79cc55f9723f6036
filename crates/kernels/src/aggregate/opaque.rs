//! Keys that only their type's functions can hash and compare, such as `jsonb`, arrays and `citext`.

use super::{Equality, Interner};

/// The cache may always take this much.
const MIN_CACHE_BYTES: usize = 1 << 20;

/// A type and a collation, with callbacks that take unaligned values.
#[derive(Debug, Clone, Copy)]
pub struct Opaque {
    pub type_oid: u32,
    pub collation: u32,
    pub hash: fn(&Opaque, &[u8]) -> u32,
    pub equal: fn(&Opaque, &[u8], &[u8]) -> bool,
}

impl PartialEq for Opaque {
    fn eq(&self, other: &Self) -> bool {
        (self.type_oid, self.collation) == (other.type_oid, other.collation)
    }
}

impl Eq for Opaque {}

#[derive(Debug, Clone, Copy)]
pub struct Image {
    pub hash: u64,
    /// The interned value that it equals, once that is known.
    pub number: Option<u32>,
}

/// Caches the results of the callbacks for each distinct byte image.
#[derive(Debug)]
pub struct ImageCache {
    images: Interner,
    entries: Vec<Image>,
}

impl ImageCache {
    pub fn new() -> Self {
        Self { images: Interner::new(Equality::Whole), entries: Vec::new() }
    }

    pub fn memory(&self) -> usize {
        self.images.memory() + self.entries.capacity() * size_of::<Image>()
    }

    /// The entry of a value, unless memory is short. The cache is emptied when it is large compared with the `interned` bytes.
    pub fn entry(&mut self, value: &[u8], interned: usize, hash: impl FnOnce() -> u64) -> Option<&mut Image> {
        if let Some(known) = self.images.find(value) {
            return self.entries.get_mut(known as usize);
        }
        if self.memory() > MIN_CACHE_BYTES + 4 * interned {
            *self = Self::new();
        }
        let image = Image { hash: hash(), number: None };
        self.entries.try_reserve(1).ok()?;
        self.images.number(value).ok()?;
        self.entries.push(image);
        self.entries.last_mut()
    }
}
