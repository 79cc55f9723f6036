//! The time ranges that chunks cover.
//!
//! Time is counted in ticks here, whatever the type of the time column is (`key.rs`).

/// A range of ticks, including both ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    pub first: i64,
    pub last: i64,
}

impl Span {
    /// All ticks.
    pub const ALL: Self = Self { first: i64::MIN, last: i64::MAX };
    /// Has no tick.
    pub const NONE: Self = Self { first: 0, last: -1 };

    /// Whether a tick belongs to it.
    #[inline]
    pub fn has(self, tick: i64) -> bool {
        self.first <= tick && tick <= self.last
    }

    /// The intersection.
    pub fn and(self, other: Self) -> Self {
        Self { first: self.first.max(other.first), last: self.last.min(other.last) }
    }
}

/// The chunk or gap that contains a tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// A chunk, or a range that the default partition covers.
    Chunk(Span),
    /// A gap between chunks.
    Gap(Span),
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn spans_have_both_ends() {
        let span = Span { first: -1, last: 5 };
        assert!(span.has(-1) && span.has(5) && !span.has(6) && !Span::NONE.has(0));
        assert_eq!(span.and(Span { first: 3, last: 9 }), Span { first: 3, last: 5 });
    }
}
