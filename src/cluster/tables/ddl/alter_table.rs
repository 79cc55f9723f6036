//! Executes on this node the ALTER TABLE commands that an ordinary table accepts and a partitioned one does not, or handles differently.
//!
//! Foreign keys are added and validated one by one, after the other commands.
//! Sequences of new serial and identity columns are shared before they fill the existing rows.

use super::{alter_index, foreign_keys, identity_columns, inherited_expressions, named};
use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::tables::ddl_propagation::{self, here, while_set};
use crate::cluster::tables::sequences::Sequence;
use crate::cluster::tables::unsharded;
use crate::partitioning::parts::{self, statements::Next};
use crate::pg::catalog::constraints;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrRaise;
use crate::pg::error::error_fields;
use crate::pg::node::{Ref, parse_tree};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableStmt, AlterTableType, Constraint, Oid, PlannedStmt};
use crate::pg::{LockMode, OidExt, OpenRel, partition, server};
use std::cell::Cell;
use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

thread_local! {
    /// Set while an ALTER TABLE runs that every node executes.
    static IS_ON_ALL_NODES: Cell<bool> = const { Cell::new(false) };
    /// The table of that statement.
    static ALTERED: Cell<Oid> = const { Cell::new(pg_sys::InvalidOid) };
}

/// Whether every node is executing the current ALTER TABLE.
pub fn is_on_all_nodes() -> bool {
    IS_ON_ALL_NODES.get()
}

/// The steps of a statement, in the order in which they run.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Table,
    UsingIndex,
    AddForeignKey,
    Validate,
}

fn step(command: &AlterTableCmd) -> Step {
    // SAFETY: called only for ADD CONSTRAINT, whose definition is a `Constraint`.
    let constraint = || unsafe { &*command.def.cast::<Constraint>() };
    match command.subtype {
        AlterTableType::AT_AddConstraint if constraint().contype == pg_sys::ConstrType::CONSTR_FOREIGN => {
            Step::AddForeignKey
        }
        AlterTableType::AT_AddConstraint if !constraint().indexname.is_null() => Step::UsingIndex,
        AlterTableType::AT_ValidateConstraint => Step::Validate,
        _ => Step::Table,
    }
}

/// Executes the statement if it is for a distributed or reference table; true if it is done.
///
/// # Safety
/// `statement` and `text` must be the utility hook's, for an ALTER TABLE statement.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn execute(statement: *mut PlannedStmt, text: *const c_char, next: &Next) -> bool {
    // SAFETY: the list holds commands, and only copies of them are changed or executed.
    error_fields::keep(|| unsafe {
        let alter = &*(*statement).utilityStmt.cast::<AlterTableStmt>();
        let table = named::relation(alter.relation);
        if pg_sys::get_rel_relkind(table) as u8 == pg_sys::RELKIND_PARTITIONED_INDEX {
            return set_index_parameters(statement, text, table);
        }
        let Some(distribution) = Distribution::of(table).filter(|_| alter.objtype == pg_sys::ObjectType::OBJECT_TABLE)
        else {
            return false;
        };
        let commands = pointers::<AlterTableCmd>(pg_sys::copyObjectImpl(alter.cmds.cast()).cast());
        let run = |commands: &[*mut AlterTableCmd]| {
            let part = with_commands(statement, commands);
            ALTERED.set(table);
            let own = Ref::of((*part).utilityStmt.cast::<AlterTableStmt>());
            inherited_expressions::align(own, table);
            let execute = || pg_sys::ffi::pg_guard_ffi_boundary(|| next.0(part));
            while_set(&IS_ON_ALL_NODES, || {
                foreign_keys::around_type_change(own, table, || identity_columns::around_addition(own, table, execute))
            });
        };
        if distribution == Distribution::Reference
            || unsharded::is(table)
            || commands.iter().all(|command| step(&**command) == Step::Table)
        {
            run(&commands);
            // PostgreSQL invalidates only the child. A shipped query that is being planned for the parent would keep scanning it.
            for command in commands.iter().filter(|command| (***command).subtype == AlterTableType::AT_DropInherit) {
                OpenRel::table(named::relation((**command).def.cast()), LockMode::AccessShare).rel().invalidate();
            }
            return true;
        }
        drop(OpenRel::owned(table, LockMode::from_raw(pg_sys::AlterTableGetLockLevel(alter.cmds))));
        let [for_table, using_index, added, validated] =
            [Step::Table, Step::UsingIndex, Step::AddForeignKey, Step::Validate].map(|wanted| {
                commands.iter().copied().filter(|command| step(&**command) == wanted).collect::<Vec<_>>()
            });
        if !for_table.is_empty() {
            run(&for_table);
        }
        for command in using_index {
            alter_index::add_constraint(table, (*with_commands(statement, &[command])).utilityStmt.cast(), text);
        }
        for command in added {
            let key = (*command).def.cast::<Constraint>();
            let is_emulated = foreign_keys::EMULATES_NOT_VALID && !std::mem::replace(&mut (*key).initially_valid, true);
            foreign_keys::add(table, is_emulated, || run(&[command]));
        }
        for command in validated {
            if foreign_keys::EMULATES_NOT_VALID
                && let Some(constraint) = constraints::by_name(table, CStr::from_ptr((*command).name))
            {
                foreign_keys::validate(table, constraint);
            }
            run(&[command]);
        }
        true
    })
}

