//! Makes local definitions equal the source's. Each repair has its own subtransaction, and nothing is dropped with CASCADE.

use super::inventory::{Kind, Object};
use super::{ABSENT, Comparison, FOLLOW_LOCK_TIMEOUT, rebuild};
use crate::mirror::catalog::Table;
use crate::mirror::environment::Work;
use crate::mirror::local::{self, quote};
use crate::mirror::schema::types::is_trusted_extension;
use crate::mirror::{errors, suspension};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, owner_code};
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::*;
use std::ffi::CString;

/// A round repeats what has failed for lack of another object, or has disappeared with one.
const MAX_ROUNDS: usize = 12;

/// Drops the managed ones among `affected`, and then runs `statements`.
#[derive(Default)]
pub(super) struct Repair {
    pub affected: Vec<Object>,
    pub statements: Vec<String>,
}

/// Why a repair has failed.
pub(super) struct Obstacle {
    pub sqlstate: String,
    pub cause: String,
    /// The mirror may not do it, but a user may.
    pub needs_user: bool,
}

impl Comparison<'_> {
    pub(super) fn removal<'o>(&'o self, objects: impl IntoIterator<Item = &'o Object>) -> Repair {
        Repair { affected: self.ours.with_dependents(objects).into_iter().cloned().collect(), statements: Vec::new() }
    }

    pub(super) fn removal_of(&self, object: &Object) -> Repair {
        let dependents = self.ours.dependents(object).into_iter().filter(|it| it.kind != Kind::Table);
        Repair { statements: Vec::from_iter(object.sql_drop()), ..self.removal(dependents) }
    }

    pub(super) fn drops(&self, repair: &Repair) -> Vec<String> {
        let is_dropped = |it: &&Object| {
            !it.kind.is_attribute() && !matches!(it.kind, Kind::Type | Kind::NotNull) && self.is_managed(it)
        };
        repair.affected.iter().filter(is_dropped).filter_map(Object::sql_drop).collect()
    }

    /// The role that owns the code in one of the source's objects. If the user ignores the owner, that is the local one.
    fn owner(&self, object: &Object) -> Option<String> {
        let whole = self.theirs.whole(object);
        let is_kept = self.ignored.contains(&format!("owner of {}", whole.key))
            || whole.kind == Kind::Type && !self.is_complete && object.kind == Kind::Type;
        if is_kept { self.ours.get(&whole.key)?.owner.clone() } else { whole.owner.clone() }
    }

    /// The object never belongs to the mirror's owner when other code runs.
    pub(super) fn creation(&self, object: &Object) -> Vec<String> {
        let owner = object.target.as_ref().zip(self.owner(object)).filter(|_| object.parent.is_none());
        let transfer = owner.map(|(target, owner)| format!("ALTER {target} OWNER TO {}", quote(&owner)));
        [object.sql_create().trim_end().to_owned()].into_iter().chain(transfer).collect()
    }

    /// The ways to get one of the source's objects, the least invasive first.
    pub(super) fn repairs(&self, theirs: &Object) -> Vec<Repair> {
        let plain = |statements| Repair { statements, ..Repair::default() };
        let Some(ours) = self.ours.get(&theirs.key) else { return vec![plain(self.creation(theirs))] };
        let mut replacement = self.removal_of(ours);
        replacement.statements.extend(self.creation(theirs));
        match (theirs.kind, &theirs.alter, ours.name.as_ref().zip(theirs.name.as_ref())) {
            (_, Some(alter), _) => vec![plain(vec![alter.clone()])],
            (Kind::IndexName, ..) => vec![plain(Vec::from_iter(self.renaming(ours, &theirs.definition)))],
            (Kind::Setting | Kind::Default, ..) => vec![plain(self.creation(theirs))],
            (_, _, Some((old, new)))
                if old != new && (ours.definition == theirs.definition || theirs.kind == Kind::NotNull) =>
            {
                vec![plain(Vec::from_iter(self.renaming(ours, new)))]
            }
            (Kind::Table, ..) if !theirs.is_manual => vec![rebuild::columns(self, ours, theirs)],
            (Kind::Type, ..) => vec![rebuild::types(self, ours)],
            (Kind::Function | Kind::View | Kind::NotNull, ..) => vec![plain(self.creation(theirs)), replacement],
            _ => vec![replacement],
        }
    }

    /// Returns the role as which the object's code runs. An unprivileged user of the source must not get code to run as a more privileged role.
    fn authorize(&self, object: &Object) -> Option<Oid> {
        let refuse = |what: String| -> ! { OrochiError::Forbidden { what }.raise() };
        let whole = self.theirs.whole(object);
        if object.is_manual
            || object.kind == Kind::Extension && !object.name.as_deref().is_some_and(is_trusted_extension)
        {
            refuse("a mirror does not create it by itself".into());
        } else if object.kind == Kind::Table
            && self.ours.get(&object.key).is_some_and(|ours| !rebuild::has_same_columns(ours, object))
        {
            refuse("the local table has other columns".into());
        } else if let Some(user) = self.ours.get(&object.key).and_then(|ours| rebuild::foreign_user(self, ours)) {
            refuse(format!("{} uses it", user.key));
        } else if object.parent.is_some() && !self.ours.has(&whole.key) && !self.applied.contains(&whole.key) {
            refuse(format!("{} does not exist here", whole.key));
        }
        // These contain no code.
        if matches!(object.kind, Kind::Privilege | Kind::Comment | Kind::Owner) || whole.kind == Kind::Database {
            return None;
        }
        let name = self.owner(object)?;
        let role: Oid = local::value("$1::regrole::bigint", &[quote(&name).into()])?;
        let has_other_owner = self.ours.get(&whole.key).is_some_and(|ours| ours.owner.as_ref() != Some(&name));
        if !server::has_privileges_of(role) {
            refuse(format!("the mirror's owner lacks the privileges of role \"{name}\""));
        } else if has_other_owner && !self.applied.contains(&format!("owner of {}", whole.key)) {
            refuse(format!("{} does not belong to role \"{name}\" here", whole.key));
        }
        Some(role)
    }

    /// `authorize` returns the role to which code is confined.
    pub(super) fn run(
        &mut self,
        subject: &Object,
        repair: Repair,
        authorize: impl FnOnce(&Self) -> Option<Oid>,
    ) -> bool {
        let mut is_authorized = false;
        let outcome = subtransaction::attempt(|| {
            server::begin_writing();
            let role = authorize(self);
            is_authorized = true;
            let execute = || {
                // An earlier repair of this round may have dropped it.
                let undefined = [
                    ERRCODE_UNDEFINED_OBJECT,
                    ERRCODE_UNDEFINED_TABLE,
                    ERRCODE_UNDEFINED_FUNCTION,
                    ERRCODE_UNDEFINED_COLUMN,
                ];
                self.drops(&repair)
                    .iter()
                    .for_each(|drop| _ = subtransaction::catch_any(&undefined, || spi::run(drop)));
                repair.statements.iter().for_each(|statement| spi::run(statement));
            };
            self.with_settings(subject, || role.map_or_else(execute, |role| owner_code::confine(role, execute)));
        });
        if let Err(failure) = outcome {
            let is_lock = subtransaction::is_locked(&failure);
            if errors::is_transient_code(failure.code()) && (self.is_complete || !is_lock) {
                failure.raise_as(format!("could not change {}", subject.key));
            }
            self.is_blocked |= is_lock;
            // A refresh has the privileges of the view's owner, whoever runs it.
            let lacks_privilege = failure.sqlstate == ERRCODE_INSUFFICIENT_PRIVILEGE
                && subject.kind != Kind::Contents
                && !server::is_superuser();
            let needs_user =
                !is_authorized || lacks_privilege || !local::missing_roles(subject.roles.clone()).is_empty();
            let sqlstate = failure.code().to_owned();
            let detail = failure.detail.map_or(String::new(), |detail| format!(" ({detail})"));
            self.failures
                .insert(subject.key.clone(), Obstacle { sqlstate, cause: failure.message + &detail, needs_user });
            return false;
        }
        self.failures.remove(&subject.key);
        for object in repair.affected.into_iter().filter(|it| it.kind != Kind::Type && it.kind != Kind::Owner) {
            if self.is_managed(&object) { self.forget(&object) } else { self.displaced.push(object) }
        }
        true
    }

    fn with_settings(&self, subject: &Object, body: impl Fn()) {
        let environment = self.environments.of(self.theirs.whole(subject).owner.as_deref());
        let body = || match subject.kind {
            Kind::Contents => environment.apply(Work::Refresh, body),
            _ => environment.run_ddl(body),
        };
        let path =
            subject.operator_schemas.iter().fold("pg_catalog".to_owned(), |path, more| format!("{path}, {more}"))
                + ", pg_temp";
        let [path, table_type] = [&path, &self.mirror.table_type].map(|text| CString::new(text.as_str()).ok());
        let body = || server::with_setting(c"search_path", path.as_deref(), body);
        let body = || server::with_setting(c"orochi.default_table_type", table_type.as_deref(), body);
        if self.is_complete { body() } else { server::with_setting(c"lock_timeout", Some(FOLLOW_LOCK_TIMEOUT), body) }
    }

    /// Records that a local object was dropped.
    fn forget(&mut self, object: &Object) {
        self.shared.insert(self.hash(object), ABSENT);
        self.applied.remove(&object.key);
        self.ours.objects.remove(&object.key);
    }

    fn drop_all(&mut self, objects: Vec<Object>) -> bool {
        let mut has_dropped = false;
        for object in objects {
            if self.ours.has(&object.key) && !self.is_blocked && self.run(&object, self.removal_of(&object), |_| None) {
                self.forget(&object);
                has_dropped = true;
            }
        }
        has_dropped
    }

    /// Drops the shared objects that would block a change of these columns, or of the primary key. [`Self::reconcile`] creates them again.
    pub fn set_aside(&mut self, target: Oid, columns: &[&str], has_new_key: bool) {
        let Some(table) = self.ours.table(target.to_u32()).cloned() else { return };
        let keys = self.ours.parts(&table).into_iter().filter(|it| has_new_key && it.kind == Kind::PrimaryKey);
        let users =
            rebuild::users(self, &table, columns).into_iter().chain(keys.flat_map(|key| self.ours.dependents(key)));
        // PostgreSQL adapts or drops these by itself.
        let repair = self.removal(users.filter(|it| {
            !matches!(it.kind, Kind::PrimaryKey | Kind::NotNull | Kind::Identity | Kind::Setting) && self.is_managed(it)
        }));
        let own = repair.affected.iter().filter(|it| !it.kind.is_attribute() || it.parent.as_ref() != Some(&table.key));
        let repair = Repair { affected: own.cloned().collect(), ..repair };
        // The change of the table needs these locks anyway, so this waits like that does.
        self.drops(&repair)
            .iter()
            .for_each(|drop| _ = subtransaction::catch(ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST, || spi::run(drop)));
        self.run(&table, repair, |_| None);
    }

    /// Drops what the source has dropped, and outdated objects that could reject its new rows.
    pub fn relax(&mut self) {
        let checks_rows = |it: &&Object| matches!(it.kind, Kind::Constraint | Kind::UniqueIndex | Kind::Index);
        let outdated = self.pending().into_iter().filter_map(|it| self.ours.get(&it.key)).filter(checks_rows);
        self.drop_all(outdated.chain(self.obsolete().into_iter().filter(checks_rows)).cloned().collect());
        // Constraints and indexes can call functions.
        for function in Vec::from_iter(self.pending().into_iter().filter(|it| it.kind == Kind::Function).cloned()) {
            self.apply(&function);
        }
    }

    /// Gives a target the column order of the table that has replaced its source.
    pub fn reorder(&mut self, target: Oid) {
        self.refresh();
        let Some(ours) = self.ours.table(target.to_u32()).cloned() else { return };
        if let Some(theirs) = self
            .theirs
            .get(&ours.key)
            .filter(|it| !it.equals(&ours) && self.is_wanted(it) && rebuild::has_same_columns(&ours, it))
        {
            self.run(&ours, rebuild::columns(self, &ours, theirs), |_| ours.local_owner());
            self.refresh();
        }
    }

    fn apply(&mut self, object: &Object) -> bool {
        // A new object has got its owner with its creation.
        let is_done = object.kind == Kind::Owner
            && object.parent.as_ref().is_some_and(|it| self.applied.contains(it) && !self.ours.has(it));
        let is_applied = is_done
            || !self.is_blocked
                && self.repairs(object).into_iter().any(|repair| self.run(object, repair, |it| it.authorize(object)));
        if is_applied {
            self.applied.insert(object.key.clone());
        }
        is_applied
    }

    fn restore_displaced(&mut self) -> bool {
        let mut displaced = std::mem::take(&mut self.displaced);
        displaced.retain(|it| !self.ours.has(&it.key));
        let count = displaced.len();
        for object in displaced.into_iter().rev() {
            let repair = Repair { statements: vec![object.sql_create().into()], ..Repair::default() };
            if !self.ours.has(&self.ours.whole(&object).key)
                || !self.run(&object, repair, |it| it.ours.whole(&object).local_owner())
            {
                self.displaced.insert(0, object);
            }
        }
        self.displaced.len() < count
    }

    /// Repairs all that can be. The rows must have caught up.
    pub fn reconcile(&mut self) {
        self.repair(|_| true);
    }

    fn repair(&mut self, is_chosen: impl Fn(&Object) -> bool) {
        for _ in 0..MAX_ROUNDS {
            let mut has_progressed = self.restore_displaced();
            has_progressed |= self.drop_all(self.obsolete().into_iter().cloned().collect());
            if self.free_names() {
                self.refresh();
            }
            for object in Vec::from_iter(self.pending().into_iter().filter(|it| is_chosen(it)).cloned()) {
                // Replacing a type also replaces those that contain it.
                let is_rebuilt = matches!(object.kind, Kind::Type | Kind::Table) && self.ours.has(&object.key);
                if self.differs(&object) && self.apply(&object) {
                    has_progressed = true;
                    if is_rebuilt {
                        self.refresh();
                    }
                }
            }
            if !has_progressed {
                break;
            }
            self.refresh();
        }
    }

    /// The quoted roles that the source's objects name.
    pub fn roles(&self) -> Vec<String> {
        self.pending().iter().flat_map(|it| it.roles.iter().cloned()).collect()
    }

    /// Empties the materialized views, and repairs all else. The views may read rows that are not copied yet.
    pub fn reconcile_without_contents(&mut self) {
        let stale = self.ours.all().filter(|it| it.kind == Kind::Contents && self.is_wanted(it));
        self.drop_all(stale.cloned().collect());
        self.repair(|object| object.kind != Kind::Contents);
    }

    /// Refreshes the materialized views that [`Self::reconcile_without_contents`] has left empty.
    pub fn reconcile_contents(&mut self) {
        self.repair(|object| object.kind == Kind::Contents);
    }

    /// Logs what a running mirror could not follow. An outdated policy fails its table, since it could show hidden rows.
    pub fn check_followed(&self, is_active: impl Fn(&Table) -> bool) {
        for object in self.pending().into_iter().chain(self.obsolete()) {
            let (what, cause) =
                (format!("could not follow the change of {}", object.key), self.failures.get(&object.key));
            let is_its_table = |it: &&Table| {
                object.kind == Kind::Policy
                    && is_active(it)
                    && self.table_ids.get(&self.ours.whole(object).key) == Some(&it.table_id)
            };
            let cause = cause.map_or("a local transaction holds a lock", |it| it.cause.as_str());
            match self.tables.iter().find(is_its_table) {
                Some(table) => suspension::blame(table, || {
                    let sqlstate = if self.is_blocked {
                        ERRCODE_LOCK_NOT_AVAILABLE
                    } else {
                        ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE
                    };
                    let hint = Some("Repair the cause, or call orochi.ignore_mirror_definitions().");
                    OrochiError::OperationFailed { what, sqlstate, detail: format!("Cause: {cause}."), hint }.raise()
                }),
                None => pgrx::log!("mirror \"{}\" {what}: {cause}", self.mirror.name),
            }
        }
    }
}

impl Object {
    fn local_owner(&self) -> Option<Oid> {
        local::value("$1::regrole::bigint", &[quote(self.owner.as_ref()?).into()])
            .filter(|role| server::has_privileges_of(*role))
    }
}
