//! Creates and redefines the relations of an aggregate. Everything is SQL run by the user, so privileges and DDL propagation apply.

use super::aggregate::Aggregate;
use super::options::Options;
use super::shape::{self, Shape};
use super::{distribute, fetch, refresh, state, table_ddl, triggers, validate, view_ddl};
use crate::cluster::ddl::call_propagation;
use crate::cluster::metadata::definition::Distribution;
use crate::hypertable::definition::{self, Definition};
use crate::hypertable::interval::Interval;
use crate::hypertable::span::Span;
use crate::partitioning::parts::schema;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Planner, Ref, items};
use crate::pg::pg_sys::{self, AttrNumber, Oid, Query};
use crate::pg::session_state::Scoped;
use crate::pg::{LockMode, OidExt, OpenRel, qualified_name, server, spi};
use pgrx::spi::{quote_identifier, quote_literal};
use std::cell::Cell;
use std::ffi::{CStr, CString};

/// The storage's chunks are this many times as long as the hypertable's, or as a bucket.
const CHUNK_FACTOR: i64 = 10;

const ADD_DEFAULT_POLICY: &str = r#"SELECT orochi_internal.add_refresh_policy($1, '{"default": true}', '5 minutes', false, now() + '5 minutes', NULL)"#;

/// The type of a row of `pg_attribute`, as in a column definition.
pub const COLUMN_TYPE: &str =
    "concat(format_type(atttypid, atttypmod), ' COLLATE ' || nullif(attcollation, 0)::regcollation)";

thread_local! {
    /// The storage that is being set up. No view names it yet.
    static NEW_PART: Cell<Option<Oid>> = const { Cell::new(None) };
}

fn as_new_part(storage: Oid, body: impl FnOnce()) {
    let _scope = Scoped::set(&NEW_PART, Some(storage));
    body();
}

/// Whether a table stores the rows or the state of a continuous aggregate. Reads only catalogs.
pub fn is_part(table: Oid) -> bool {
    NEW_PART.get() == Some(table) || Aggregate::of_part(table).is_some()
}

pub struct NewAggregate<'a> {
    pub schema: Oid,
    pub name: &'a CStr,
    pub column_names: Vec<String>,
    /// The storage's USING and TABLESPACE.
    pub access_method: Option<String>,
    pub tablespace: Option<String>,
    pub query: Ref<Query>,
    /// The view omits a bucket that the user has not selected.
    pub visible_columns: usize,
    pub options: Options,
}

/// Runs a CREATE VIEW under the user's `search_path`, by which JOIN USING and similar constructs find their operators.
fn define(command: &str, query: Ref<Query>) {
    server::with_portable_text(|| spi::run(&format!("{command} AS {}", query.copy().definition())));
}

fn oid_of(name: &str) -> Oid {
    fetch("SELECT $1::regclass::oid", &[name.into()]).unwrap_or_default()
}

/// Expression `each` for the columns of a relation.
pub fn columns(relation: Oid, each: &str) -> Vec<String> {
    let query = format!(
        "SELECT array_agg({each} ORDER BY attnum) FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped"
    );
    fetch(&query, &[relation.into()]).unwrap_or_default()
}

fn column_definitions(relation: Oid) -> Vec<String> {
    columns(relation, &format!("quote_ident(attname) || ' ' || {COLUMN_TYPE}"))
}

