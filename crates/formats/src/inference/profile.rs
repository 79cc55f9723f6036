//! Summarizes the sampled values of one field, and chooses the type that holds them all.

use super::numbers::{Mark, Numbers};
use super::temporal::{self, Moment};
use crate::json;

/// How databases, R, spreadsheets and Python write a missing value.
pub const NULL_MARKERS: [&str; 9] = ["\\N", "NA", "NULL", "null", "N/A", "n/a", "#N/A", "None", "nan"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Class {
    /// No value yet.
    #[default]
    Empty,
    Boolean,
    Number,
    Date,
    Time,
    Timestamp,
    TimestampTz,
    Uuid,
    Text,
    Json,
}

impl Class {
    pub fn is_typed(self) -> bool {
        !matches!(self, Self::Empty | Self::Text)
    }

    /// Times with and without a zone have no common type, since the missing zone is unknown.
    pub fn merge(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Empty, class) | (class, Self::Empty) => class,
            (Self::Json, _) | (_, Self::Json) => Self::Json,
            (Self::Date, Self::Timestamp) | (Self::Timestamp, Self::Date) => Self::Timestamp,
            _ => Self::Text,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Dates {
    /// For each of the [`temporal::ORDERS`], a value that rules it out.
    pub counterexamples: [Option<String>; 3],
    /// A value that two orders read differently.
    pub ambiguous: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Profile {
    /// Of the values other than blanks and markers.
    class: Class,
    numbers: Numbers,
    dates: Dates,
    /// Whether false and true have appeared. `f` or `NO` alone may mean something else.
    truth_values: [bool; 2],
    /// How often each of the [`NULL_MARKERS`] has appeared as a value.
    pub markers: [usize; NULL_MARKERS.len()],
    pub has_null: bool,
    has_blank: bool,
}

impl Profile {
    pub fn add_csv(&mut self, value: Option<&str>) {
        let Some(value) = value else {
            self.has_null = true;
            return;
        };
        let text = value.trim_ascii();
        if let Some(marker) = NULL_MARKERS.iter().position(|marker| *marker == value) {
            self.markers[marker] += 1;
        } else if text.is_empty() {
            self.has_blank = true;
        } else if self.class != Class::Text {
            let class = match self.boolean(text) {
                Some(class) => class,
                None if self.numbers.add_text(text) => Class::Number,
                None => self.string(text),
            };
            // The input function of uuid does not skip spaces.
            self.add(if class == Class::Uuid && text != value { Class::Text } else { class });
        }
    }

    /// Strings stay strings, unless they are dates, times or UUIDs.
    pub fn add_json(&mut self, raw: &str) {
        let class = match raw.as_bytes().first() {
            Some(b'n') | None => Class::Empty,
            Some(b'{' | b'[') => Class::Json,
            Some(b't' | b'f') => self.boolean(raw).unwrap_or(Class::Text),
            Some(b'"') if matches!(self.class, Class::Text | Class::Json) => Class::Text,
            Some(b'"') => json::string(raw).map_or(Class::Text, |text| self.string(&text)),
            Some(_) => {
                self.numbers.add_json(raw);
                Class::Number
            }
        };
        self.add(class);
    }

    /// Directory names follow no locale, so only integers and ISO dates are typed.
    pub fn add_partition_value(&mut self, value: Option<&str>) {
        let Some(text) = value else { return };
        let is_integer = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
        if is_integer || matches!(text, "true" | "false") || text.find('-') == Some(4) {
            self.add_csv(value);
        } else {
            self.add(Class::Text);
        }
    }

    fn add(&mut self, class: Class) {
        self.class = self.class.merge(class);
    }

    fn boolean(&mut self, text: &str) -> Option<Class> {
        let is = |word: &str| text.eq_ignore_ascii_case(word);
        if is("true") || is("false") {
            self.truth_values = [true; 2];
        } else if is("yes") || text == "t" {
            self.truth_values[1] = true;
        } else if is("no") || text == "f" {
            self.truth_values[0] = true;
        } else {
            return None;
        }
        Some(Class::Boolean)
    }

    fn string(&mut self, text: &str) -> Class {
        if is_uuid(text) {
            return Class::Uuid;
        }
        let Some(Moment { readings, has_time, has_zone }) = temporal::parse(text) else { return Class::Text };
        let Some(readings) = readings else { return if has_zone { Class::Text } else { Class::Time } };
        for (reading, counterexample) in readings.iter().zip(&mut self.dates.counterexamples) {
            if reading.is_none() {
                counterexample.get_or_insert_with(|| text.into());
            }
        }
        if readings.iter().flatten().min() != readings.iter().flatten().max() {
            self.dates.ambiguous.get_or_insert_with(|| text.into());
        }
        match (has_time, has_zone) {
            (false, _) => Class::Date,
            (true, false) => Class::Timestamp,
            (true, true) => Class::TimestampTz,
        }
    }

    /// The class if all markers mean NULL.
    pub fn class_without_markers(&self) -> Class {
        self.class
    }

    fn class(&self) -> Class {
        match self.class {
            _ if self.markers.iter().any(|count| *count > 0) => Class::Text,
            Class::Boolean if self.truth_values != [true; 2] => Class::Text,
            Class::Uuid if self.has_blank => Class::Text,
            Class::Date | Class::Timestamp | Class::TimestampTz
                if self.dates.counterexamples.iter().all(Option::is_some) =>
            {
                Class::Text
            }
            class => class,
        }
    }

    pub fn numbers(&self) -> Option<&Numbers> {
        (self.class() == Class::Number).then_some(&self.numbers)
    }

    pub fn dates(&self) -> Option<&Dates> {
        matches!(self.class(), Class::Date | Class::Timestamp | Class::TimestampTz).then_some(&self.dates)
    }

    pub fn sql_type(&self, mark: Mark) -> &'static str {
        match self.class() {
            Class::Empty | Class::Text => "text",
            Class::Boolean => "boolean",
            Class::Number => self.numbers.sql_type(mark),
            Class::Date => "date",
            Class::Time => "time",
            Class::Timestamp => "timestamp",
            Class::TimestampTz => "timestamptz",
            Class::Uuid => "uuid",
            Class::Json => "jsonb",
        }
    }
}

fn is_uuid(text: &str) -> bool {
    let fits = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    text.len() == 36 && text.bytes().enumerate().all(fits)
}
