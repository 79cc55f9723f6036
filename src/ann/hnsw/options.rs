//! Options of CREATE INDEX ... WITH.

use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::index::reloptions::{self, IntOption};

const M: IntOption = IntOption {
    name: c"m",
    description: c"Maximum number of connections per node (doubled in layer 0)",
    default: 16,
    min: 2,
    max: 100,
};
const EF_CONSTRUCTION: IntOption = IntOption {
    name: c"ef_construction",
    description: c"Size of the candidate list during graph construction",
    default: 64,
    min: 4,
    max: 1000,
};
pub const OPTIONS: [IntOption; 2] = [M, EF_CONSTRUCTION];

pub struct Options {
    /// For the next build; an existing index has its own value in the metapage.
    pub m: usize,
    pub ef_construction: usize,
}

impl Options {
    pub fn of(index: Rel) -> Self {
        let [m, ef_construction] = reloptions::values(index, &OPTIONS);
        Self { m: m as usize, ef_construction: ef_construction as usize }
    }

    /// Only a build checks the options against each other, so that ALTER INDEX can change them one at a time.
    pub fn for_build(index: Rel) -> Self {
        let options = Self::of(index);
        if options.ef_construction < 2 * options.m {
            OrochiError::InvalidOption {
                what: format!("ef_construction of index \"{}\" must be at least twice m", index.name()),
                hint: format!("Set ef_construction to {} or more.", 2 * options.m),
            }
            .raise();
        }
        options
    }
}
