//! Views and functions that depend on a table. They are on all nodes exactly while all their tables are.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::recreate::grantors;
use crate::cluster::ddl::utility::views;
use crate::cluster::metadata::{map, settings};
use crate::pg::catalog::{operator_schemas, roles};
use crate::pg::error::{Failure, OrRaise};
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};

/// The shared views and functions that depend on some relations. A shared view among those relations is included.
pub struct Dependents(Vec<Dependent>);

struct Dependent {
    oid: Oid,
    owner: Oid,
    /// After `VIEW` or `ROUTINE`.
    name: String,
    definition: String,
}

impl Dependents {
    /// Oldest first, without views that also read local tables.
    pub fn of(tables: &[Oid]) -> Self {
        if !settings::ddl_propagation() || map::current().or_raise().is_none() {
            return Self(Vec::new());
        }
        let read = |row: &spi::Row| {
            Some(Dependent { oid: row.value(1), owner: row.value(2), name: row.value(3), definition: row.value(4) })
        };
        let all = || spi::rows(include_str!("dependents.sql"), &[tables.to_vec().into()], read);
        // The recursion is estimated at far more rows than it has.
        let found = server::with_setting(c"jit", Some(c"off"), || server::with_portable_settings(all));
        let is_shared = |object: &Dependent| !object.name.starts_with("VIEW") || views::is_shared(object.oid);
        Self(found.into_iter().filter(is_shared).collect())
    }

    /// Drops them on the other nodes, and returns why one remains.
    pub fn withdraw(&self) -> Option<Failure> {
        self.in_any_order(|object| object.attempt(&format!("DROP {}", object.name))).pop().map(|(_, failure)| failure)
    }

    /// Retries `action` while it succeeds for some object, since they may depend on each other in any order. Returns the last failures.
    fn in_any_order(&self, action: impl Fn(&Dependent) -> Result<(), Failure>) -> Vec<(&Dependent, Failure)> {
        let mut objects = Vec::from_iter(&self.0);
        loop {
            let (count, mut failures) = (objects.len(), Vec::new());
            objects.retain(|object| action(object).map_err(|failure| failures.push((*object, failure))).is_err());
            if objects.len() == count {
                return failures;
            }
        }
    }
}

impl Dependent {
    /// Runs statements on all other nodes or none, as the object's owner unless the current user has that role's privileges.
    fn attempt(&self, statements: &str) -> Result<(), Failure> {
        let run = || {
            AllNodes::connect()
                .and_then(|nodes| nodes.map_or(Ok(()), |nodes| nodes.execute(statements, SYSTEM)))
                .or_raise()
        };
        let is_owner = roles::has_privileges_of(server::current_user(), self.owner);
        server::with_portable_text(|| {
            subtransaction::attempt(|| {
                if is_owner { owner_code::confine(self.owner, run) } else { server::as_user(self.owner, run) }
            })
        })
    }
}

/// Creates those of tables that have just been converted on the other nodes.
pub fn share(tables: &[Oid]) {
    let objects = Dependents::of(tables);
    let mut shared = Vec::from_iter(objects.0.iter().map(|object| object.oid));
    let create = |object: &Dependent| object.attempt(&operator_schemas::wrap(object.oid, object.definition.clone()));
    for (object, failure) in objects.in_any_order(create) {
        pgrx::notice!("{} stays local, because another node could not create it: {}", object.name, failure.message);
        shared.retain(|oid| *oid != object.oid);
    }
    grantors::restore_on_others(shared);
}

/// Drops those of a table that is about to become local on the other nodes. Dropping the table there reports any that remain.
pub fn withdraw(table: Oid) {
    Dependents::of(&[table]).withdraw();
}
