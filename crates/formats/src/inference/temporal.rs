//! Recognizes the notations of dates and times that PostgreSQL reads without losing anything.

/// The values of option `dates`.
pub const ORDERS: [&str; 3] = ["dmy", "mdy", "ymd"];
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// PostgreSQL keeps microseconds.
pub const MAX_FRACTION_DIGITS: usize = 6;

/// Year, month and day.
type Day = (u32, u32, u32);

pub struct Moment {
    /// The date under each of the [`ORDERS`]. `None` for a time of day.
    pub readings: Option<[Option<Day>; 3]>,
    pub has_time: bool,
    pub has_zone: bool,
}

/// A text around its time of day. Nothing is validated.
pub struct Parts<'a> {
    /// With the separator before the time.
    pub date: &'a str,
    pub clock: &'a str,
    pub fraction: &'a str,
    pub has_meridiem: bool,
    pub zone: &'a str,
}

impl<'a> Parts<'a> {
    /// `None` without a colon.
    pub fn split(text: &'a str) -> Option<Self> {
        let date = text[..text.find(':')?].trim_end_matches(|c: char| c.is_ascii_digit());
        let (clock, rest) = split_while(&text[date.len()..], |byte| byte.is_ascii_digit() || *byte == b':');
        let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), |rest| split_while(rest, u8::is_ascii_digit));
        let rest = rest.trim_start();
        let after_meridiem = ["AM", "PM", "am", "pm"].iter().find_map(|word| rest.strip_prefix(word));
        let zone = after_meridiem.unwrap_or(rest).trim_start();
        Some(Self { date, clock, fraction, has_meridiem: after_meridiem.is_some(), zone })
    }

    pub fn fraction_digits(&self) -> usize {
        self.fraction.trim_end_matches('0').len()
    }

    fn has_valid_clock(&self) -> bool {
        let mut numbers = self.clock.split(':');
        let hours = if self.has_meridiem { 1..=12 } else { 0..=23 };
        let is_sixtieth = |text: &str| number(text, 2, 2).is_some_and(|value| value < 60);
        numbers.next().and_then(|text| number(text, 1, 2)).is_some_and(|hour| hours.contains(&hour))
            && numbers.next().is_some_and(is_sixtieth)
            && numbers.next().map_or(self.fraction.is_empty(), is_sixtieth)
            && numbers.next().is_none()
            && self.fraction_digits() <= MAX_FRACTION_DIGITS
    }

    fn has_valid_zone(&self) -> bool {
        let Some(offset) = self.zone.strip_prefix(['+', '-']) else { return matches!(self.zone, "Z" | "UTC" | "GMT") };
        let Some((hours, minutes)) = offset.split_once(':').or(offset.split_at_checked(2)) else { return false };
        number(hours, 2, 2).is_some_and(|hours| hours <= 15)
            && (offset.len() == 2 || number(minutes, 2, 2).is_some_and(|minutes| minutes < 60))
    }
}

pub fn parse(text: &str) -> Option<Moment> {
    let Some(parts) = Parts::split(text) else {
        return Some(Moment { readings: Some(date(text)?), has_time: false, has_zone: false });
    };
    let has_zone = !parts.zone.is_empty();
    if !parts.has_valid_clock() || has_zone && !parts.has_valid_zone() {
        return None;
    }
    let readings = match parts.date.strip_suffix('T') {
        _ if parts.date.is_empty() => None,
        Some(iso) if iso.find('-') == Some(4) => Some(date(iso)?),
        _ => Some(date(parts.date.strip_suffix(' ')?)?),
    };
    Some(Moment { readings, has_time: true, has_zone })
}

fn date(text: &str) -> Option<[Option<Day>; 3]> {
    let readings =
        if text.bytes().any(|byte| byte.is_ascii_alphabetic()) { [with_month_name(text); 3] } else { numeric(text)? };
    readings.iter().any(Option::is_some).then_some(readings)
}

fn numeric(text: &str) -> Option<[Option<Day>; 3]> {
    let separator = text.chars().find(|c| matches!(c, '-' | '/' | '.'))?;
    let (first, rest) = text.split_once(separator)?;
    let (second, third) = rest.split_once(separator)?;
    let (a, b, c) = (number(first, 1, 4)?, number(second, 1, 2)?, number(third, 1, 4)?);
    // `1.2.10` is more likely a version, and `3-1-10` a score.
    let is_padded = first.len() == 2 && second.len() == 2;
    match (first.len(), third.len()) {
        (4, 1 | 2) if separator != '.' || second.len() == 2 && third.len() == 2 => Some([valid(a, b, c); 3]),
        (1 | 2, 4) => Some([valid(c, b, a), valid(c, a, b), None]),
        (1 | 2, 2) if separator == '/' || is_padded => {
            let year_first = valid(2000 + a, b, c).filter(|_| first.len() == 2);
            Some([valid(2000 + c, b, a), valid(2000 + c, a, b), year_first])
        }
        _ => None,
    }
}

/// `Jan 5 2020`, `January 5, 2020`, `5 Jan 2020` or `05-Jan-2020`.
fn with_month_name(text: &str) -> Option<Day> {
    let (rest, year) = text.rsplit_once([' ', '-'])?;
    let separator = char::from(text.as_bytes()[rest.len()]);
    let (first, second) = rest.strip_suffix(',').filter(|_| separator == ' ').unwrap_or(rest).split_once(separator)?;
    let (name, day) = if number(first, 1, 2).is_some() { (second, first) } else { (first, second) };
    let is_named = |month: &&str| name.eq_ignore_ascii_case(month) || name.eq_ignore_ascii_case(&month[..3]);
    valid(number(year, 4, 4)?, MONTHS.iter().position(is_named)? as u32 + 1, number(day, 1, 2)?)
}

fn valid(year: u32, month: u32, day: u32) -> Option<Day> {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let days = match month {
        2 => 28 + u32::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    (year > 0 && (1..=days).contains(&day)).then_some((year, month, day))
}

fn number(text: &str, min_digits: usize, max_digits: usize) -> Option<u32> {
    let fits = (min_digits..=max_digits).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| fits)
}

/// `belongs` must hold only for ASCII.
fn split_while(text: &str, belongs: fn(&u8) -> bool) -> (&str, &str) {
    text.split_at(text.bytes().take_while(belongs).count())
}