/// Executes a statement that only sets or resets storage parameters of an index of a distributed table or hypertable, or sets the
/// tablespace of the former; false for any other.
///
/// # Safety
/// As for [`execute`]; `index` must be the partitioned index that the statement names.
unsafe fn set_index_parameters(statement: *mut PlannedStmt, text: *const c_char, index: Oid) -> bool {
    // SAFETY: the list holds commands of the checked types, and ownership is checked when the table is locked.
    unsafe {
        let commands = pointers::<AlterTableCmd>((*(*statement).utilityStmt.cast::<AlterTableStmt>()).cmds);
        let table = pg_sys::IndexGetRelation(index, true);
        let known = [AlterTableType::AT_SetRelOptions, AlterTableType::AT_ResetRelOptions];
        let is_ours = Distribution::of(table).is_some() && !unsharded::is(table) || parts::has_parts(table);
        let moves = |command: &*mut AlterTableCmd| {
            (**command).subtype == AlterTableType::AT_SetTableSpace && Distribution::of(table).is_some()
        };
        if !is_ours || !commands.iter().all(|command| known.contains(&(**command).subtype) || moves(command)) {
            return false;
        }
        server::forbid_if_read_only(c"ALTER INDEX");
        drop(OpenRel::owned(table, LockMode::ShareUpdateExclusive));
        for member in partition::family(index, LockMode::AccessShare) {
            match pg_sys::get_rel_relkind(member) as u8 {
                pg_sys::RELKIND_INDEX => run_on_shard(with_commands(statement, &commands), text, member),
                _ => commands.iter().for_each(|command| match moves(command) {
                    true => {
                        let mut own = *(*with_commands(statement, &[*command])).utilityStmt.cast::<AlterTableStmt>();
                        own.relation = parse_tree::range_var(member).map_or(own.relation, Ref::raw);
                        ddl::execute_parsed(Ref::alloc(own).node(), CStr::from_ptr(text));
                    }
                    false => alter_index::set_parameters(member, &**command),
                }),
            }
        }
        true
    }
}

/// A deep copy of a statement, with other commands.
///
/// # Safety
/// `statement` must be a valid ALTER TABLE statement, and the commands valid.
unsafe fn with_commands(statement: *mut PlannedStmt, commands: &[*mut AlterTableCmd]) -> *mut PlannedStmt {
    // SAFETY: a copy has the node types of its original.
    unsafe {
        let copy = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
        (*(*copy).utilityStmt.cast::<AlterTableStmt>()).cmds =
            pg_sys::copyObjectImpl(list(commands.iter().copied()).cast()).cast();
        copy
    }
}

/// # Safety
/// `statement` must be a private copy of an ALTER TABLE statement with this text, whose table is locked.
unsafe fn run_on_shard(statement: *mut PlannedStmt, text: *const c_char, shard: Oid) {
    // SAFETY: the lock keeps the shard's name valid. ALTER TABLE takes no parameters and returns no rows.
    unsafe {
        let schema = pg_sys::get_namespace_name(pg_sys::get_rel_namespace(shard));
        (*(*statement).utilityStmt.cast::<AlterTableStmt>()).relation =
            pg_sys::makeRangeVar(schema, pg_sys::get_rel_name(shard), -1);
        let context = pg_sys::ProcessUtilityContext::PROCESS_UTILITY_QUERY;
        here(|| {
            pg_sys::ProcessUtility(
                statement,
                text,
                false,
                context,
                null_mut(),
                null_mut(),
                pg_sys::None_Receiver,
                null_mut(),
            )
        });
    }
}

/// Shares the sequence that ALTER TABLE has just created for a column, as every other node does with its own.
///
/// # Safety
/// `statement` must be valid and have been executed.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn after_create_sequence(statement: *const pg_sys::CreateSeqStmt) {
    // SAFETY: the statement names a sequence. Only ALTER TABLE sets its owner.
    let (sequence, is_for_column) =
        unsafe { (named::relation((*statement).sequence), (*statement).ownerId.is_valid()) };
    let is_propagated = !ddl_propagation::is_here() || ddl_propagation::is_for_user();
    if IS_ON_ALL_NODES.get()
        && is_for_column
        && is_propagated
        && let Some(map) = map::current().or_raise()
    {
        Sequence::read(sequence).place_new(&map, ALTERED.get());
    }
}
