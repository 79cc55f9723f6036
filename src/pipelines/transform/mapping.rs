//! Binds the options to the target's columns: which fields to extract from a message, and how each column gets its value.

use super::column_type;
use super::config::{Config, Envelope, Rule};
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::columns::{Category, Type};
use crate::pg::error::OrochiError;
use crate::pg::transaction::subtransaction;
use crate::pg::types::assignment_casts::AssignmentCasts;
use crate::pg::{OidExt, catalog};
use crate::pipelines::sys::row_feed::Expression;
use crate::pipelines::write::Target;
use orochi_formats::typed::{ColumnType, Converter, Hints};
use orochi_formats::{Field, Fields, Kind, Selector, fold};
use std::rc::Rc;

#[derive(Clone, Copy)]
pub enum Metadata {
    Source,
    Partition,
    Offset,
    Timestamp,
    Key,
    KeyBytes,
    Op,
    Envelope,
    Headers,
}

const METADATA: [(&str, Metadata, BuiltinType); 9] = [
    ("_source", Metadata::Source, BuiltinType::Text),
    ("_partition", Metadata::Partition, BuiltinType::Int4),
    ("_offset", Metadata::Offset, BuiltinType::Int8),
    ("_timestamp", Metadata::Timestamp, BuiltinType::TimestampTz),
    ("_key", Metadata::Key, BuiltinType::Text),
    ("_key_bytes", Metadata::KeyBytes, BuiltinType::Bytea),
    ("_headers", Metadata::Headers, BuiltinType::Jsonb),
    ("_op", Metadata::Op, BuiltinType::Text),
    ("_envelope", Metadata::Envelope, BuiltinType::Jsonb),
];
/// Variables are numbered in this order: metadata, `_message`, columns, declared fields.
const MESSAGE: usize = METADATA.len();
const FIRST_COLUMN: usize = MESSAGE + 1;

/// A named input of the mapping.
pub struct Variable {
    pub name: String,
    /// What errors call it.
    pub label: String,
    pub kind: Type,
    pub converter: Converter,
    pub metadata: Option<Metadata>,
    pub selector: Selector,
    /// Its index in the parser's fields, if it is extracted from the message.
    pub slot: Option<usize>,
}

pub struct Formula {
    /// What errors call it.
    pub label: String,
    pub expression: Expression,
}

pub enum Assignment {
    Variable(usize),
    Formula(Formula),
    Default,
}

/// Valid within one transaction.
pub struct Mapping<'a> {
    pub config: &'a Config,
    pub target: &'a Target,
    pub variables: Vec<Variable>,
    /// One for each column of the target.
    pub assignments: Vec<Assignment>,
    pub filter: Option<Formula>,
    pub delete_when: Option<Formula>,
    /// The extracted variables that the key depends on.
    pub key_variables: Vec<usize>,
    pub fields: Rc<Fields>,
}

