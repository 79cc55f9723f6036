//! Numbers and dates in local notations, as spreadsheets write them. Ambiguous values are reported, never guessed.

/// Longer strings are left to the input function.
const MAX_NUMBER_BYTES: usize = 1000;

#[derive(Debug, PartialEq, Eq)]
pub enum Reading {
    /// The value in PostgreSQL's notation.
    Is(String),
    /// Not a local notation: the input function decides.
    Unchanged,
    Ambiguous,
    /// The input function might misread it.
    Invalid(&'static str),
}

/// Whether a number needs no rewriting.
#[inline]
pub fn is_plain_number(text: &str, allow_point: bool) -> bool {
    let (digits, mut allow_point) = (text.strip_prefix('-').unwrap_or(text), allow_point);
    digits.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.' && std::mem::take(&mut allow_point))
}

/// `12.0` or `1.2E+01` as `12`. Not `1.2E+11`, which is how spreadsheets round long identifiers, nor `1.000`.
pub fn integer(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.trim().split_once(['e', 'E']).unwrap_or((text.trim(), "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (shifted, rest) = fraction.split_at_checked(exponent.parse().ok()?)?;
    let may_be_thousands = fraction == "000" && exponent == "0" && whole.trim_start_matches('-').len() <= 3;
    let integer = format!("{whole}{shifted}");
    (rest.bytes().all(|byte| byte == b'0') && !may_be_thousands && integer.parse::<i64>().is_ok()).then_some(integer)
}

/// Replaces full-width digits, the typographic minus, and the accounting forms `(5)` and `5-`.
fn with_ascii_sign(text: &str) -> String {
    let narrow = |c: char| match c {
        '\u{2212}' => '-',
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - 0xfee0).unwrap_or(c),
        _ => c,
    };
    let text: String = text.chars().map(narrow).collect();
    let negated = text.strip_circumfix('(', ')').or(text.strip_suffix('-'));
    match negated {
        Some(digits) if digits.starts_with(|c: char| c.is_ascii_digit()) => format!("-{digits}"),
        _ => text,
    }
}

/// The number if `mark` is its decimal separator. The other mark, spaces and apostrophes may group thousands.
fn with_mark(text: &str, mark: char) -> Option<String> {
    let (number, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
    let digits = number.strip_prefix(['-', '+']).unwrap_or(number);
    let (whole, fraction) = digits.split_once(mark).unwrap_or((digits, ""));
    let is_between = |c: char| c != mark && matches!(c, '.' | ',' | ' ' | '\'' | '’' | '\u{a0}' | '\u{202f}');
    let groups: Vec<&str> = whole.split(is_between).collect();
    let are_thousands = groups.len() == 1
        || (1..=3).contains(&groups[0].len()) && groups[0] != "0" && groups[1..].iter().all(|group| group.len() == 3);
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let fits = are_thousands && groups.iter().all(|group| are_digits(group)) && are_digits(fraction);
    let sign = if number.starts_with('-') { "-" } else { "" };
    let fraction = if fraction.is_empty() { String::new() } else { format!(".{fraction}") };
    (fits && digits.len() > 1).then(|| format!("{sign}{}{fraction}{exponent}", groups.concat()))
}

/// Reads a number whose decimal separator is `mark`, if known. With `is_local`, a single point may group thousands.
pub fn number(written: &str, mark: Option<char>, is_local: bool) -> Reading {
    if written.len() > MAX_NUMBER_BYTES {
        return Reading::Unchanged;
    }
    let text = &with_ascii_sign(written.trim());
    let is_plain = !text.contains([',', ' ', '\'', '’', '\u{a0}', '\u{202f}']);
    if is_plain && text.matches('.').count() <= usize::from(!is_local && mark != Some(',')) {
        return if text == written { Reading::Unchanged } else { Reading::Is(text.clone()) };
    }
    let readings = match mark {
        Some(mark) => (with_mark(text, mark), None),
        None => (with_mark(text, '.'), with_mark(text, ',')),
    };
    match readings {
        (Some(one), Some(other)) if one != other => Reading::Ambiguous,
        (Some(number), _) | (None, Some(number)) => Reading::Is(number),
        (None, None) if mark == Some(',') && with_mark(text, '.').is_some() => Reading::Invalid("has no decimal comma"),
        (None, None) => Reading::Unchanged,
    }
}

/// Reads a date without knowing whether the day or the month comes first.
pub fn date(text: &str) -> Reading {
    let mut parts = text.trim().splitn(3, ['/', '.', '-']).map(str::trim_start);
    let mut part = || parts.next().filter(|text| text.len() <= 2).and_then(|text| text.parse::<u8>().ok());
    let (Some(first), Some(second), Some(rest)) = (part(), part(), parts.next()) else { return Reading::Unchanged };
    let (year, time) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    let (month, day) = (first.min(second), first.max(second));
    let is_possible = (1..=12).contains(&month) && day <= 31;
    match year.len() {
        0 | 1 => Reading::Unchanged,
        _ if first == second => Reading::Unchanged,
        // With two digits, the year may also come first.
        2 if is_possible || (1..=12).contains(&second) => Reading::Ambiguous,
        _ if !is_possible => Reading::Unchanged,
        4 if day > 12 => Reading::Is(format!("{year}-{month:02}-{day:02}{time}")),
        _ => Reading::Ambiguous,
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn numbers_of_all_countries_are_read() {
        for (text, mark, expected) in [
            ("1.234,50", None, Some("1234.50")),
            ("1,234.50", None, Some("1234.50")),
            ("0,99", None, Some("0.99")),
            ("-7,25", None, Some("-7.25")),
            ("1\u{a0}234", None, Some("1234")),
            ("1'234'567.5", None, Some("1234567.5")),
            ("1,234,567", None, Some("1234567")),
            ("1.000", Some(','), Some("1000")),
            ("1,000", Some('.'), Some("1000")),
            ("1,5E+05", Some(','), Some("1.5E+05")),
            ("12.50", None, Some("12.50")),
            ("0.125", None, Some("0.125")),
            ("(1.234,50)", None, Some("-1234.50")),
            ("7-", None, Some("-7")),
            ("\u{2212}１２", None, Some("-12")),
            ("12", None, None),
            ("n/a, 5", None, None),
            ("1,2,3", None, None),
            (",", None, None),
        ] {
            let expected = expected.map_or(Reading::Unchanged, |number| Reading::Is(number.into()));
            assert_eq!(number(text, mark, true), expected, "{text}");
        }
        assert_eq!(
            (number("1,000", None, false), number("1.000", None, true)),
            (Reading::Ambiguous, Reading::Ambiguous)
        );
        assert_eq!(
            (number("1.000", None, false), number("1.5", Some(','), false)),
            (Reading::Unchanged, Reading::Invalid("has no decimal comma"))
        );
    }

    #[test]
    fn only_exact_integers_are_rewritten() {
        assert_eq!(["12.0", "-1.20E+02"].map(integer), [Some("12".into()), Some("-120".into())]);
        assert_eq!(["12.5", "1.2E+11", "1.000", "1e-1", "."].map(integer), [const { None }; 5]);
    }

    #[test]
    fn ambiguous_dates_are_reported() {
        assert_eq!(date("31.1.2025 12:00"), Reading::Is("2025-01-31 12:00".into()));
        for text in ["03/02/2025", "3.2.25", "03-02-2025 12:00"] {
            assert_eq!(date(text), Reading::Ambiguous, "{text}");
        }
        for text in ["2025-03-02", "03/03/2025", "March 2", "10:11:12", "1.2", "99/98/2025"] {
            assert_eq!(date(text), Reading::Unchanged, "{text}");
        }
    }
}
