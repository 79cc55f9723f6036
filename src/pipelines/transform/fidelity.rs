//! Finds what change events cannot reproduce: fields without a column, columns without a field, and values that Debezium's
//! PostgreSQL connector is known to alter. `tests/pipelines/check_debezium_types.py` verifies the list.

use super::config::Envelope;
use super::debezium::Change;
use super::mapping::{Assignment, Mapping};
use crate::pg::catalog::{BuiltinType, TypeKind};
use crate::pg::pg_sys::Oid;
use crate::pipelines::message::LoadError;
use crate::pipelines::warnings::{MAX_WARNINGS, Warnings};
use orochi_formats::typed::{ColumnType, Declared};
use orochi_formats::{Row, Selector};

/// From year 1 to the start of the Gregorian calendar, in days since 1970.
const JULIAN_DAYS: std::ops::Range<i64> = -719_164..-141_427;
const DAY_MILLISECONDS: i64 = 86_400_000;

/// A column that is filled directly from a field.
struct Watched<'m> {
    column: usize,
    slot: usize,
    class: &'m ColumnType,
    /// The base type, of the elements for an array.
    scalar: Oid,
    has_domain_elements: bool,
    is_enum: bool,
    is_by_name: bool,
    /// In the last event.
    is_missing: Option<bool>,
    loss: Option<&'static str>,
}

pub struct Fidelity<'m> {
    mapping: &'m Mapping<'m>,
    watched: Vec<Watched<'m>>,
    warnings: Warnings,
}

impl<'m> Fidelity<'m> {
    pub fn new(mapping: &'m Mapping<'m>) -> Self {
        let watch = |(column, assignment): (usize, &Assignment)| {
            let Assignment::Variable(index) = assignment else { return None };
            let variable = &mapping.variables[*index];
            let element = variable.kind.element().unwrap_or(variable.kind);
            let scalar = element.base().oid;
            Some(Watched {
                column,
                slot: variable.slot?,
                class: &variable.converter.column,
                scalar,
                has_domain_elements: scalar != element.oid,
                is_enum: TypeKind::of(scalar) == TypeKind::Enum,
                is_by_name: variable.selector == Selector::Name,
                is_missing: None,
                loss: None,
            })
        };
        let watched = mapping.assignments.iter().enumerate().filter(|_| mapping.config.is_debezium).filter_map(watch);
        Self { mapping, watched: watched.collect(), warnings: Warnings::new() }
    }

    /// The columns for which Debezium has no placeholder, and sends NULL instead.
    pub fn without_placeholder(&self) -> impl Iterator<Item = usize> {
        self.watched.iter().filter(|watched| watched.lacks_placeholder()).map(|watched| watched.column)
    }

    pub fn check(&mut self, row: &Row, change: Option<&Change>) -> Result<(), Box<LoadError>> {
        let (config, mut extra) = (self.mapping.config, None);
        if config.is_strict || config.is_debezium && config.reports_extra_fields {
            row.extra_fields(|name| match config.envelope {
                Some(Envelope::Flat) if name.starts_with("__") => {}
                _ if config.is_strict => _ = extra.get_or_insert_with(|| orochi_formats::extra_field(name)),
                _ if config.mapping.contains_key(name) => {}
                _ => self.warn(
                    "extra",
                    name,
                    "the source has it, but the target does not. Add it, or set option \"extra_fields\" to \"ignore\"",
                ),
            })?;
        }
        if let Some(change) = change.filter(|change| change.op != "d") {
            if config.is_ordered && config.envelope == Some(Envelope::Flat) && change.version.lacks_time() {
                self.warn(
                    "time",
                    "__source_ts_us",
                    "without it, the changes of a rebuilt source look outdated. Add source.ts_us to add.fields",
                );
            }
            let has_text_decimals = config.hints.decimal_handling_mode.as_deref().is_some_and(|mode| mode != "precise");
            for watched in &mut self.watched {
                let raw = row.json(watched.slot);
                watched.is_missing = Some(raw.is_none());
                if let Some(raw) = raw.filter(|_| change.is_postgres && watched.loss.is_none()) {
                    watched.loss = watched.loss_in(&raw, row.declared(watched.slot), has_text_decimals);
                }
            }
        }
        extra.map_or(Ok(()), |message| Err(LoadError::invalid(message)))
    }

    /// A computed column keeps its value although some of its inputs may have changed.
    pub fn note_stale(&mut self, column: &str) {
        self.warn("stale", column, "it was not recomputed, because an event omitted an unchanged TOAST value. Set REPLICA IDENTITY FULL on the source table");
    }

    fn warn(&mut self, cause: &str, column: &str, message: &str) {
        let has_room = cause != "extra" || self.warnings.len() < MAX_WARNINGS;
        if has_room && !self.mapping.config.ignored_warnings.iter().any(|ignored| ignored == column) {
            self.warnings
                .entry(subject(cause, column))
                .or_insert_with(|| Some(format!("column \"{column:.200}\": {message}")));
        }
    }

