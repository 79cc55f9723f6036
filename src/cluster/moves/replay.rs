//! Applies captured changes to the new shard, which has no triggers or foreign keys yet.

use super::capture::Change;
use super::{catalog, staging};
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{OpenRel, server};
use pgrx::Spi;

/// The conditions by which the best B-tree index finds the rows of `t` that may equal `c.image`.
const INDEX_CONDITIONS: &str = "SELECT string_agg(format(CASE WHEN a.attnotnull THEN '%1$s' ELSE '(%1$s OR t.%2$I IS NULL AND (c.image).%2$I IS NULL)' END,
        format('t.%1$I OPERATOR(%2$s.%3$s) (c.image).%1$I', a.attname, o.oprnamespace::regnamespace, o.oprname), a.attname), ' AND ')
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) n JOIN pg_attribute a ON a.attrelid = $1 AND a.attnum = i.indkey[n]
        JOIN pg_opclass k ON k.oid = i.indclass[n] AND k.opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')
        JOIN pg_amop m ON (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy) = (k.opcfamily, k.opcintype, k.opcintype, 3)
        JOIN pg_operator o ON o.oid = m.amopopr
    WHERE i.indrelid = $1 AND i.indpred IS NULL AND i.indexprs IS NULL AND i.indcollation[n] = a.attcollation
    GROUP BY i.indexrelid, i.indisprimary, i.indisunique HAVING min(n) = 0 ORDER BY i.indisprimary DESC, i.indisunique DESC, count(*) DESC LIMIT 1";

pub fn apply(relation: Oid, changes: &[Change]) -> Result<(), OrochiError> {
    let open = OpenRel::table(relation, pg_sys::RowExclusiveLock);
    let (table, name) = (open.rel(), open.rel().sql_name());
    for is_removal in [true, false] {
        let selected = changes.iter().filter(|(_, copies)| (*copies < 0) == is_removal);
        let (rows, copies): (Vec<_>, Vec<_>) = selected.map(|(row, copies)| (row.as_str(), copies.abs())).unzip();
        if rows.is_empty() {
            continue;
        }
        let action = if is_removal {
            format!("DELETE FROM {name} WHERE ctid = ANY (ARRAY({}))", find_rows(relation, &name))
        } else {
            let stored = catalog::columns(table).into_iter().filter(|column| column.attgenerated == 0);
            let columns: Vec<_> = stored.map(|column| table.sql_column(column.attnum)).collect();
            format!(
                "INSERT INTO {name} ({}) SELECT (image).{} FROM c, generate_series(1, copies)",
                columns.join(", "),
                columns.join(", (image).")
            )
        };
        let sql = format!(
            "WITH c AS MATERIALIZED (SELECT r::{name} AS image, copies FROM unnest($1, $2) u (r, copies)) {action}"
        );
        let expected = copies.iter().sum::<i64>() as usize;
        let run = || Spi::connect_mut(|client| Ok(client.update(&sql, None, &[rows.into(), copies.into()])?.len()));
        let found = done(staging::as_loader(table, || server::with_setting(c"enable_seqscan", Some(c"off"), run)));
        if found != expected {
            return Err(OrochiError::Internal(format!(
                "the copy of {name} has diverged: {found} of {expected} changes applied"
            )));
        }
    }
    Ok(())
}

/// Rows are compared as text, because equal values can differ and some types have no equality. Without an index it takes a scan.
fn find_rows(relation: Oid, name: &str) -> String {
    match catalog::query::<(String,)>(INDEX_CONDITIONS, &[relation.into()]).pop() {
        Some((conditions,)) => format!("SELECT f.tid FROM c, LATERAL (SELECT t.ctid FROM {name} t WHERE {conditions} AND (t.*)::text = c.image::text LIMIT c.copies) f (tid)"),
        None => format!(
            "SELECT tid FROM (SELECT t.ctid, c.copies, row_number() OVER (PARTITION BY c.image::text) FROM {name} t JOIN c ON (t.*)::text = c.image::text) f (tid, copies, n)
            WHERE n <= copies"
        ),
    }
}
