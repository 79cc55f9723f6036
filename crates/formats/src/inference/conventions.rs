//! Settles what all columns share: the NULL marker, the decimal separator and the order of day and month.
//!
//! One column's values can decide for the others. Each result becomes an option, so that later rows are read alike.

use super::numbers::Mark;
use super::profile::{Class, NULL_MARKERS, Profile};
use super::temporal::ORDERS;
use super::{Error, FieldSet};
use serde_json::{Map, Value};

const DECIMAL_HINT: &str = r#"Set option "decimal" to "." or ",", or make the column text with option "types"."#;
const DATES_HINT: &str = r#"Set option "dates" to "dmy", "mdy" or "ymd", or make the column text with option "types"."#;

/// The index of the marker that appears most often among numbers, dates, times and UUIDs.
pub fn null_marker(fields: &FieldSet) -> Option<usize> {
    let count = |marker: usize, is_counted: fn(Class) -> bool| -> usize {
        let counted = fields.profiles().filter(|profile| is_counted(profile.class_without_markers()));
        counted.map(|profile| profile.markers[marker]).sum()
    };
    if count(0, |_| true) > 0 {
        return Some(0);
    }
    // Among yes and no, `None` may be a third answer.
    let is_evidence = |class: Class| class.is_typed() && class != Class::Boolean;
    let marker = (0..NULL_MARKERS.len()).max_by_key(|marker| count(*marker, is_evidence))?;
    // Where empty fields are the missing values, `NA` among strings may be Namibia.
    let may_be_text = count(marker, |class| class == Class::Text) > 0 && fields.profiles().any(|it| it.has_null);
    (count(marker, is_evidence) > 0 && !may_be_text).then_some(marker)
}

pub fn settle_decimal(columns: &[(&str, &Profile)], options: &mut Map<String, Value>) -> Result<Mark, Error> {
    if let Some(given) = options.get("decimal") {
        return Ok(if given == "," { Mark::Comma } else { Mark::Point });
    }
    let numbers = || columns.iter().filter_map(|(name, profile)| Some((*name, profile.numbers()?)));
    let proofs = |mark| numbers().filter_map(move |(name, numbers)| Some((name, numbers.proof(mark)?)));
    let ambiguous = |(name, value): (&str, &str), why: &str| Error::Ambiguous {
        detail: format!("column \"{name}\" has the value \"{value}\", {why}"),
        hint: DECIMAL_HINT,
    };
    let delimiter = options.get("delimiter").and_then(Value::as_str);
    let mark = match (proofs(Mark::Point).next(), proofs(Mark::Comma).next()) {
        (None, Some(example)) if delimiter == Some(",") => {
            return Err(ambiguous(example, "which may be a number with a decimal comma, or a list"));
        }
        (None, Some(_)) => Mark::Comma,
        (Some(_), Some(example)) if delimiter != Some(",") => {
            return Err(ambiguous(example, "but other columns have a decimal point"));
        }
        (Some(_), _) => Mark::Point,
        (None, None) => {
            let points_may_group = delimiter == Some(";");
            let mut examples = numbers().filter_map(|(name, it)| Some((name, it.ambiguous(points_may_group)?)));
            return match examples.next() {
                Some(example) => Err(ambiguous(example, "whose separator may mark thousands or a fraction")),
                None => Ok(Mark::Point),
            };
        }
    };
    options.insert("decimal".into(), mark.character().to_string().into());
    Ok(mark)
}

pub fn settle_dates(columns: &[(&str, &Profile)], options: &mut Map<String, Value>) -> Result<(), Error> {
    let dates = || columns.iter().filter_map(|(name, profile)| Some((*name, profile.dates()?)));
    let counterexample =
        |order: usize| dates().find_map(|(name, dates)| Some((name, dates.counterexamples[order].as_deref()?)));
    let error = |(name, value): (&str, &str), why: &str| Error::Ambiguous {
        detail: format!("column \"{name}\" has the value \"{value}\", {why}"),
        hint: DATES_HINT,
    };
    if let Some(order) = ORDERS.iter().position(|order| options.get("dates").is_some_and(|given| given == order)) {
        let why = format!("which is not a date in the order {}", ORDERS[order]);
        return counterexample(order).map_or(Ok(()), |example| Err(error(example, &why)));
    }
    let possible: Vec<_> = (0..ORDERS.len()).filter(|order| counterexample(*order).is_none()).collect();
    let (example, why) = match possible[..] {
        [order] => {
            options.insert("dates".into(), ORDERS[order].into());
            return Ok(());
        }
        [] => (counterexample(0), "but another column has its dates in another order"),
        _ => (
            dates().find_map(|(name, dates)| Some((name, dates.ambiguous.as_deref()?))),
            "and no sampled value shows the order of day, month and year",
        ),
    };
    example.map_or(Ok(()), |example| Err(error(example, why)))
}
