//! Which tables lie together: equal keys of tables in one group are on the same node.

use crate::cluster::definition::Distribution;
use crate::partitioning::convert::one;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{OpenRel, partition};
use crate::settings;
use pgrx::pg_sys::{self, Oid};
use pgrx::spi;

/// The words that `colocate_with` may be instead of a table's name.
const DEFAULT: &str = "default";
const NONE: &str = "none";

/// What a user asks for.
pub struct GroupRequest<'a> {
    pub shards: Option<i32>,
    /// `default`, `none`, or the name of a table.
    pub with: &'a str,
    /// That table, by the names that the user sees.
    pub table: Option<Oid>,
}

impl<'a> GroupRequest<'a> {
    /// Looks up the table that is named.
    pub fn new(shards: Option<i32>, with: &'a str) -> Result<Self, spi::Error> {
        let table = match with {
            DEFAULT | NONE => None,
            name => pgrx::Spi::get_one_with_args::<Oid>(
                "SELECT pg_catalog.to_regclass($1)::pg_catalog.oid",
                &[name.into()],
            )?,
        };
        if table.is_none() && ![DEFAULT, NONE].contains(&with) {
            let what = format!("table \"{with}\" does not exist");
            OrochiError::NoSuchObject {
                what,
                hint: "colocate_with is default, none, or the name of a distributed table.",
            }
            .raise();
        }
        if let Some(count) = shards.filter(|count| !settings::SHARD_COUNTS.contains(count)) {
            let (least, most) = settings::SHARD_COUNTS.into_inner();
            let hint = format!("A table has {least} to {most} shards.");
            OrochiError::InvalidOption { what: format!("invalid number of shards: {count}"), hint }.raise();
        }
        Ok(Self { shards, with, table })
    }

    /// The number of shards and the group of a table then whose key is of this operator family.
    pub fn group(&self, table: Oid, family: Oid) -> Result<(u32, String), spi::Error> {
        if let Some(other) = self.table {
            return Ok(self.like(other, family).or_raise());
        }
        let shards = self.shards.unwrap_or_else(settings::default_shard_count).unsigned_abs();
        let name = match self.with {
            NONE => one(OWN, &[table.into(), i64::from(shards).into()])?,
            _ => one(FAMILY, &[family.into()])?,
        };
        Ok((shards, format!("{}:{shards}", name.unwrap_or_default())))
    }

    /// That of another table.
    fn like(&self, other: Oid, family: Oid) -> Result<(u32, String), OrochiError> {
        let open = OpenRel::table(other, pg_sys::AccessShareLock);
        let name = open.rel().sql_name();
        let (Some(Distribution::Hash { shards, group }), Some(key)) =
            (Distribution::of(other), partition::HashKey::of(open.rel()))
        else {
            return Err(OrochiError::WrongObject { what: format!("table {name} is not distributed by hash") });
        };
        let hint = "Leave colocate_with out, or choose another table.";
        if key.family() != family {
            let what = format!("cannot lie with table {name}, whose keys have other hashes");
            return Err(OrochiError::Unsupported { what, hint: Some(hint) });
        }
        if self.shards.is_some_and(|count| count.unsigned_abs() != shards) {
            let what = format!("cannot lie with table {name}, which has {shards} shards");
            return Err(OrochiError::InvalidOption { what, hint: "Leave shard_count out.".into() });
        }
        Ok((shards, group))
    }
}

/// The name of an operator family.
const FAMILY: &str = "SELECT CASE WHEN opfnamespace = 'pg_catalog'::regnamespace THEN opfname::text ELSE opfnamespace::regnamespace::text || '.' || quote_ident(opfname) END
    FROM pg_catalog.pg_opfamily WHERE oid = $1";

/// A name that no group has yet, after a table that is alone in it: others may have had the same name before they were renamed.
const OWN: &str = "SELECT free.name FROM (SELECT c.relnamespace::regnamespace::text || '.' || quote_ident(c.relname) || CASE n WHEN 0 THEN '' ELSE ' ' || n END AS name
        FROM pg_catalog.pg_class c, generate_series(0, 100000) n WHERE c.oid = $1) free
    WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_seclabel l WHERE l.provider = 'orochi_cluster' AND l.label LIKE '%, group=%'
        AND split_part(l.label, ', group=', 2) = free.name || ':' || $2) LIMIT 1";
