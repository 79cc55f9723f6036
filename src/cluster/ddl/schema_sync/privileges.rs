//! Gives a joining node exactly this node's privileges, also on the objects of PostgreSQL and of extensions.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::{ask, run_on};
use crate::cluster::metadata::settings;
use crate::cluster::transport::Link;
use crate::pg::error::OrochiError;
use crate::pg::spi;
use std::ffi::CString;

const PRIVILEGES: &str = include_str!("privileges.sql");

pub fn copy_to(link: &Link) -> Result<(), OrochiError> {
    if !settings::ddl_propagation() {
        return Ok(());
    }
    let list = format!("SELECT jsonb_agg(p)::text FROM ({PRIVILEGES}) p");
    // Revoking on a table also revokes on its columns, so all column privileges are granted again.
    let changes = format!(
        "SELECT statement FROM ({PRIVILEGES}) present
            FULL JOIN jsonb_to_recordset($2::jsonb) wanted (prefix text, target text, owner text, is_implied bool, grants jsonb) USING (prefix, target),
            LATERAL (
                SELECT 1, format('%s REVOKE %s %s FROM %s CASCADE;', prefix, g ->> 0, target, coalesce(g ->> 1, present.owner))
                    FROM jsonb_array_elements(present.grants) g WHERE (wanted.grants @> jsonb_build_array(g)) IS NOT TRUE
                UNION ALL SELECT 2, format('%s GRANT %s %s TO %s %s;', prefix, g ->> 0, target, coalesce(g ->> 1, present.owner, wanted.owner),
                        CASE WHEN (g -> 2)::bool THEN 'WITH GRANT OPTION' END)
                    FROM jsonb_array_elements(wanted.grants) g WHERE (present.grants @> jsonb_build_array(g)) IS NOT TRUE OR target LIKE '(%'
            ) changes (step, statement)
        WHERE present.grants IS NOT NULL AND wanted.grants IS NOT NULL OR present.is_implied OR wanted.is_implied ORDER BY step"
    );
    let wanted = spi::one::<String>(&list, &[false.into()]).and_then(|wanted| CString::new(wanted).ok());
    run_on(link, &ask(link, &changes, &[Some(c"true".into()), wanted])?.concat(), SYSTEM)
}