impl NewAggregate<'_> {
    fn part_name(&self, suffix: &CStr) -> String {
        let stem = CString::new([b"_", self.name.to_bytes()].concat()).unwrap_or_default();
        // SAFETY: takes and returns terminated names.
        let name = unsafe {
            CStr::from_ptr(pg_sys::ChooseRelationName(
                stem.as_ptr(),
                std::ptr::null(),
                suffix.as_ptr(),
                self.schema,
                false,
            ))
        };
        qualified_name(self.schema, name)
    }

    /// Returns the view.
    pub fn create(&self) -> Oid {
        let shape = validate::check(self.query).or_raise();
        call_propagation::lock_ddl(shape.hypertable);
        let (definition, names) =
            (self.part_name(c"query"), self.column_names.iter().map(quote_identifier).collect::<Vec<_>>());
        let names = if names.is_empty() { String::new() } else { format!("({})", names.join(", ")) };
        define(&format!("CREATE VIEW {definition} {names}"), self.query);
        table_ddl::unobserved(|| {
            let view = server::with_setting(c"orochi.default_table_type", Some(c"local"), || {
                self.create_parts(oid_of(&definition), &shape)
            });
            let aggregate = Aggregate::owned(view, LockMode::AccessExclusive);
            view_ddl::gather_parts(&aggregate);
            state::lock(&aggregate);
            self.options.apply(&aggregate);
            if Distribution::of(shape.hypertable).is_some() {
                distribute::parts(&aggregate);
            }
            triggers::install(&aggregate);
            if !aggregate.materialized_only {
                spi::run_with(ADD_DEFAULT_POLICY, &[view.into()]);
            }
            view
        })
    }

    fn create_parts(&self, definition: Oid, shape: &Shape) -> Oid {
        let tablespace =
            self.tablespace.as_ref().map(|name| format!("TABLESPACE {}", quote_identifier(name))).unwrap_or_default();
        let create = |suffix, columns: &str| {
            let name = self.part_name(suffix);
            // A publication FOR ALL TABLES would otherwise forbid the DELETE of a refresh.
            spi::run(&format!(
                "CREATE TABLE {name} ({columns}) USING heap {tablespace}; ALTER TABLE {name} REPLICA IDENTITY FULL"
            ));
            oid_of(&name)
        };
        let storage = create(c"data", &column_definitions(definition).join(", "));
        if let Some(name) = schema::chosen(shape.hypertable).filter(|name| schema::may_choose(name)) {
            schema::choose(storage, Some(&name)).or_raise();
        }
        as_new_part(storage, || self.partition_storage(storage, shape));
        let parts =
            [storage, definition, create(c"state", state::COLUMNS), create(c"log", "buckets int8multirange NOT NULL")];
        let view = qualified_name(self.schema, self.name);
        spi::run(&format!(
            "CREATE VIEW {view} AS {}",
            view_query(parts, shape.bucket_column, self.visible_columns, self.options.materialized_only == Some(true))
        ));
        oid_of(&view)
    }

    fn partition_storage(&self, storage: Oid, shape: &Shape) {
        let open = |table| OpenRel::table(table, LockMode::AccessShare);
        let (bucket, kind) = (open(storage).rel().column_name(shape.bucket_column), shape.buckets.kind);
        let provisional = if kind.unit().days().is_some() { "1 day" } else { "1" };
        spi::run_with(
            "SELECT orochi.create_hypertable($1::regclass, $2, $3)",
            &[storage.into(), bucket.as_str().into(), provisional.into()],
        );
        let width =
            refresh::chunk_width(shape.hypertable).max(shape.buckets.typical_width()).saturating_mul(CHUNK_FACTOR);
        let now = Definition::required(open(shape.hypertable).rel()).options.now;
        definition::Options {
            interval: Interval::Ticks(width.min(kind.limits().last)),
            is_default_interval: false,
            method: None,
            now,
        }
        .set(open(storage).rel());
        spi::run_with(
            "SELECT orochi.set_chunk_access_method($1, $2)",
            &[storage.into(), self.access_method.as_deref().unwrap_or("heap").into()],
        );
        if self.options.create_group_indexes == Some(false) {
            return;
        }
        let query = self.query;
        let sortable = items!(query.groupClause, SortGroupClause).filter(|clause| clause.sortop.is_valid());
        for key in sortable
            .filter_map(|clause| query.target_of(clause))
            .filter(|key| !key.resjunk && key.resno != shape.bucket_column)
        {
            let column = open(storage).rel().sql_column(key.resno);
            spi::run(&format!("CREATE INDEX ON {} ({column}, {} DESC)", sql_name(storage), quote_identifier(&bucket)));
        }
    }
}

