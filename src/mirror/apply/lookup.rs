//! The SQL that finds the rows of a table `t` by the values of some columns. Each column's values are one array parameter.

use super::line;
use crate::mirror::local::{self, join};
use crate::mirror::schema::Column;
use crate::pg::catalog::columns::Type;
use crate::pg::types::text_io;
use pgrx::datum::DatumWithOid;

/// `= ANY` on these types can use indexes and zone maps, and is pushed down to other nodes. Values of others are passed as text.
const SEARCHABLE: [&str; 11] = [
    "smallint",
    "integer",
    "bigint",
    "numeric",
    "text",
    "character varying",
    "bpchar",
    "uuid",
    "date",
    "timestamp with time zone",
    "timestamp without time zone",
];

pub struct Lookup<'a> {
    columns: Vec<&'a Column>,
    /// The indexes of the columns whose array has their own type, and no NULL.
    searchable: Vec<usize>,
    pub arguments: Vec<DatumWithOid<'a>>,
}

impl<'a> Lookup<'a> {
    pub fn new(columns: Vec<&'a Column>, lines: &[&str]) -> Self {
        let (mut searchable, mut arguments) = (Vec::new(), Vec::new());
        let mut rows = Vec::from_iter(lines.iter().map(|line| line::fields(line)));
        for (index, column) in columns.iter().enumerate() {
            let values = Vec::from_iter(rows.iter_mut().map(|fields| fields.next().and_then(line::decode)));
            let mut kind = Type::named(&column.type_name).base();
            match SEARCHABLE.contains(&kind.sql_name().trim_start_matches("pg_catalog.")) && !values.contains(&None) {
                true => searchable.push(index),
                false => kind = Type::named("text"),
            }
            arguments.push(text_io::input_array(kind.oid, values.iter().map(Option::as_deref)));
        }
        Self { columns, searchable, arguments }
    }

    fn each(&self, separator: &str, item: impl Fn(usize, &Column) -> String) -> String {
        join((1..).zip(&self.columns).map(|(number, column)| item(number, column)), separator)
    }

    /// The values as a relation `k`, whose column `n` counts from 1.
    fn relation(&self) -> String {
        let (arrays, names) =
            (self.each(", ", |n, _| format!("unnest(${n})")), self.each(", ", |n, _| format!("c{n}")));
        format!("ROWS FROM ({arrays}) WITH ORDINALITY k ({names}, n)")
    }

    /// A cheap condition that all matching rows meet. It has one column, because an index scan would try all combinations of several.
    pub fn filter(&self) -> String {
        self.searchable
            .first()
            .map_or("true".into(), |index| format!("t.{} = ANY (${})", self.columns[*index].sql(), index + 1))
    }

    /// The last FROM item and the WHERE clause of a join with `k`.
    pub fn join(&self) -> String {
        let equals = |n, column: &Column| {
            let (stored, wanted) = (format!("t.{}", column.sql()), format!("k.c{n}::{}", column.type_name));
            Type::named(&column.type_name).sql_equality(&stored, &wanted)
        };
        format!("{} WHERE {}", self.relation(), self.each(" AND ", equals))
    }

    /// What follows the table in a DELETE.
    pub fn restriction(&self) -> String {
        match (self.columns.len(), self.searchable.len()) {
            (1, 1) => format!("WHERE {}", self.filter()),
            _ => format!("USING {}", self.join()),
        }
    }

    /// Each line as this server prints a record.
    pub fn images(&self) -> Vec<String> {
        let values = self.each(", ", |n, column| format!("c{n}::{}", column.type_name));
        local::query(
            &format!("SELECT to_json(ROW({values})::text) FROM {} ORDER BY n", self.relation()),
            &self.arguments,
        )
    }
}
