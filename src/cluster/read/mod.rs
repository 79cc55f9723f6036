//! Reading distributed tables: where a statement names one, it means the rows of all nodes.
//!
//! A scan of the whole table is one node of the plan. It gives the rows of the partitions that are here, by the plan that PostgreSQL made for
//! them, and then those of the other nodes, which it asks for their part of the table: the columns that the statement uses, of the rows that
//! meet the conditions that mean the same everywhere. What is above, PostgreSQL does. Where nodes have more to do than to send rows, this one
//! executes the same statement as the others, at the same time: [`here`].
//!
//! - [`planning`]: the path, with [`estimate`], [`locks`] and [`late_locks`]. [`place`]: which nodes are asked. [`conditions`]: which conditions other nodes check, and their text.
//!   [`functions`]: what they may call. [`lookups`]: rows for each row of a join. [`first_rows`], [`duplicates`]: how many rows are wanted. [`members`] and [`only`]: what PostgreSQL would take for empty. [`beside`]: what lies beside a shard.
//! - [`joins`]: joins that every node executes for its own rows. [`colocation`]: which these are. [`spread`]: what is known of a relation for that. [`statement`]: their text.
//! - [`groups`]: aggregation on every node. [`whole_groups`]: by the distribution column. [`states`]: what is asked for aggregates, and what comes.
//! - [`node`]: the plan's node. [`request`]: what it asks. [`reach`]: which nodes a whole query reads. [`answers`]: the rows that came. [`analyzed`]: how nodes came by them.

pub mod analyzed;
mod answers;
mod beside;
mod colocation;
mod conditions;
mod duplicates;
mod estimate;
mod explain;
mod first_rows;
mod functions;
mod groups;
mod here;
mod joins;
mod late_locks;
mod locks;
mod lookups;
mod members;
mod node;
mod only;
mod padded;
mod planning;
mod reach;
mod request;
mod spread;
mod statement;
mod states;
mod whole_groups;

pub use groups::{add_group_path, may_concern as may_concern_groups};
pub use joins::{add_paths as add_join_paths, may_concern as may_concern_join};
pub use late_locks::place as place_locks;
pub use members::revive;
pub use only::note as note_only;
pub use planning::{allow_pruning, set_rel_pathlist};

/// Makes the nodes of plans known. Once, in `_PG_init`.
pub fn register() {
    crate::cluster::snapshot::register(reach::reads);
    node::register();
    late_locks::register();
}
