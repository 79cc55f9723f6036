//! Subscriptions of the current database.

use crate::access::row_scan;
use crate::ffi::externs::guarded;
use crate::node::parse_tree::string;
use crate::node::{Ref, items};
use crate::pg_sys::{self, CreateSubscriptionStmt, DropSubscriptionStmt, Oid};
use std::ffi::CStr;

/// `pg_subscription_rel`, and its index on the table and the subscription.
const CATALOG: (u32, u32) = (6102, 6117);

guarded! {
    /// Also drops the slot on the publisher (commands/subscriptioncmds.h).
    fn DropSubscription(statement: *mut DropSubscriptionStmt, is_top_level: bool);
    /// Not in the bindings of 15 (catalog/pg_subscription.h).
    fn get_subscription_name(subscription: Oid, missing_ok: bool) -> *mut std::ffi::c_char;
}

/// Each subscription with each of its tables. Needs no snapshot.
pub fn tables() -> Vec<[Oid; 2]> {
    // SAFETY: a row begins with these two OIDs.
    unsafe { row_scan::catalog_rows(CATALOG.0.into(), CATALOG.1, &[], |row| *pg_sys::heap_tuple_get_struct(row)) }
}

pub fn name(subscription: Oid) -> String {
    // SAFETY: the result is terminated; an unknown OID is an error.
    unsafe { CStr::from_ptr(get_subscription_name(subscription, false)) }.to_string_lossy().into_owned()
}

/// Drops the slot that a statement has just created on the publisher, which a rollback would leave behind. An error must follow.
pub fn drop_new_slot(create: Ref<CreateSubscriptionStmt>) {
    let mut switches = items!(create.options, DefElem).filter(|option| {
        let option = *option;
        string!(option.defname).is_some_and(|name| name == "create_slot" || name == "connect")
    });
    let mut statement = DropSubscriptionStmt { subname: create.subname, ..Default::default() };
    // SAFETY: the options have been validated. Creating a slot is allowed only where dropping one is.
    unsafe {
        if switches.all(|option| pg_sys::defGetBoolean(option.raw())) {
            DropSubscription(&raw mut statement, true);
        }
    }
}
