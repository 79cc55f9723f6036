//! The replacements for the large object functions. They have the names and arguments of the originals, so fast-path calls can use them.

use super::{cluster, locate, other_holders};
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::session::redirect::builtins::{Builtin, Family};
use crate::cluster::transaction::unseen;
use crate::cluster::transport;
use crate::pg::catalog::large_object::{self, PAGES, Visibility};
use crate::pg::catalog::{BuiltinType, Function};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::Frame;
use crate::pg::fmgr::{call, function};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server;
use pgrx::prelude::*;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

/// A descriptor on another node has the node's ID above this many bits.
const DESCRIPTOR_BITS: u32 = 20;
/// New OIDs are random, because the nodes' OID counters run through the same values. Some clients take them for signed integers.
const NEW_OIDS: Range<u32> = 1 << 24..1 << 31;
const MAX_OID_ATTEMPTS: u32 = 100;
/// The largest `bytea`.
const MAX_READ: i32 = (1 << 30) - 5;
/// Of libpq/libpq-fs.h.
const INV_WRITE: usize = 0x20000;

/// Whether a built-in function creates an object.
pub fn creates(builtin: &Builtin) -> bool {
    ["lo_creat", "lo_create", "lo_from_bytea", "lo_import"].contains(&builtin.name())
}

/// Invariant: the arguments are valid for the built-in function.
struct Call {
    builtin: &'static Builtin,
    definition: Function,
    arguments: Vec<Datum>,
}

#[pg_extern(sql = false)]
fn redirected_large_object(frame: Frame) -> pgrx::Internal {
    let definition = Function::get(frame.function());
    let builtin = Builtin::authorize_namesake(Family::LargeObject, &definition).or_raise();
    // The replacements are strict.
    let arguments = (0..definition.arguments.len()).filter_map(|number| frame.value(number)).collect();
    let call = Call { builtin, definition, arguments };
    if builtin.oid == pg_sys::F_LOREAD && call.arguments[1].value() as i32 > MAX_READ {
        OrochiError::LimitExceeded { what: "large object read request is too large".into() }.raise();
    }
    let result = match cluster() {
        None => call.run_here(),
        Some(map) if creates(builtin) => call.create(&map).or_raise(),
        Some(map) => call.route(&map).or_raise(),
    };
    Some(result).into()
}

impl Call {
    fn run_here(&self) -> Datum {
        // SAFETY: `authorize_namesake` has matched the argument types with the built-in's, which takes at most three.
        unsafe { call::function(self.builtin.oid.into(), &self.arguments) }.unwrap_or(Datum::null())
    }

    fn writes(&self) -> bool {
        match self.builtin.name() {
            "lo_open" => self.arguments[1].value() & INV_WRITE != 0,
            name => ["lowrite", "lo_put", "lo_truncate", "lo_truncate64", "lo_unlink"].contains(&name),
        }
    }

    /// The first argument is an object or a descriptor.
    fn route(mut self, map: &ClusterMap) -> Result<Datum, OrochiError> {
        let first = self.arguments[0].value() as u32;
        let node = if self.builtin.arguments[0] == BuiltinType::Oid {
            locate(map, first.into(), if self.writes() { Visibility::Latest } else { Visibility::Snapshot })?
        } else if let Some(node) = map.others().find(|node| node.id == first >> DESCRIPTOR_BITS) {
            self.arguments[0] = (first % (1 << DESCRIPTOR_BITS)).into();
            node.id
        } else {
            map.me
        };
        if self.writes() { unseen::write(PAGES, node) } else { unseen::require_seen(PAGES, node) }?;
        let result = if node == map.me { self.run_here() } else { self.run_on(node)? };
        if self.builtin.oid != pg_sys::F_LO_OPEN {
            return Ok(result);
        }
        let prefix = if node == map.me { 0 } else { (node as usize) << DESCRIPTOR_BITS };
        let descriptor = i32::try_from(prefix | result.value()).ok().filter(|_| result.value() >> DESCRIPTOR_BITS == 0);
        descriptor
            .map(Datum::from)
            .ok_or_else(|| OrochiError::LimitExceeded { what: "too many open large objects".into() })
    }