impl<'a> Mapping<'a> {
    /// Raises an error if the options do not fit the target. May run functions in expressions, as the current user.
    pub fn new(config: &'a Config, target: &'a Target, knows_dates: bool) -> Self {
        config.mapping.keys().for_each(|name| _ = target.column(name, "mapping"));
        let mut variables = variables(config, target);
        let formula = |label: String, text: &str, result, own: Option<usize>| {
            // A computed column is visible only to its own expression, where the name means the field.
            let is_hidden = |index: usize| {
                let Some(column) = index.checked_sub(FIRST_COLUMN).and_then(|column| target.columns.get(column)) else {
                    return false;
                };
                let is_computed = matches!(config.mapping.get(&column.name), Some(Rule::Sql(_)));
                is_computed && own != Some(index) && !config.fields.contains_key(&column.name)
            };
            let name = |index: usize| if is_hidden(index) { "" } else { variables[index].name.as_str() };
            let scope: Vec<_> =
                variables.iter().enumerate().map(|(index, variable)| (name(index), variable.kind)).collect();
            let hint =
                "Expressions can use metadata, columns that are not computed, and the names in option \"fields\".";
            let expression =
                checked(&format!("expression for {label}"), hint, || Expression::compile(text, &scope, result));
            Formula { label, expression }
        };
        let assignments: Vec<_> = (FIRST_COLUMN..)
            .zip(&target.columns)
            .map(|(own, column)| match config.mapping.get(&column.name) {
                Some(Rule::Sql(text)) => {
                    Assignment::Formula(formula(format!("column \"{}\"", column.name), text, column.kind, Some(own)))
                }
                Some(Rule::Default) => Assignment::Default,
                Some(Rule::Path(_)) | None => Assignment::Variable(own),
            })
            .collect();
        let [filter, delete_when] =
            [("filter", &config.filter), ("delete_when", &config.delete_when)].map(|(option, text)| {
                Some(formula(format!("option \"{option}\""), text.as_ref()?, Type::of(BuiltinType::Bool.oid()), None))
            });

        let mut is_used = vec![false; variables.len()];
        let conditions = filter.iter().chain(&delete_when).flat_map(|formula| &formula.expression.variables);
        assignments.iter().flat_map(Assignment::variables).chain(conditions).for_each(|index| is_used[*index] = true);
        let mut fields = Vec::new();
        for (variable, is_used) in variables.iter_mut().zip(is_used).skip(MESSAGE) {
            if is_used || config.fields.contains_key(&variable.name) {
                variable.slot = Some(fields.len());
                fields.push(Field {
                    name: variable.name.clone(),
                    selector: variable.selector.clone(),
                    kind: field_kind(variable.kind),
                });
            }
        }
        for name in config.epochs.keys() {
            if !variables.iter().any(|variable| {
                variable.name == *name && variable.slot.is_some() && variable.converter.column.scalar().is_temporal()
            }) {
                invalid(
                    format!("\"{name}\" in option \"epoch\" is not a date or time field"),
                    "Name a column or a declared field of type timestamptz, timestamp, date, time or interval.",
                );
            }
        }
        let is_in_key =
            |index: &usize| target.key.iter().any(|column| assignments[*column].variables().contains(index));
        let key_variables = (MESSAGE..variables.len()).filter(is_in_key).collect();
        let fields = Rc::new(Fields::new(fields, knows_dates));
        Self { config, target, variables, assignments, filter, delete_when, key_variables, fields }
    }

    /// Whether a column is mapped to DEFAULT.
    pub fn uses_default(&self, column: usize) -> bool {
        matches!(self.assignments[column], Assignment::Default)
    }

    /// Whether a field is no data, or is named like a column that option `mapping` fills otherwise.
    pub fn ignores_field(&self, name: &str) -> bool {
        let folded = fold(name);
        // pandas adds its unnamed index to the files that it writes.
        name.starts_with("__index_level_")
            || self.config.envelope == Some(Envelope::Flat) && name.starts_with("__")
            || self.config.mapping.keys().any(|column| fold(column) == folded)
    }

    pub fn formulas(&self) -> impl Iterator<Item = &Formula> {
        let computed = self.assignments.iter().filter_map(|assignment| match assignment {
            Assignment::Formula(formula) => Some(formula),
            _ => None,
        });
        computed.chain(&self.filter).chain(&self.delete_when)
    }
}

impl Variable {
    pub fn is_whole_message(&self) -> bool {
        matches!(&self.selector, Selector::Path(path) if path.is_empty())
    }
}

impl Assignment {
    pub fn variables(&self) -> &[usize] {
        match self {
            Self::Variable(index) => std::slice::from_ref(index),
            Self::Formula(formula) => &formula.expression.variables,
            Self::Default => &[],
        }
    }
}

