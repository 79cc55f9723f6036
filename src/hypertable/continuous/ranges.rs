//! Sets of ticks, which tables store as `int8multirange`. The extreme ticks stand for unbounded ends. Free of PostgreSQL.

use crate::hypertable::span::Span;
use std::fmt;

/// Sorted spans that neither overlap nor touch.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Ranges(Vec<Span>);

impl FromIterator<Span> for Ranges {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        let mut spans: Vec<_> = spans.into_iter().filter(|span| span.first <= span.last).collect();
        spans.sort_by_key(|span| span.first);
        spans.dedup_by(|next, kept| {
            let touches = next.first <= kept.last.saturating_add(1);
            if touches {
                kept.last = kept.last.max(next.last);
            }
            touches
        });
        Self(spans)
    }
}

impl From<Span> for Ranges {
    fn from(span: Span) -> Self {
        Self::from_iter([span])
    }
}

/// All ticks before `end`.
pub fn below(end: i64) -> Span {
    end.checked_sub(1).map_or(Span::NONE, |last| Span { first: i64::MIN, last })
}

impl Ranges {
    /// Reads the output of `int8multirange`.
    pub fn parse(text: &str) -> Self {
        let bounds = text.split(')').filter_map(|range| range.trim_start_matches(['{', ',']).get(1..)?.split_once(','));
        let span = |(first, end): (&str, &str)| {
            Span { first: first.parse().unwrap_or(i64::MIN), last: i64::MAX }.and(end.parse().map_or(Span::ALL, below))
        };
        bounds.map(span).collect()
    }

    pub fn spans(&self) -> impl DoubleEndedIterator<Item = Span> + '_ {
        self.0.iter().copied()
    }

    /// The tick after the last one.
    pub fn end(&self) -> Option<i64> {
        self.0.last().map(|span| span.last.saturating_add(1))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, tick: i64) -> bool {
        self.overlaps(Span { first: tick, last: tick })
    }

    pub fn overlaps(&self, other: Span) -> bool {
        self.0.get(self.0.partition_point(|span| span.last < other.first)).is_some_and(|span| span.first <= other.last)
    }

    pub fn complement(&self) -> Self {
        let firsts = [Some(i64::MIN)].into_iter().chain(self.spans().map(|span| span.last.checked_add(1)));
        let lasts = self.spans().map(|span| span.first.checked_sub(1)).chain([Some(i64::MAX)]);
        firsts.zip(lasts).filter_map(|(first, last)| Some(Span { first: first?, last: last? })).collect()
    }

    pub fn union(&self, other: &Self) -> Self {
        self.spans().chain(other.spans()).collect()
    }

    pub fn minus(&self, other: &Self) -> Self {
        self.complement().union(other).complement()
    }

    pub fn intersection(&self, other: &Self) -> Self {
        self.minus(&other.complement())
    }

    pub fn within(&self, window: Span) -> Self {
        self.spans().map(|span| span.and(window)).collect()
    }

    /// A superset with at most `limit` spans, for which the smallest gaps are closed.
    pub fn coarsened(&self, limit: usize) -> Self {
        let mut gaps: Vec<_> =
            self.0.windows(2).map(|pair| Span { first: pair[0].last, last: pair[1].first }).collect();
        gaps.sort_by_key(|gap| gap.last.abs_diff(gap.first));
        self.spans().chain(gaps.into_iter().take(self.0.len().saturating_sub(limit))).collect()
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = |tick: Option<i64>| tick.map(|tick| tick.to_string()).unwrap_or_default();
        let range = |Span { first, last }| {
            format!("[{},{})", bound((first > i64::MIN).then_some(first)), bound(last.checked_add(1)))
        };
        write!(f, "{{{}}}", self.spans().map(range).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn set_operations_keep_unbounded_ends() {
        let ranges = Ranges::parse("{(,-5),[0,10),[12,)}");
        assert_eq!(ranges.complement().to_string(), "{[-5,0),[10,12)}");
        assert_eq!(ranges.coarsened(2).to_string(), "{[,-5),[0,)}");
        assert_eq!(ranges.minus(&ranges), Ranges::parse("{}"));
        assert_eq!(ranges.union(&ranges.complement()), Ranges::from(Span::ALL));
        assert!(ranges.contains(9) && !ranges.contains(10) && ranges.contains(i64::MAX));
    }
}
