//! Applies captured changes to the new shard, or to an unsharded table, without firing triggers or foreign key actions.

use super::capture::Change;
use super::catalog;
use super::relocation::{self, Loader};
use crate::cluster::metadata::part;
use crate::cluster::transport::codec::Decoder;
use crate::pg::catalog::{lookup, types, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::logical;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::owner_code;
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::types::array::FlatArray;
use crate::pg::{LockMode, OpenRel, Rel, server, spi};
use pgrx::datum::DatumWithOid;
use std::collections::HashMap;
use std::ffi::CString;

/// The conditions by which the best B-tree index finds the rows of `t` that may equal `c.image`. A domain over an enum has no operators.
const INDEX_CONDITIONS: &str = "SELECT string_agg(format(
        CASE WHEN a.attnotnull AND a.attnum NOT IN (SELECT conkey[1] FROM pg_constraint WHERE conrelid = $1 AND contype = 'n' AND NOT convalidated)
            THEN '%1$s' ELSE '(%1$s OR t.%2$I IS NULL AND (c.image).%2$I IS NULL)' END,
        format('t.%1$I OPERATOR(%2$s.%3$s) (c.image).%1$I', a.attname, o.oprnamespace::regnamespace, o.oprname), a.attname), ' AND ')
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) n JOIN pg_attribute a ON a.attrelid = $1 AND a.attnum = i.indkey[n]
        JOIN pg_opclass k ON k.oid = i.indclass[n] AND k.opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')
        JOIN pg_amop m ON (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy) = (k.opcfamily, k.opcintype, k.opcintype, 3)
        JOIN pg_operator o ON o.oid = m.amopopr
    WHERE i.indrelid = $1 AND i.indpred IS NULL AND i.indexprs IS NULL AND i.indcollation[n] = a.attcollation
        AND (k.opcintype <> 'anyenum'::regtype OR (SELECT typtype FROM pg_type WHERE oid = a.atttypid) <> 'd')
    GROUP BY i.indexrelid, i.indisprimary, i.indisunique HAVING min(n) = 0 ORDER BY i.indisprimary DESC, i.indisunique DESC, count(*) DESC LIMIT 1";

pub fn apply(relation: Oid, changes: &[Change]) -> Result<(), OrochiError> {
    let open = OpenRel::table(relation, LockMode::RowExclusive);
    let row_type = lookup::row_type(relation);
    let mut decoder = Decoder::new(row_type, -1);
    let decode = |(row, copies): &Change| (decoder.decode(&CString::new(row.as_str()).unwrap_or_default()), *copies);
    let (removed, added): (Vec<_>, Vec<_>) = changes.iter().map(decode).partition(|(_, copies)| *copies < 0);
    if !removed.is_empty() {
        let (mut rows, copies): (Vec<Datum>, _) = removed.into_iter().map(|(row, copies)| (row, -copies)).unzip();
        // SAFETY: the rows were decoded as the row type, which is the element type of the array.
        let rows = unsafe {
            DatumWithOid::new(FlatArray::build(row_type, &mut rows, None).datum(), types::array_of(row_type))
        };
        remove(open.rel(), rows, copies)?;
    }
    let mut loader = Loader::begin(relation);
    for (row, copies) in added {
        // SAFETY: the row was decoded as the table's row type.
        (0..copies).for_each(|_| unsafe { loader.push_record(row) });
    }
    loader.finish();
    Ok(())
}

/// Deletes the given number of copies of each row in an array.
fn remove(table: Rel, rows: DatumWithOid, copies: Vec<i64>) -> Result<(), OrochiError> {
    let (name, expected) = (table.sql_name(), copies.iter().sum::<i64>() as usize);
    // The alias keeps the query on this node.
    let source = match unsharded::is(table.oid()) {
        true => format!("(SELECT ctid, * FROM ONLY {name} {})", part::HERE.to_string_lossy()),
        false => name.clone(),
    };
    let sql = format!(
        "WITH c AS MATERIALIZED (SELECT unnest($1) AS image, unnest($2) AS copies) {}",
        find_rows(table, &source)
    );
    let find = || spi::execute_rows(&sql, &[rows, copies.into()], |row| row.get(1));
    // No policy applies to the superuser, and functions in indexes run as the owner.
    let confined = || owner_code::confine(table.owner(), || owner_code::restricted_statement(find));
    let tids: Vec<pg_sys::ItemPointerData> = server::with_setting(c"enable_seqscan", Some(c"off"), confined);
    let (found, snapshot) = (tids.len(), LatestMvcc::take());
    for mut tid in tids {
        // SAFETY: the table is locked for writing, and the rows are this transaction's own, so nobody else can have changed them.
        logical::unpublished(|| unsafe {
            pg_sys::simple_table_tuple_delete(table.raw(), &mut tid, snapshot.snap().raw())
        });
    }
    if found == expected {
        return Ok(());
    }
    Err(OrochiError::Internal(format!("the copy of {name} has diverged: {found} of {expected} changes applied")))
}

/// Cached for the transaction of a move, because planning the query for each new shard would prolong the cutover.
fn index_conditions(table: Oid) -> Option<String> {
    thread_local! {
        static CACHE: PerTransaction<HashMap<Oid, Option<String>>> = PerTransaction::default();
    }
    if let Some(conditions) = PerTransaction::with(&CACHE, |cache| cache.get(&table).cloned()) {
        return conditions;
    }
    let conditions = catalog::query::<(String,)>(INDEX_CONDITIONS, &[table.into()]).pop().map(|(found,)| found);
    PerTransaction::with(&CACHE, |cache| cache.insert(table, conditions.clone()));
    conditions
}

/// Rows are compared as text, because equal values can differ and some types have no equality. Without an index it takes a scan.
fn find_rows(table: Rel, name: &str) -> String {
    let [stored, image] =
        ["t.", "(c.image)."].map(|prefix| format!("ROW({})::text", relocation::column_list(table, prefix)));
    match index_conditions(table.oid()) {
        Some(conditions) => format!("SELECT f.tid FROM c, LATERAL (SELECT t.ctid FROM {name} t WHERE {conditions} AND {stored} = {image} LIMIT c.copies) f (tid)"),
        None => format!(
            "SELECT tid FROM (SELECT t.ctid, c.copies, row_number() OVER (PARTITION BY {image}) FROM {name} t JOIN c ON {stored} = {image}) f (tid, copies, n)
            WHERE n <= copies"
        ),
    }
}