    pub fn finish(mut self) -> Warnings {
        for watched in std::mem::take(&mut self.watched) {
            let column = &self.mapping.target.columns[watched.column];
            let may_be_omitted = matches!(
                watched.class,
                ColumnType::Opaque | ColumnType::Shape | ColumnType::Composite(_) | ColumnType::Array { .. }
            );
            match watched.is_missing {
                Some(true) if watched.is_by_name && (column.is_default_null || may_be_omitted) => {
                    self.warn("missing", &column.name, "events have no field for it. Check the connector's include.unknown.datatypes, or map the column to DEFAULT");
                }
                Some(false) => {
                    self.warnings.extend(["missing", "extra"].map(|cause| (subject(cause, &column.name), None)));
                    if column.is_nullable && !column.is_default_null && self.mapping.config.may_replace_nulls {
                        self.warn("default", &column.name, "Kafka Connect sends a column's default for NULL. Turn that off in the converter, and set option \"replace_null_with_default\" to false");
                    }
                }
                _ => {}
            }
            watched.loss.into_iter().for_each(|loss| self.warn("loss", &column.name, loss));
        }
        self.warnings
    }
}

/// Raises a notice about the loss that no event shows. It is not a warning, because few arrays have other bounds.
pub fn note_array_bounds(mapping: &Mapping) {
    for watched in
        Fidelity::new(mapping).watched.iter().filter(|watched| matches!(watched.class, ColumnType::Array { .. }))
    {
        let column = &mapping.target.columns[watched.column].name;
        if !mapping.config.ignored_warnings.contains(column) {
            pgrx::notice!(
                "column \"{column}\": Debezium does not send array bounds, so all arrays will start at index 1"
            );
        }
    }
}

/// Field and column share it if their names differ only in case and underscores.
fn subject(cause: &str, name: &str) -> String {
    format!("{cause} {:.200}", name.to_lowercase().replace('_', ""))
}

impl Watched<'_> {
    fn lacks_placeholder(&self) -> bool {
        use BuiltinType::{Bytea, Date, Int4, Int8, Jsonb, Text, Uuid};
        match self.class {
            ColumnType::Array { .. } => {
                self.has_domain_elements
                    || !matches!(BuiltinType::of(self.scalar), Some(Text | Int4 | Int8 | Uuid | Date | Jsonb | Bytea))
            }
            other => matches!(
                other,
                ColumnType::Vector
                    | ColumnType::SparseVector
                    | ColumnType::Geometry
                    | ColumnType::Shape
                    | ColumnType::Bits { .. }
                    | ColumnType::Numeric { scale: None, .. }
            ),
        }
    }

    fn loss_in(&self, raw: &str, declared: &Declared, has_text_decimals: bool) -> Option<&'static str> {
        let is_array = matches!(self.class, ColumnType::Array { .. });
        let declared = if is_array { declared.child("") } else { declared };
        let items = || raw.trim_matches(['[', ']']).split(',').map(str::trim);
        let is_julian = |per_day: i64| {
            items().filter_map(|item| item.parse::<i64>().ok()).any(|time| JULIAN_DAYS.contains(&(time / per_day)))
        };
        let is_unsupported = self.is_enum
            || self.has_domain_elements
            || matches!(
                self.class.scalar(),
                ColumnType::Opaque | ColumnType::Shape | ColumnType::Composite(_) | ColumnType::Bits { .. }
            );
        let is_binary_decimal = !has_text_decimals
            && !matches!(declared, Declared::String | Declared::Float | Declared::Real | Declared::Integer);
        Some(match (BuiltinType::of(self.scalar), self.class.scalar()) {
            (Some(BuiltinType::Numeric), _)
                if is_binary_decimal && !is_unsupported && items().any(|item| item == "null") =>
            {
                "a NULL may be NaN or infinity, unless the connector's decimal.handling.mode and option \"decimal_handling_mode\" are \"string\""
            }
            (Some(BuiltinType::Name), _) if raw == "null" => {
                "Debezium streams NULL for type name, unless include.unknown.datatypes is set"
            }
            _ if raw == "null" && is_array && is_unsupported => "Debezium sends NULL for some arrays of this type",
            _ if raw == "null" || raw == "[]" => return None,
            _ if is_array && items().all(|item| item == "null") => {
                "Debezium sends NULL elements for multidimensional arrays"
            }
            _ if self.has_domain_elements && *declared == Declared::Unknown => {
                "Debezium encodes arrays of domains, which need a schema to be decoded"
            }
            (Some(BuiltinType::Varbit), _) => {
                "Debezium does not send the length of a bit string, so leading zeros may differ"
            }
            (_, ColumnType::Shape) if raw.contains("polygon") => {
                "Debezium does not say whether a polygon repeats its first point, so such a last point may be missing"
            }
            (Some(BuiltinType::TimeTz), _) => "Debezium converts times to UTC, and drops fractional seconds in arrays",
            (_, ColumnType::Interval) if !raw.contains('"') => {
                "intervals are approximate, unless the connector's interval.handling.mode is \"string\""
            }
            (_, ColumnType::Time { precision: None | Some(4..) }) if is_array => {
                "Debezium truncates times in arrays to milliseconds"
            }
            (_, ColumnType::Date) if is_julian(1) => "Debezium's snapshots turn BC dates into AD",
            (_, ColumnType::Timestamp { precision, .. })
                if is_array
                    && is_julian(if matches!(precision, Some(..=3)) {
                        DAY_MILLISECONDS
                    } else {
                        DAY_MILLISECONDS * 1000
                    }) =>
            {
                "Debezium shifts timestamps before 1583 in arrays"
            }
            _ => return None,
        })
    }
}
