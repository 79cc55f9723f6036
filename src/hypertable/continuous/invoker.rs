//! Refuses `security_invoker` on an aggregate. Its stored rows are the same for all roles, so it cannot apply a reader's policies.

use super::aggregate::Aggregate;
use super::unsupported;
use crate::pg::catalog::{self, relations};
use crate::pg::node::parse_tree::{relation, string};
use crate::pg::node::{NodeRef, Ref, children, field, items};
use crate::pg::{LockMode, OpenRel, pg_sys};

fn refuse(aggregate: &Aggregate) -> ! {
    unsupported(
        format!("security_invoker is not supported for continuous aggregate {}", aggregate.name()),
        "Materialized rows cannot reflect the reader's privileges and row-level security policies.",
        "Leave the option off, and grant access through a view that filters the aggregate.",
    )
    .raise()
}

fn enables_it(option: Ref<pg_sys::DefElem>) -> bool {
    // SAFETY: reads a well-formed option, and raises an error for a value that is not Boolean.
    string!(option.defname).as_deref() == Some("security_invoker") && unsafe { pg_sys::defGetBoolean(option.raw()) }
}

/// Checks ALTER VIEW and CREATE OR REPLACE VIEW.
pub fn check_statement(statement: NodeRef) -> Option<()> {
    let (name, options): (_, Vec<_>) = match statement.cast::<pg_sys::ViewStmt>() {
        Some(view) => (field!(view.view).filter(|_| view.replace), items!(view.options, DefElem).collect()),
        None => {
            let alter = statement.cast::<pg_sys::AlterTableStmt>()?;
            let sets =
                items!(alter.cmds, AlterTableCmd).filter(|it| it.subtype == pg_sys::AlterTableType::AT_SetRelOptions);
            (field!(alter.relation), sets.flat_map(|command| items!(command.def, DefElem)).collect())
        }
    };
    let aggregate = Aggregate::of_part(relation(name.filter(|_| !options.is_empty()))?)?;
    options.into_iter().any(enables_it).then(|| refuse(&aggregate))
}

/// An aggregate from before version 0.4.0 may have the option. It stays readable unless a source has row-level security.
/// `request` is one that the planner makes about `continuous_rows`.
pub fn check_query(request: NodeRef) -> Option<()> {
    let request = request.cast::<pg_sys::SupportRequestSimplify>()?;
    let call = field!(request.fcall)?;
    let aggregate = Aggregate::of_part(catalog::type_relation(children!(call.args).first()?.result_type()))?;
    let view = OpenRel::table(aggregate.view, LockMode::AccessShare);
    // SAFETY: the view is open, and the options of a view are null or `ViewOptions`.
    let is_invoker = unsafe { (*view.rel().raw()).rd_options.cast::<pg_sys::ViewOptions>().as_ref() }?.security_invoker;
    let is_secured = || aggregate.shape().tables().filter_map(relations::class).any(|table| table.relrowsecurity);
    (is_invoker && is_secured()).then(|| refuse(&aggregate))
}