fn variables(config: &Config, target: &Target) -> Vec<Variable> {
    let variable = |noun: &str, name: &str, kind, path: Option<&Vec<String>>| Variable {
        name: name.into(),
        label: format!("{noun} \"{name}\""),
        kind,
        converter: converter(config, name, kind),
        metadata: None,
        selector: path.cloned().map_or(Selector::Name, Selector::Path),
        slot: None,
    };
    let mut all = Vec::from(METADATA.map(|(name, metadata, kind)| Variable {
        metadata: Some(metadata),
        ..variable("metadata", name, Type::of(kind.oid()), None)
    }));
    all.push(variable("metadata", "_message", Type::of(BuiltinType::Jsonb.oid()), Some(&Vec::new())));
    for column in &target.columns {
        let path = if let Some(Rule::Path(path)) = config.mapping.get(&column.name) { Some(path) } else { None };
        all.push(Variable { kind: column.kind.base(), ..variable("column", &column.name, column.kind, path) });
    }
    for (name, field) in &config.fields {
        let kind = checked(&format!("type for field \"{name}\""), "Use a type that a column can have.", || {
            Type::named(&field.type_name)
        });
        let declared = variable("field", name, kind, field.path.as_ref());
        match all.iter().position(|variable| variable.name == *name) {
            None => all.push(declared),
            // Pipelines of 0.3.0 may use this name.
            Some(index) if name == "_headers" => {
                all[index].name.clear();
                all.push(declared);
            }
            Some(index @ FIRST_COLUMN..) if matches!(config.mapping.get(name), Some(Rule::Sql(_) | Rule::Default)) => {
                all[index] = declared
            }
            Some(_) => invalid(
                format!("field \"{name}\" conflicts with a column or metadata name"),
                "Give the field another name and a path, or map the column to an expression.",
            ),
        }
    }
    all
}

fn converter(config: &Config, name: &str, kind: Type) -> Converter {
    let mut column = column_type(kind);
    let is_computed = matches!(config.mapping.get(name), Some(Rule::Sql(_)));
    let is_declared = config.fields.contains_key(name);
    let keeps_notation = match &mut column {
        ColumnType::Integer => false,
        // Change events encode the source's column: a timestamp as if in UTC, or a numeric as a double.
        _ if config.is_debezium => true,
        // Expressions that parse strings need a notation that no setting changes.
        ColumnType::Text => is_computed || is_declared,
        // The column's scale applies only to the result of its expression.
        ColumnType::Numeric { scale, .. } if is_computed && !is_declared => {
            *scale = None;
            false
        }
        _ => false,
    };
    let hints = Hints { own_unit: config.epochs.get(name).copied(), ..config.hints.clone() };
    let converter = Converter::new(column).with_hints(hints);
    if keeps_notation { converter } else { converter.with_casts(AssignmentCasts::of_session()) }
}

pub fn field_kind(kind: Type) -> Kind {
    let base = kind.base();
    match base.category() {
        _ if matches!(BuiltinType::of(base.oid), Some(BuiltinType::Json | BuiltinType::Jsonb)) => Kind::Json,
        _ if catalog::element_type(base.oid).is_valid() => Kind::Array,
        _ if BuiltinType::is_integer(base.oid) => Kind::Integer,
        Category::Numeric => Kind::Number,
        Category::DateTime => Kind::Date,
        Category::Timespan | Category::Boolean => Kind::NeverEmpty,
        _ => Kind::Plain,
    }
}

/// Runs `parse`, and adds to its error which part of the options it is about.
fn checked<T>(subject: &str, hint: &'static str, parse: impl FnOnce() -> T) -> T {
    subtransaction::attempt(parse).unwrap_or_else(|failure| {
        let what = format!("invalid {subject}: {}", failure.message);
        let detail =
            failure.detail.unwrap_or_else(|| "Names are resolved with the search path of the pipeline's owner.".into());
        OrochiError::OperationFailed { what, sqlstate: failure.sqlstate, detail, hint: Some(hint) }.raise()
    })
}

fn invalid(what: String, hint: &str) -> ! {
    OrochiError::InvalidOption { what, hint: hint.into() }.raise()
}