/// The condition stands above UNION ALL, so that the planner flattens the view and can use the storage's indexes for joins and ORDER BY.
///
/// It folds EXISTS away, but the source is locked by then, before the query takes its snapshot.
fn view_query(
    [storage, definition, state, log]: [Oid; 4],
    bucket: AttrNumber,
    visible_columns: usize,
    materialized_only: bool,
) -> String {
    let names = columns(storage, "quote_ident(attname)");
    let aliases: Vec<_> = (1..=names.len()).map(|number| format!("c{number}")).collect();
    let outputs: Vec<_> =
        aliases.iter().zip(&names).take(visible_columns).map(|(alias, name)| format!("{alias} AS {name}")).collect();
    let stale = state::stale_expression(state, log);
    let [storage, definition, state, log] = [storage, definition, state, log].map(sql_name);
    let parts = [&definition, &state, &log].map(quote_literal).join(", ");
    let (arguments, condition) = match materialized_only {
        true => ("NULL, '{}'".into(), "NOT is_computed".into()),
        false => (
            format!("(SELECT token FROM {state}), {stale}"),
            format!(
                "(is_computed OR NOT orochi_internal.ticks(c{bucket}) <@ {stale}) AND (true OR EXISTS (SELECT FROM {definition}))"
            ),
        ),
    };
    format!(
        "SELECT {} FROM (SELECT false, * FROM {storage} UNION ALL SELECT true, * FROM orochi_internal.continuous_rows(NULL::{storage}, {parts}, {arguments}))
            buckets (is_computed, {}) WHERE {condition}",
        outputs.join(", "),
        aliases.join(", ")
    )
}

pub fn replace_view(aggregate: &Aggregate, materialized_only: bool) {
    replace_view_like(aggregate, aggregate.view, materialized_only);
}

/// The view gets as many columns as `model` has.
fn replace_view_like(aggregate: &Aggregate, model: Oid, materialized_only: bool) {
    let visible_columns = columns(model, "attname::text").len();
    let parts = [aggregate.storage, aggregate.definition, aggregate.state, aggregate.log];
    let query = view_query(parts, aggregate.shape().bucket_column, visible_columns, materialized_only);
    let kept = "SELECT 'WITH (' || array_to_string(reloptions, ', ') || ')' FROM pg_class WHERE oid = $1";
    let options: String = fetch(kept, &[aggregate.view.into()]).unwrap_or_default();
    spi::run(&format!("CREATE OR REPLACE VIEW {} {options} AS {query}", aggregate.name()));
}

/// Replaces the defining query. Sealed buckets keep their rows, with NULL in new columns.
pub fn redefine(aggregate: &Aggregate, query: Ref<Query>) {
    let (old, new) = (aggregate.shape(), validate::check(query).or_raise());
    let bucket = || {
        let stored = relations::view_query(aggregate.definition)?;
        stored
            .outputs()
            .find(|output| output.resno == old.bucket_column)
            // Folding inlines the alias's wrappers, which an update of the alias adds.
            .map(|output| Planner::for_folding(None).fold(shape::resolve(stored, output.value())))
    };
    let before = bucket();
    define(&format!("CREATE OR REPLACE VIEW {}", sql_name(aggregate.definition)), query);
    let keeps_bucket = old.bucket_column == new.bucket_column
        && before.zip(bucket()).is_some_and(|(before, after)| before.equals(after));
    if !keeps_bucket || old.source != new.source || old.joined != new.joined {
        let what = format!("cannot change the bucket or the tables of continuous aggregate {}", aggregate.name());
        OrochiError::Unsupported {
            what,
            hint: Some("Keep FROM and the time_bucket() call, or create another aggregate."),
        }
        .raise();
    }
    table_ddl::unobserved(|| {
        for column in column_definitions(aggregate.definition).iter().skip(column_definitions(aggregate.storage).len())
        {
            spi::run(&format!("ALTER TABLE {} ADD {column}", sql_name(aggregate.storage)));
        }
        replace_view_like(aggregate, aggregate.storage, aggregate.materialized_only);
    });
    state::invalidate(aggregate, &Span::ALL.into(), None);
    state::invalidate_descendants(aggregate, Span::ALL);
}
