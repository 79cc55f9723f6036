//! Finds out whether other nodes have an object, so that a change to it never stays on one node.

use crate::cluster::ddl::ddl_propagation::{AllNodes, ask};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport;
use crate::pg::catalog::{self, Catalog, Object};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::PgSqlErrorCode::{self, *};
use std::ffi::CString;

/// The errors of a node that lacks something that a statement names.
pub const MISSING: [PgSqlErrorCode; 6] = [
    ERRCODE_UNDEFINED_OBJECT,
    ERRCODE_UNDEFINED_TABLE,
    ERRCODE_UNDEFINED_FUNCTION,
    ERRCODE_UNDEFINED_COLUMN,
    ERRCODE_UNDEFINED_FILE,
    ERRCODE_INVALID_SCHEMA_NAME,
];

const IDENTIFY: &str = "SELECT ARRAY[pg_describe_object($1, $2, 0), type, object_names::text, object_args::text]
    FROM pg_identify_object_as_address($1, $2, 0)";
const FIND: &str = "SELECT pg_catalog.pg_get_object_address($1, $2::pg_catalog.text[], $3::pg_catalog.text[])";

/// An object that other nodes may have, by a name that means the same there.
pub struct SharedObject {
    description: String,
    /// The arguments of `pg_get_object_address`.
    address: Vec<Option<CString>>,
}

impl SharedObject {
    /// `None` for a temporary object.
    pub fn of((class, oid): Object) -> Option<Self> {
        let is_temporary = |(class, oid)| Catalog::Schema.is(class) && catalog::is_temporary_schema(oid);
        if catalog::dependencies((class, oid)).into_iter().any(is_temporary) {
            return None;
        }
        let row = server::with_system_names(|| spi::one::<Vec<Option<String>>>(IDENTIFY, &[class.into(), oid.into()]));
        let mut texts = row?.into_iter();
        Some(Self { description: texts.next()??, address: texts.map(|text| CString::new(text?).ok()).collect() })
    }

    pub fn exists_on(&self, node: NodeId) -> bool {
        let find = || transport::to(node).and_then(|link| ask(&link, FIND, &self.address)).or_raise();
        subtransaction::catch_any(&MISSING, find).is_ok()
    }

    /// Fails if another node has the object. `cause` has kept the nodes from changing it.
    pub fn require_local(&self, cause: &OrochiError) -> Result<(), OrochiError> {
        for link in AllNodes::connect()?.iter().flat_map(AllNodes::others) {
            let node = link.node().id;
            // A node that lacks the session's role would seem to lack the object.
            transport::to(node)?.execute("SELECT", &[])?;
            if self.exists_on(node) {
                return Err(OrochiError::OperationFailed {
                    what: format!("cannot change {} on this node only", self.description),
                    sqlstate: ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                    detail: format!("It also exists on node {node}, and the statement failed on another node: {cause}"),
                    hint: Some("Create the missing object on all nodes first. For a local table, distribute it."),
                });
            }
        }
        Ok(())
    }
}
