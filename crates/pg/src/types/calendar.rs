//! The proleptic Gregorian calendar.

const DAYS_IN_400_YEARS: u32 = 146_097;

/// Year, month and day of a day counted from January 1, 2000. Year 0 is 1 BC.
///
/// Counts years from March 1, so that the leap day comes last (Neri and Schneider, Euclidean Affine Functions and Calendar Algorithms, 2022).
#[inline(always)]
pub fn date(day: i64) -> (i64, i64, i64) {
    let (day, cycle_days) = (day - 60, i64::from(DAYS_IN_400_YEARS));
    let quarter_days = 4 * day.rem_euclid(cycle_days) as u32 + 3;
    let (century, in_century) = (quarter_days / DAYS_IN_400_YEARS, (quarter_days % DAYS_IN_400_YEARS) | 3);
    let (year, since_march) = (100 * century + in_century / 1461, in_century % 1461 / 4);
    let (month, day_of_month) = ((5 * since_march + 461) / 153, (5 * since_march + 461) % 153 / 5 + 1);
    let next_year = u32::from(month > 12);
    (
        2000 + day.div_euclid(cycle_days) * 400 + i64::from(year + next_year),
        (month - 12 * next_year).into(),
        day_of_month.into(),
    )
}

/// The first day of a month, counted from January 1, 2000. Months outside 1 to 12 carry into the year.
#[inline(always)]
pub fn first_of_month(year: i64, month: i64) -> i64 {
    let (year, since_march) = (year - 2000 + (month - 3).div_euclid(12), (month - 3).rem_euclid(12));
    365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) + (153 * since_march + 2) / 5 + 60
}
