//! Role attributes and membership.

use crate::pg_sys::{self, Oid};

pub const BOOTSTRAP_SUPERUSER: Oid = Oid::from_u32(pg_sys::BOOTSTRAP_SUPERUSERID);

pub fn has_privileges_of(member: Oid, role: Oid) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::has_privs_of_role(member, role) }
}
