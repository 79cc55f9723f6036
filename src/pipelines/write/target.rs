//! The target table, as one transaction sees it.

use crate::cluster::metadata::placement;
use crate::pg::catalog::columns::{self, Column};
use crate::pg::catalog::unsharded;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, Rel, server, spi};
use pgrx::PgSqlErrorCode;
use pgrx::datum::DatumWithOid;

pub struct Target {
    table: OpenRel,
    pub columns: Vec<Column>,
    /// The upsert key, as indexes into `columns`. Empty in insert mode.
    pub key: Vec<usize>,
}

impl Target {
    pub fn open(table: Oid, lock: LockMode) -> Self {
        // Waiting for the cutover of a shard move releases the lock, which is possible only while the table is not open.
        if (OpenRel::table(table, lock).rel().is_partitioned() || unsharded::is(table))
            && lock == LockMode::RowExclusive
        {
            placement::check_copy(table, None).or_raise();
        }
        crate::mirror::guard::forbid("load", table);
        let table = OpenRel::table(table, LockMode::NoLock);
        Self { columns: columns::insertable(table.rel()), table, key: Vec::new() }
    }

    /// Selects upsert mode, by the named columns or else the primary key.
    pub fn with_key(mut self, names: Option<&[String]>) -> Self {
        let table = self.table.rel();
        let primary: Vec<_> = table.primary_key().into_iter().map(|number| table.column_name(number)).collect();
        self.key = names.unwrap_or(&primary).iter().map(|name| self.column(name, "key")).collect();
        let numbers: Vec<i16> = self.key.iter().map(|column| self.columns[*column].number).collect();
        let is_unique = "SELECT EXISTS (SELECT FROM pg_index, LATERAL (SELECT (indkey::int2[])[0:indnkeyatts - 1]) k (key)
            WHERE indrelid = $1 AND indisunique AND indimmediate AND indisvalid AND indpred IS NULL AND key @> $2 AND key <@ $2)";
        if numbers.is_empty() || names.is_some() && !holds(is_unique, &[table.oid().into(), numbers.into()]) {
            OrochiError::OperationFailed {
                what: format!("cannot upsert into table \"{}\"", table.name()),
                sqlstate: PgSqlErrorCode::ERRCODE_INVALID_COLUMN_REFERENCE,
                detail: match names {
                    Some(names) => format!("It has no non-deferrable unique index on ({}).", names.join(", ")),
                    None => "It has no non-deferrable primary key.".into(),
                },
                hint: Some("Add a primary key, or list the columns of a unique index in option \"key\"."),
            }
            .raise();
        }
        self
    }

    pub fn table(&self) -> Rel<'_> {
        self.table.rel()
    }

    /// The index of a column that `option` names.
    pub fn column(&self, name: &str, option: &str) -> usize {
        self.columns.iter().position(|column| column.name == name).unwrap_or_else(|| {
            let table = self.table().name();
            let what =
                format!("column \"{name}\" in option \"{option}\" is not a writable column of table \"{table}\"");
            OrochiError::NoSuchColumn { what }.raise()
        })
    }

    /// Whether the order of changes to different keys can matter: with triggers, foreign keys, policies or a second unique index.
    pub(super) fn is_order_sensitive(&self) -> bool {
        let query = "SELECT EXISTS (SELECT FROM pg_trigger WHERE $1 IN (tgrelid, pg_partition_root(tgrelid)::oid))
            OR (SELECT count(*) > 1 FROM pg_index WHERE indrelid = $1 AND (indisunique OR indisexclusion))";
        self.table().has_policies() || holds(query, &[self.table().oid().into()])
    }

    /// Whether a privilege error must come from row-level security, because the current user may write these columns.
    pub(super) fn is_denied_by_policy(&self, columns: &[usize], deletes: bool) -> bool {
        let query = "SELECT row_security_active($1) AND (NOT $4 OR has_table_privilege($1, 'DELETE'))
            AND bool_and(has_column_privilege($1, c, p)) FROM unnest($2) c, unnest($3) p";
        let numbers: Vec<i16> = columns.iter().map(|column| self.columns[*column].number).collect();
        let privileges = if self.key.is_empty() { vec!["INSERT"] } else { vec!["INSERT", "SELECT", "UPDATE"] };
        holds(query, &[self.table().oid().into(), numbers.into(), privileges.into(), deletes.into()])
    }
}

fn holds(query: &str, arguments: &[DatumWithOid]) -> bool {
    server::with_system_names(|| spi::one(query, arguments)) == Some(true)
}
