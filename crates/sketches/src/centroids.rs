//! The centroids of a t-digest: merging and compression (Dunning and Ertl, Computing extremely accurate quantiles using t-digests, 2019).
//!
//! `tdigest` clusters new values. Its own merge does not preserve equal values and has a higher error: see docs/internals/sketches.md.

/// Stands for `weight` adjacent values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Centroid {
    pub mean: f64,
    pub weight: f64,
    /// All of its values equal the mean.
    pub is_exact: bool,
}

/// Clusters ascending, finite values for a digest of `size` centroids. Twice as many leave [`merge`] a choice of boundaries.
pub fn cluster(sorted: Vec<f64>, size: usize) -> Vec<Centroid> {
    let digest = tdigest::TDigest::new_with_size(2 * size).merge_sorted(sorted);
    let convert =
        |one: &tdigest::Centroid| Centroid { mean: one.mean(), weight: one.weight(), is_exact: one.weight() == 1.0 };
    digest.centroids().iter().map(convert).collect()
}

/// Merges two ascending sequences into at most `size` centroids. Nothing is lost while there are no more distinct values than that.
pub fn merge(
    ours: &[Centroid],
    theirs: impl ExactSizeIterator<Item = Centroid>,
    total: f64,
    size: usize,
) -> Vec<Centroid> {
    let mut merged: Vec<Centroid> = Vec::with_capacity(ours.len() + theirs.len());
    let mut push = |next: Centroid| match merged.last_mut() {
        Some(last) if last.mean == next.mean && last.is_exact && next.is_exact => last.weight += next.weight,
        _ => merged.push(next),
    };
    let mut ours = ours;
    for next in theirs {
        while let [first, rest @ ..] = ours
            && first.mean <= next.mean
        {
            push(*first);
            ours = rest;
        }
        push(next);
    }
    ours.iter().copied().for_each(push);
    // Greedy compression leaves between one and two centroids for each step of the scale.
    let mut steps = size as f64 * 0.75;
    while merged.len() > size {
        compress(&mut merged, total, steps);
        steps *= 0.9;
    }
    // A copy has no spare capacity.
    merged.as_slice().to_vec()
}

/// The quantile at which a centroid must end that starts at `start`. Centroids are smaller in the tails.
fn quantile_limit(start: f64, step: f64) -> f64 {
    let scale = step + if start < 0.5 { (start / 2.0).sqrt() } else { 1.0 - ((1.0 - start).max(0.0) / 2.0).sqrt() };
    match scale {
        ..0.5 => 2.0 * scale * scale,
        ..1.0 => 1.0 - 2.0 * (1.0 - scale) * (1.0 - scale),
        _ => f64::INFINITY,
    }
}

fn compress(centroids: &mut Vec<Centroid>, total: f64, steps: f64) {
    let (mut read, mut written, mut before) = (0, 0, 0.0);
    // Sums are scaled so that they cannot overflow.
    let (share, step) = (total.recip(), steps.recip());
    while let Some(&first) = centroids.get(read) {
        let limit = quantile_limit(before * share, step) * total - before;
        let (mut weight, mut sum, mut last) = (first.weight, first.mean * (first.weight * share), first.mean);
        read += 1;
        while let Some(next) = centroids.get(read).filter(|next| weight + next.weight <= limit) {
            (weight, sum, last) = (weight + next.weight, sum + next.mean * (next.weight * share), next.mean);
            read += 1;
        }
        let mean = (sum * (total / weight)).max(first.mean).min(last);
        centroids[written] = Centroid { mean, weight, is_exact: first.is_exact && weight == first.weight };
        (written, before) = (written + 1, before + weight);
    }
    centroids.truncate(written);
}
