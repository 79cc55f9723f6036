//! Finds the parts of a continuous aggregate. Its view names them in a call of `continuous_rows`, so they survive renames and dumps.

use super::shape::Shape;
use crate::pg::catalog::invalidation::Listener;
use crate::pg::catalog::{self, BuiltinType, Catalog, Function, RelKind, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OidExt, OpenRel, server};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::rc::Rc;

pub struct Aggregate {
    pub view: Oid,
    /// The hypertable of materialized rows.
    pub storage: Oid,
    /// A view with the defining query.
    pub definition: Oid,
    pub state: Oid,
    pub log: Oid,
    /// Owns all five. Otherwise anybody could declare another role's relations to be parts.
    pub owner: Oid,
    pub materialized_only: bool,
    shape: OnceCell<Shape>,
}

thread_local! {
    /// By the OID of each part. Not dropped at exit, when PostgreSQL can no longer be called.
    static CACHE: RefCell<ManuallyDrop<BTreeMap<u32, Rc<Aggregate>>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
    static IS_OUTDATED: Cell<bool> = const { Cell::new(false) };
}

fn on_invalidation(relation: Oid) {
    if relation.is_invalid() || CACHE.with_borrow(|cache| cache.contains_key(&relation.to_u32())) {
        IS_OUTDATED.set(true);
    }
}

/// Invalid before ALTER EXTENSION UPDATE.
pub fn scan_function() -> Oid {
    use BuiltinType::{AnyElement, Int8Multirange, Regclass, Uuid};
    let arguments = [AnyElement, Regclass, Regclass, Regclass, Uuid, Int8Multirange].map(BuiltinType::oid);
    Function::find(c"orochi_internal", c"continuous_rows", &arguments)
}

/// The hypertable that stores a continuous aggregate; any other relation as it is.
pub fn storage_or_self(relation: Oid) -> Oid {
    Aggregate::of_view(relation).map_or(relation, |aggregate| aggregate.storage)
}

impl Aggregate {
    /// The aggregate that a relation belongs to. Takes no lock.
    pub fn of_part(relation: Oid) -> Option<Rc<Self>> {
        static LISTENER: Listener = Listener::new(on_invalidation);
        if IS_OUTDATED.replace(false) {
            CACHE.with_borrow_mut(|cache| cache.clear());
        }
        if let Some(cached) = CACHE.with_borrow(|cache| cache.get(&relation.to_u32()).cloned()) {
            return Some(cached);
        }
        let log = Self::load(relation)?.log;
        let before = LISTENER.count();
        // A later copy of the view is an ordinary view.
        let found = Rc::new(Self::load(log).filter(|found| found.parts().contains(&relation))?);
        if LISTENER.count() == before {
            CACHE.with_borrow_mut(|cache| cache.extend(found.parts().map(|part| (part.to_u32(), found.clone()))));
        }
        Some(found)
    }

    pub fn of_view(view: Oid) -> Option<Rc<Self>> {
        (RelKind::of(view) == RelKind::VIEW).then(|| Self::of_part(view))?.filter(|found| found.view == view)
    }

    /// Locks the view of an aggregate that the current user owns.
    pub fn owned(view: Oid, lock: LockMode) -> Rc<Self> {
        let name = OpenRel::owned(view, lock).rel().name();
        let wrong = || OrochiError::WrongObject { what: format!("\"{name}\" is not a continuous aggregate") };
        Self::of_view(view).ok_or_else(wrong).or_raise()
    }

    pub fn all() -> Vec<Rc<Self>> {
        relations::views_using(Catalog::Function.object(scan_function()))
            .into_iter()
            .filter_map(Self::of_view)
            .collect()
    }

    fn load(part: Oid) -> Option<Self> {
        let function = scan_function();
        let callers = relations::views_using(Catalog::Function.object(function));
        let views = relations::views_using(Catalog::Relation.object(part));
        let mut found =
            views.into_iter().filter(|view| callers.contains(view)).filter_map(|view| Self::parse(view, function));
        found.find(|found| found.parts().contains(&part))
    }

    fn parse(view: Oid, function: Oid) -> Option<Self> {
        let mut call = None;
        relations::view_query(view)?.node().contains(&mut |node| {
            call = node.as_func().filter(|call| call.funcid == function);
            call.is_some()
        });
        let call = call?;
        let [row, definition, state, log, _token, stale] = children!(call.args)[..] else { return None };
        let relation = |node: NodeRef| Some(Oid::from(node.as_const()?.constvalue.value() as u32));
        let owner = |relation| relations::class(relation).map(|class| class.relowner);
        let found = Self {
            view,
            storage: catalog::type_relation(row.result_type()),
            definition: relation(definition)?,
            state: relation(state)?,
            log: relation(log)?,
            owner: owner(view)?,
            materialized_only: stale.as_const().is_some(),
            shape: OnceCell::new(),
        };
        found.parts().into_iter().all(|part| owner(part) == Some(found.owner)).then_some(found)
    }

    pub fn parts(&self) -> [Oid; 5] {
        [self.view, self.definition, self.storage, self.state, self.log]
    }

    pub fn name(&self) -> String {
        relations::sql_name(self.view)
    }

    pub fn shape(&self) -> &Shape {
        self.shape.get_or_init(|| {
            let query =
                relations::view_query(self.definition).ok_or(OrochiError::NoSuchRelation { oid: self.definition });
            self.as_owner(|| query.and_then(Shape::of).or_raise())
        })
    }

    /// Runs `body` as REFRESH MATERIALIZED VIEW would. Row security is an error, since stored rows cannot depend on the session.
    pub fn as_owner<R>(&self, body: impl FnOnce() -> R) -> R {
        server::as_user(self.owner, || server::with_setting(c"row_security", Some(c"off"), body))
    }
}
