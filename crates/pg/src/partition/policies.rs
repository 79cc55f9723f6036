//! The row-level security policies of a table, for a query that names one of its partitions.

use crate::catalog::BuiltinType;
use crate::compat::pointers;
use crate::ffi::externs::guarded;
use crate::node::{Command, NodeRef, build, construct};
use crate::pg_sys::{self, Expr, List, Oid, RowSecurityPolicy};
use crate::{LockMode, OpenRel, Rel};
use pgrx::IntoDatum;
use std::ptr::null_mut;

guarded! {
    /// Renumbers the columns in expressions for another relation (catalog/partition.h).
    fn map_partition_varattnos(expressions: *mut List, varno: i32, to: pg_sys::Relation, from: pg_sys::Relation) -> *mut List;
}

const ALL_COMMANDS: u8 = b'*';

fn applies_to(policy: &RowSecurityPolicy, command: Command) -> bool {
    let letter = match command {
        Command::Select => b'r',
        Command::Insert => b'a',
        Command::Update => b'w',
        Command::Delete => b'd',
        _ => ALL_COMMANDS,
    };
    [letter, ALL_COMMANDS].contains(&(policy.polcmd as u8))
}

/// A permissive policy that admits no row. Its constant makes cached statements depend on the table, and so on its policies.
fn dependency_on(table: Oid) -> RowSecurityPolicy {
    let never = construct::is_null(build::constant(BuiltinType::Regclass.oid(), table));
    RowSecurityPolicy {
        policy_name: c"orochi_table".as_ptr().cast_mut(),
        polcmd: ALL_COMMANDS as _,
        roles: vec![Oid::INVALID].into_datum().map_or(null_mut(), |public| public.cast_mut_ptr()),
        permissive: true,
        qual: never.raw(),
        with_check_qual: null_mut(),
        hassublinks: false,
    }
}

/// Appends copies of a table's policies to the result of a row security hook that has been called for `partition`.
///
/// # Safety
/// `found` must be null or a list of policies.
pub unsafe fn append(
    mut found: *mut List,
    table: Oid,
    partition: Rel,
    command: Command,
    are_permissive: bool,
) -> *mut List {
    let open = OpenRel::table(table, LockMode::AccessShare);
    let table = open.rel();
    // SAFETY: the relation cache entry is open. Each policy is copied before a catalog access could rebuild the entry.
    unsafe {
        let copy_expression = |value: *mut Expr| NodeRef::new(value).map_or(null_mut(), |value| value.copy().raw());
        let copy = |policy: &RowSecurityPolicy| RowSecurityPolicy {
            policy_name: pg_sys::pstrdup(policy.policy_name),
            roles: pg_sys::pg_detoast_datum_copy(policy.roles.cast()).cast(),
            qual: copy_expression(policy.qual),
            with_check_qual: copy_expression(policy.with_check_qual),
            ..*policy
        };
        let all = (*table.raw()).rd_rsdesc.as_ref().map_or(null_mut(), |described| described.policies);
        let all = pointers::<RowSecurityPolicy>(all).into_iter().map(|policy| &*policy);
        let mut copies =
            Vec::from_iter(all.filter(|it| it.permissive == are_permissive && applies_to(it, command)).map(copy));
        copies.extend(are_permissive.then(|| dependency_on(table.oid())));
        for mut policy in copies {
            for value in [&mut policy.qual, &mut policy.with_check_qual] {
                // The function accepts any expression in place of the list.
                *value = map_partition_varattnos(value.cast(), 1, partition.raw(), table.raw()).cast();
            }
            let stored = pg_sys::palloc(size_of::<RowSecurityPolicy>()).cast::<RowSecurityPolicy>();
            stored.write(policy);
            found = pg_sys::lappend(found, stored.cast());
        }
    }
    found
}
