//! Executes on this node the ALTER TABLE commands that an ordinary table accepts and a partitioned one does not, or handles differently.
//!
//! Foreign keys are added and validated one by one, after the other commands.
//! Sequences of new serial and identity columns are shared before they fill the existing rows.

use super::{alter_index, foreign_keys, identity_columns, inherited_expressions, named};
use crate::cluster::ddl::ddl_propagation::{self, here};
use crate::cluster::ddl::unsharded;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::sequences::ddl::Sequence;
use crate::partitioning::parts::{self, statements::Next};
use crate::pg::catalog::{RelKind, constraints, lookup, options};
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{Ref, field, parse_tree, set};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{AlterTableStmt, Oid};
use crate::pg::session_state::Scoped;
use crate::pg::{LockMode, OidExt, OpenRel, partition, server};
use std::cell::Cell;

thread_local! {
    /// The table of the innermost running ALTER TABLE that every node executes.
    static ALTERED: Cell<Option<Oid>> = const { Cell::new(None) };
}

/// Whether every node is executing the current ALTER TABLE.
pub fn is_on_all_nodes() -> bool {
    ALTERED.get().is_some()
}

/// The steps of a statement, in the order in which they run.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Table,
    UsingIndex,
    AddForeignKey,
    Validate,
}

fn step(command: Subcommand) -> Step {
    match command {
        Subcommand::AddConstraint(constraint) if constraint.is_foreign_key() => Step::AddForeignKey,
        Subcommand::AddConstraint(constraint) if !constraint.indexname.is_null() => Step::UsingIndex,
        Subcommand::ValidateConstraint => Step::Validate,
        _ => Step::Table,
    }
}

/// Executes the statement if it is for a distributed or reference table; true if it is done.
#[pgrx::pg_guard]
pub extern "C-unwind" fn execute(statement: UtilityPlan, origin: Origin, next: &Next) -> bool {
    let Some(alter) = statement.node().as_alter_table() else { return false };
    let table = named::relation(field!(alter.relation));
    if RelKind::of(table) == RelKind::PARTITIONED_INDEX {
        return set_index_parameters(statement, alter, origin, table);
    }
    let Some(distribution) = Distribution::of(table).filter(|_| alter.is_for_table()) else {
        return false;
    };
    let commands = Vec::from_iter(alter.copy().commands());
    let run = |commands: &[_]| {
        let own = alter.with_commands(commands.iter().copied());
        inherited_expressions::align(own, table);
        let execute = || next.run(statement.with_node(own));
        let _altered = Scoped::set(&ALTERED, Some(table));
        foreign_keys::around_type_change(own, table, || identity_columns::around_addition(own, table, execute));
    };
    if distribution == Distribution::Reference
        || unsharded::is(table)
        || commands.iter().all(|command| step(command.kind()) == Step::Table)
    {
        run(&commands);
        // PostgreSQL invalidates only the child. A shipped query that is being planned for the parent would keep scanning it.
        for command in &commands {
            if let Subcommand::NoInherit(parent) = command.kind() {
                OpenRel::table(named::relation(parent), LockMode::AccessShare).rel().invalidate();
            }
        }
        return true;
    }
    drop(OpenRel::owned(table, alter.lock_mode()));
    let [for_table, using_index, added, validated] =
        [Step::Table, Step::UsingIndex, Step::AddForeignKey, Step::Validate].map(|wanted| {
            commands.iter().copied().filter(|command| step(command.kind()) == wanted).collect::<Vec<_>>()
        });
    if !for_table.is_empty() {
        run(&for_table);
    }
    for command in using_index {
        alter_index::add_constraint(table, alter.with_commands([command]), origin.text());
    }
    for command in added {
        let Subcommand::AddConstraint(key) = command.kind() else { continue };
        let is_emulated = foreign_keys::EMULATES_NOT_VALID && !key.initially_valid;
        if is_emulated {
            set!(key, initially_valid = true);
        }
        foreign_keys::add(table, is_emulated, || run(&[command]));
    }
    for command in validated {
        if foreign_keys::EMULATES_NOT_VALID
            && let Some(constraint) = constraints::by_name(table, command.name())
        {
            foreign_keys::validate(table, constraint);
        }
        run(&[command]);
    }
    true
}

/// Executes a statement that only sets or resets storage parameters of an index of a distributed table or hypertable, or sets the
/// tablespace of the former; false for any other.
fn set_index_parameters(statement: UtilityPlan, alter: Ref<AlterTableStmt>, origin: Origin, index: Oid) -> bool {
    let table = lookup::index_table(index).unwrap_or_default();
    let is_ours = Distribution::of(table).is_some() && !unsharded::is(table) || parts::has_parts(table);
    let is_supported = |command| match command {
        Subcommand::SetParameters(_) | Subcommand::ResetParameters(_) => true,
        Subcommand::SetTablespace => Distribution::of(table).is_some(),
        _ => false,
    };
    if !is_ours || !alter.commands().all(|command| is_supported(command.kind())) {
        return false;
    }
    server::forbid_if_read_only(c"ALTER INDEX");
    drop(OpenRel::owned(table, LockMode::ShareUpdateExclusive));
    for member in partition::family(index, LockMode::AccessShare) {
        let for_member = |copy: Ref<AlterTableStmt>| {
            set!(copy, relation = parse_tree::range_var(member).or(field!(copy.relation)));
            copy.node()
        };
        if RelKind::of(member) == RelKind::INDEX {
            here(|| statement.with_node(for_member(alter.copy())).execute(origin.nested()));
            continue;
        }
        // New partitions and dumps take their parameters from the partitioned index.
        alter.commands().for_each(|command| match command.kind() {
            Subcommand::SetParameters(changes) => options::alter_index(member, changes, false),
            Subcommand::ResetParameters(changes) => options::alter_index(member, changes, true),
            _ => ddl::execute_parsed(for_member(alter.with_commands([command])), origin.text()),
        });
    }
    true
}

/// Shares the sequence that ALTER TABLE has just created for a column, as every other node does with its own.
#[pgrx::pg_guard]
pub extern "C-unwind" fn after_create_sequence(statement: UtilityPlan) {
    let Utility::CreateSequence(create) = statement.node().utility() else { return };
    // Only ALTER TABLE sets the owner.
    let (sequence, is_for_column) = (named::relation(field!(create.sequence)), create.ownerId.is_valid());
    let is_propagated = !ddl_propagation::is_here() || ddl_propagation::is_for_user();
    if let Some(table) = ALTERED.get()
        && is_for_column
        && is_propagated
        && let Some(map) = map::current().or_raise()
    {
        Sequence::read(sequence).place_new(&map, table);
    }
}
