//! Rewrites values that a type's input function would refuse or misread: epoch numbers, and Debezium's encodings without a schema.

use super::config::Config;
use super::epoch::{self, Number, Unit};
use super::logical_types;
use crate::pg::catalog::columns::Type;
use crate::pg::{catalog, pg_sys};
use crate::pipelines::message::{LoadError, Scope};
use std::borrow::Cow;

const DATETIME_OVERFLOW: &str = "22008";
/// A number with this many digits cannot be a date such as 20250131.
const MIN_EPOCH_DIGITS: usize = 9;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Timestamp,
    Date,
    Time,
    Interval,
    Numeric,
    Bytes,
    Json,
    Verbatim,
}

pub struct Coercion {
    class: Class,
    is_array: bool,
    is_debezium: bool,
    own_unit: Option<Unit>,
    common_unit: Option<Unit>,
}

impl Coercion {
    pub fn new(name: &str, kind: Type, config: &Config) -> Self {
        let base = kind.base().oid;
        let element = Some(catalog::element_type(base)).filter(|element| *element != pg_sys::InvalidOid);
        let (is_array, is_debezium) = (element.is_some(), config.is_debezium);
        let class = match element.map_or(base, catalog::base_type) {
            pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID => Class::Timestamp,
            pg_sys::DATEOID => Class::Date,
            pg_sys::TIMEOID => Class::Time,
            pg_sys::INTERVALOID => Class::Interval,
            pg_sys::NUMERICOID if is_debezium && !is_array => Class::Numeric,
            pg_sys::BYTEAOID if is_debezium => Class::Bytes,
            pg_sys::JSONOID | pg_sys::JSONBOID if is_debezium && !is_array => Class::Json,
            _ => Class::Verbatim,
        };
        Self { class, is_array, is_debezium, own_unit: config.epochs.get(name).copied(), common_unit: config.epoch }
    }

    pub fn is_temporal(&self) -> bool {
        matches!(self.class, Class::Timestamp | Class::Date | Class::Time | Class::Interval)
    }

    #[inline]
    pub fn apply<'a>(&self, text: &'a str) -> Result<Cow<'a, str>, Box<LoadError>> {
        Ok(match self.class {
            Class::Verbatim => text.into(),
            _ if self.is_array => self.array(text)?.into(),
            _ => self.scalar(text)?.map_or(text.into(), Cow::Owned),
        })
    }

    /// Numbers and base64 contain none of an array literal's punctuation, so splitting at it finds them.
    fn array(&self, literal: &str) -> Result<String, Box<LoadError>> {
        let (mut result, mut start, mut is_quoted) = (String::new(), 0, false);
        for (index, punctuation) in literal.match_indices(['{', '}', ',', '"']) {
            if is_quoted && punctuation != "\"" {
                continue;
            }
            let element = &literal[start..index];
            let is_value = is_quoted || !matches!(element.trim(), "" | "NULL");
            match is_value.then(|| self.scalar(element)).transpose()?.flatten() {
                Some(rewritten) => result += &rewritten.replace('\\', "\\\\"),
                None => result += element,
            }
            result += punctuation;
            is_quoted ^= punctuation == "\"";
            start = index + 1;
        }
        Ok(result + &literal[start..])
    }

    /// `None` if the value stays as it is.
    fn scalar(&self, text: &str) -> Result<Option<String>, Box<LoadError>> {
        Ok(match self.class {
            Class::Numeric if text.starts_with('{') => logical_types::variable_scale_decimal(text),
            Class::Numeric if text.parse::<f64>().is_err() && logical_types::base64(text).is_some() => {
                return Err(LoadError::invalid(
                    "cannot decode a binary decimal without its schema: enable the converter's schemas, or set decimal.handling.mode to string",
                ));
            }
            Class::Numeric | Class::Verbatim => None,
            Class::Bytes => logical_types::base64(text).map(|bytes| logical_types::bytea(&bytes)),
            Class::Json => serde_json::from_str::<String>(text)
                .ok()
                .filter(|inner| serde_json::from_str::<serde::de::IgnoredAny>(inner).is_ok()),
            _ => match Number::parse(text.trim_ascii()) {
                Some(number) => self.temporal(text.trim_ascii(), number)?,
                None => None,
            },
        })
    }

    fn temporal(&self, text: &str, number: Number) -> Result<Option<String>, Box<LoadError>> {
        let is_duration = matches!(self.class, Class::Time | Class::Interval);
        if let Some(infinity) = logical_types::infinity(text).filter(|_| self.is_debezium && !is_duration) {
            return Ok(Some(infinity.into()));
        }
        let digits = text.trim_start_matches('-').bytes().take_while(u8::is_ascii_digit).count();
        let is_long = digits >= MIN_EPOCH_DIGITS || text.contains(['e', 'E']);
        // YYYYMMDD, YYMMDD and YYYY.DDD, which PostgreSQL documents.
        let is_date = !text.starts_with('-') && matches!((digits, text.len()), (8, 8) | (6, 6) | (4, 8));
        let unit = self.own_unit.or(match self.class {
            Class::Date if self.is_debezium => Some(Unit::Days),
            Class::Interval if self.is_debezium => Some(Unit::Microseconds),
            Class::Date => self.common_unit.filter(|unit| *unit == Unit::Days || !is_date),
            _ => self.common_unit.filter(|_| self.is_debezium || !is_duration),
        });
        let Some(unit) = unit else {
            if !self.is_debezium && (is_duration || is_date) {
                return Ok(None);
            }
            let message = format!(
                "the number {text} is not a time unless option \"epoch\" gives its unit: s, ms, us, ns or days since 1970"
            );
            let scope = if is_long || self.is_debezium { Scope::Origin } else { Scope::Message };
            return Err(LoadError::rejected(DATETIME_OVERFLOW, message).with_scope(scope));
        };
        match number.microseconds(unit) {
            Some(time) if is_duration => Ok(Some(epoch::time(time))),
            Some(time) if epoch::PLAUSIBLE.contains(&time) => Ok(Some(epoch::timestamp(time))),
            _ => Err(LoadError::rejected(
                DATETIME_OVERFLOW,
                format!("{text} is outside the years 1 to 9999: check the unit in option \"epoch\""),
            )),
        }
    }
}