    fn run_on(&self, node: NodeId) -> Result<Datum, OrochiError> {
        if self.builtin.oid == pg_sys::F_LO_EXPORT {
            return Err(OrochiError::Unsupported {
                what: format!("cannot export a large object of node {node} to a file on this server"),
                hint: Some("Connect to that node, or export it on the client, as with psql's \\lo_export."),
            });
        }
        let types = self.builtin.arguments;
        // SAFETY: each argument has its type, and the text is copied before it is freed.
        let text = |(kind, value): (&BuiltinType, &Datum)| unsafe {
            let text = function::output(kind.oid(), *value);
            let copy = text.to_owned();
            pg_sys::pfree(text.as_ptr().cast_mut().cast());
            Some(copy)
        };
        let parameters: Vec<_> = types.iter().zip(&self.arguments).map(text).collect();
        let placeholders: Vec<_> = (1..=types.len()).map(|number| format!("${number}")).collect();
        let statement = format!("SELECT pg_catalog.{}({})", self.builtin.name(), placeholders.join(", "));
        let link = transport::to(node)?;
        let reply = if self.writes() {
            link.query(&statement, &parameters)
        } else {
            link.query_reading(&statement, &parameters)
        }?;
        let mut result = None;
        while let Some(answer) = reply.next()? {
            if let Some(text) = (answer.rows() > 0).then(|| answer.value(0, 0)).flatten() {
                result = Some(function::input(self.definition.result, text));
            }
        }
        result.ok_or_else(|| OrochiError::Internal(format!("{} returned nothing on node {node}", self.builtin.name())))
    }

    /// Creates the object before it asks the other nodes, so that of two concurrent creators at least one sees the other.
    fn create(&self, map: &ClusterMap) -> Result<Datum, OrochiError> {
        let (function, mut arguments, position) = match self.builtin.oid {
            pg_sys::F_LO_CREAT => (pg_sys::F_LO_CREATE, vec![Datum::null()], 0),
            pg_sys::F_LO_IMPORT_TEXT => {
                (pg_sys::F_LO_IMPORT_TEXT_OID.to_u32(), vec![self.arguments[0], Datum::null()], 1)
            }
            function => {
                (function, self.arguments.clone(), usize::from(function == pg_sys::F_LO_IMPORT_TEXT_OID.to_u32()))
            }
        };
        server::forbid_if_read_only(c"lo_create()");
        unseen::write(PAGES, map.me)?;
        let requested = Some(arguments[position].value() as u32).filter(|oid| *oid != 0);
        for attempt in 0..MAX_OID_ATTEMPTS {
            let random = NEW_OIDS.start
                + RandomState::new().hash_one((server::my_pid(), attempt)) as u32 % NEW_OIDS.len() as u32;
            let object = Oid::from(requested.unwrap_or(random));
            if large_object::exists(object, Visibility::Uncommitted) && requested.is_none() {
                continue;
            }
            arguments[position] = object.into();
            // SAFETY: this variant of the function takes the OID at that position.
            unsafe { call::function(function.into(), &arguments) };
            let Some(node) = other_holders(map, object, Visibility::Uncommitted)?.pop() else {
                return Ok(object.into());
            };
            if let Some(oid) = requested {
                return Err(OrochiError::OperationFailed {
                    what: format!("large object {oid} already exists"),
                    sqlstate: PgSqlErrorCode::ERRCODE_UNIQUE_VIOLATION,
                    detail: format!("It is stored on node {node}."),
                    hint: Some("Pass 0 to get an unused OID."),
                });
            }
            // SAFETY: the function takes an OID.
            unsafe { call::function(pg_sys::F_LO_UNLINK.into(), &[object.into()]) };
        }
        Err(OrochiError::LimitExceeded { what: "could not find an unused OID for a large object".into() })
    }
}
