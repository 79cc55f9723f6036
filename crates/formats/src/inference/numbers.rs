//! What the numbers of a column say about its type and about the decimal separator.

use crate::locale::{self, Reading};

/// Spreadsheets and doubles keep 15 digits, so a longer integer in CSV is rarely a quantity.
const MAX_QUANTITY_DIGITS: usize = 15;
/// With a plus sign, an integer of this length is taken for a telephone number.
const MIN_TELEPHONE_DIGITS: usize = 7;
const MAX_EXPONENT: u32 = 324;
const MAX_NUMBER_BYTES: usize = 400;

/// A decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    Point,
    Comma,
}

impl Mark {
    pub fn character(self) -> char {
        if self == Self::Point { '.' } else { ',' }
    }
}

/// Whether a number would lose characters that matter, as `007` and `+4930123456` do.
pub fn is_identifier(text: &str) -> bool {
    let digits = text.trim_start_matches(['-', '+']).as_bytes();
    let has_leading_zero = matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X' | b'o' | b'O' | b'b' | b'B', ..]);
    has_leading_zero
        || text.starts_with('+') && digits.len() >= MIN_TELEPHONE_DIGITS && digits.iter().all(u8::is_ascii_digit)
}

/// The column as read with one separator.
#[derive(Debug, Clone, Default)]
struct Interpretation {
    has_failed: bool,
    has_fraction: bool,
    /// A value that only this separator explains.
    proof: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Numbers {
    /// By [`Mark`].
    interpretations: [Interpretation; 2],
    /// Values that the separators read differently: one with a point, and one with a comma.
    ambiguous: [Option<String>; 2],
    has_finite: bool,
    has_identifier: bool,
    /// `555 123 456`, `(5)` and `5-` count as numbers only among values with a separator.
    may_have_labels: bool,
}

impl Numbers {
    /// False if the text is no number with either separator.
    pub fn add_text(&mut self, text: &str) -> bool {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        if text == "NaN" || ["inf", "infinity"].iter().any(|word| unsigned.eq_ignore_ascii_case(word)) {
            self.require_fraction();
            return true;
        }
        if is_identifier(text) || text.len() > MAX_NUMBER_BYTES {
            return false;
        }
        if !unsigned.is_empty() && unsigned.bytes().all(|byte| byte.is_ascii_digit()) {
            self.has_finite = true;
            self.has_identifier |= unsigned.len() > MAX_QUANTITY_DIGITS;
            return true;
        }
        let readings = [read(text, Mark::Point), read(text, Mark::Comma)];
        match &readings {
            [None, None] => return false,
            [Some(one), Some(other)] if one != other => {
                self.ambiguous[usize::from(text.contains(','))].get_or_insert_with(|| text.into());
            }
            [Some(_), None] => self.prove(Mark::Point, text),
            // Points alone may also separate the parts of an address or a version.
            [None, Some(_)] if text.contains(',') => self.prove(Mark::Comma, text),
            _ => {}
        }
        for (interpretation, reading) in self.interpretations.iter_mut().zip(readings) {
            interpretation.has_failed |= reading.is_none();
            interpretation.has_fraction |= reading.is_some_and(|number| number.parse::<i64>().is_err());
        }
        self.has_finite = true;
        self.may_have_labels |= text.contains([' ', '(']) || text.ends_with('-');
        true
    }

    pub fn add_json(&mut self, raw: &str) {
        self.has_finite = true;
        if raw.parse::<i64>().is_err() {
            self.require_fraction();
        }
    }

    fn prove(&mut self, mark: Mark, text: &str) {
        self.interpretations[mark as usize].proof.get_or_insert_with(|| text.into());
    }

    fn require_fraction(&mut self) {
        self.interpretations.iter_mut().for_each(|interpretation| interpretation.has_fraction = true);
    }

    /// A value that needs this separator, if the separator fits all values.
    pub fn proof(&self, mark: Mark) -> Option<&str> {
        let interpretation = &self.interpretations[mark as usize];
        interpretation.proof.as_deref().filter(|_| !interpretation.has_failed)
    }

    /// A value whose meaning depends on the separator. Without `points_may_group`, `1.000` is not one.
    pub fn ambiguous(&self, points_may_group: bool) -> Option<&str> {
        let [with_point, with_comma] = &self.ambiguous;
        let fits_both = self.interpretations.iter().all(|interpretation| !interpretation.has_failed);
        with_comma.as_deref().or(with_point.as_deref().filter(|_| points_may_group)).filter(|_| fits_both)
    }

    /// `numeric` rather than `double precision`, which would round a later value with more digits.
    pub fn sql_type(&self, mark: Mark) -> &'static str {
        match &self.interpretations[mark as usize] {
            _ if !self.has_finite => "text",
            Interpretation { has_failed: true, .. } => "text",
            Interpretation { proof: None, .. } if self.may_have_labels => "text",
            Interpretation { has_fraction: true, .. } => "numeric",
            _ if self.has_identifier => "text",
            _ => "bigint",
        }
    }
}

/// The number in PostgreSQL's notation, as the CSV reader would rewrite it.
fn read(text: &str, mark: Mark) -> Option<String> {
    let standard = match locale::number(text, Some(mark.character()), mark == Mark::Comma) {
        Reading::Is(standard) => standard,
        Reading::Unchanged => text.into(),
        Reading::Ambiguous | Reading::Invalid(_) => return None,
    };
    let (mantissa, exponent) = standard.split_once(['e', 'E']).unwrap_or((&standard, "0"));
    let digits = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let is_number = digits.bytes().any(|byte| byte.is_ascii_digit())
        && !digits.starts_with('-')
        && !digits.ends_with('.')
        && locale::is_plain_number(digits, true)
        && exponent.parse::<i32>().is_ok_and(|exponent| exponent.unsigned_abs() <= MAX_EXPONENT);
    // Codes such as `12E3` have neither a fraction nor a signed exponent.
    let is_code = mantissa.len() < standard.len() && !digits.contains('.') && !exponent.starts_with(['-', '+']);
    (is_number && !is_code && !is_identifier(&standard)).then_some(standard)
}
