//! The state of `corr`, `covar_*` and `regr_*`. The Youngs-Cramer updates round as PostgreSQL's do.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Statistic {
    Correlation,
    PopulationCovariance,
    SampleCovariance,
    AverageX,
    AverageY,
    Intercept,
    Slope,
    RSquared,
    Sxx,
    Sxy,
    Syy,
}

/// The count, the sums of x and y, and the sums of the products xx, yy and xy of deviations.
pub type Sums = [f64; 6];

/// Returns false on overflow.
#[inline(always)]
pub fn add(sums: &mut Sums, y: f64, x: f64) -> bool {
    let [before, old_x, old_y, sxx, syy, sxy] = *sums;
    let (n, sx, sy) = (before + 1.0, old_x + x, old_y + y);
    if before == 0.0 {
        let [xx, yy] = [x, y].map(|value| if value.is_finite() { 0.0 } else { f64::NAN });
        *sums = [n, sx, sy, xx, yy, xx + yy];
        return true;
    }
    let (dx, dy, scale) = (x * n - sx, y * n - sy, 1.0 / (n * before));
    *sums = [n, sx, sy, sxx + dx * dx * scale, syy + dy * dy * scale, sxy + dx * dy * scale];
    (sx + sy + sums[3] + sums[4] + sums[5]).is_finite()
        || accept_infinities(sums, old_x.is_infinite() || x.is_infinite(), old_y.is_infinite() || y.is_infinite())
}

/// An infinite sum is an overflow unless its input was infinite.
#[cold]
fn accept_infinities(sums: &mut Sums, of_x: bool, of_y: bool) -> bool {
    let expected = [false, of_x, of_y, of_x, of_y, of_x || of_y];
    let is_valid = sums.iter().zip(expected).all(|(sum, expected)| expected || !sum.is_infinite());
    sums[3..].iter_mut().filter(|sum| sum.is_infinite()).for_each(|sum| *sum = f64::NAN);
    is_valid
}

/// Returns false on overflow.
pub fn merge(sums: &mut Sums, b: &Sums) -> bool {
    let a = *sums;
    if a[0] == 0.0 || b[0] == 0.0 {
        *sums = if a[0] == 0.0 { *b } else { a };
        return true;
    }
    let [dx, dy] = [1, 2].map(|sum| a[sum] / a[0] - b[sum] / b[0]);
    *sums = std::array::from_fn(|sum| a[sum] + b[sum]);
    for (sum, first, second) in [(3, dx, dx), (4, dy, dy), (5, dx, dy)] {
        sums[sum] += a[0] * b[0] * first * second / sums[0];
    }
    (0..6).all(|sum| !sums[sum].is_infinite() || a[sum].is_infinite() || b[sum].is_infinite())
}

pub fn result(&[n, sx, sy, sxx, syy, sxy]: &Sums, statistic: Statistic) -> Option<f64> {
    match statistic {
        _ if n == 0.0 => None,
        Statistic::Correlation => (sxx != 0.0 && syy != 0.0).then(|| sxy / (sxx * syy).sqrt()),
        Statistic::PopulationCovariance => Some(sxy / n),
        Statistic::SampleCovariance => (n > 1.0).then(|| sxy / (n - 1.0)),
        Statistic::AverageX => Some(sx / n),
        Statistic::AverageY => Some(sy / n),
        Statistic::Intercept => (sxx != 0.0).then(|| (sy - sx * sxy / sxx) / n),
        Statistic::Slope => (sxx != 0.0).then(|| sxy / sxx),
        Statistic::RSquared => (sxx != 0.0).then(|| if syy == 0.0 { 1.0 } else { sxy * sxy / (sxx * syy) }),
        Statistic::Sxx => Some(sxx),
        Statistic::Sxy => Some(sxy),
        Statistic::Syy => Some(syy),
    }
}
