//! `orochi.run_on_nodes`.

use super::acquire;
use super::reply::Reply;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::sys::client::libpq::Status;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::node::NodeRef;
use crate::pg::node::parse_tree::{self, Utility};
use pgrx::prelude::*;

type Row = (i32, Option<Vec<Option<String>>>);

/// Executes a statement on other nodes, as the current user and in the current transaction. Returns the rows of each node as text, and NULL for a statement that has none.
#[pg_extern(volatile, parallel_unsafe)]
fn run_on_nodes(
    statement: NotNull<&str>,
    node_ids: default!(Option<Vec<Option<i32>>>, "NULL"),
) -> TableIterator<'static, (name!(node_id, i32), name!(result, Option<Vec<Option<String>>>))> {
    TableIterator::new(run(statement.0, node_ids).or_raise())
}

fn run(statement: &str, node_ids: Option<Vec<Option<i32>>>) -> Result<Vec<Row>, OrochiError> {
    require_one(statement)?;
    let map = map::current()?
        .ok_or_else(|| OrochiError::WrongObject { what: "this server is not part of a cluster".into() })?;
    let nodes: Vec<NodeId> = match node_ids {
        Some(ids) => ids.into_iter().flatten().map(|id| id as NodeId).collect(),
        None => map.others().map(|node| node.id).collect(),
    };
    if nodes.contains(&map.me) {
        return Err(OrochiError::InvalidOption {
            what: format!("node {} is this server", map.me),
            hint: "Execute the statement directly, or omit this node from node_ids.".into(),
        });
    }
    let send = |id: NodeId| acquire::to(id)?.query_user_text(statement, &[]);
    let replies =
        nodes.iter().map(|id| Ok((*id, send(*id)?))).collect::<Result<Vec<(NodeId, Reply)>, OrochiError>>()?;
    let mut rows = Vec::new();
    for (node, reply) in replies {
        let before = rows.len();
        let mut has_columns = false;
        while let Some(answer) = reply.next()? {
            has_columns |= answer.columns() > 0;
            if answer.status() == Status::CopyIn || answer.status() == Status::CopyOut {
                return Err(OrochiError::Unsupported {
                    what: "run_on_nodes() does not support COPY to or from the client".into(),
                    hint: None,
                });
            }
            for row in 0..answer.rows() {
                let value = |column| answer.value(row, column).map(|value| value.to_string_lossy().into_owned());
                rows.push((node as i32, Some((0..answer.columns()).map(value).collect())));
            }
        }
        if rows.len() == before && !has_columns {
            rows.push((node as i32, None));
        }
    }
    Ok(rows)
}

/// Raises an error unless the text is one statement, which leaves the transaction alone.
fn require_one(text: &str) -> Result<(), OrochiError> {
    match parse_tree::single_statement(text).map(NodeRef::utility) {
        Some(Utility::Transaction(_)) => Err(OrochiError::Unsupported {
            what: "run_on_nodes() does not support transaction control statements".into(),
            hint: Some("Remote transactions commit or roll back with the local transaction."),
        }),
        Some(_) => Ok(()),
        None => Err(OrochiError::Unsupported {
            what: "run_on_nodes() cannot execute multiple statements in one call".into(),
            hint: None,
        }),
    }
}

extension_sql!(
    r#"
COMMENT ON FUNCTION @extschema@.run_on_nodes(text, int[]) IS 'executes a statement on other nodes, in the current transaction';
"#,
    name = "run_on_nodes_comment",
    requires = [run_on_nodes]
);
