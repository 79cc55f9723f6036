//! Finds the parts of a continuous aggregate. Its view names them in a call of `continuous_rows`, so they survive renames and dumps.

use super::shape::Shape;
use crate::pg::catalog::{self, Function, relations};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OidExt, OpenRel, server};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::Once;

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
    static INVALIDATIONS: Cell<u64> = const { Cell::new(0) };
}

extern "C-unwind" fn on_invalidation(_argument: pg_sys::Datum, relation: Oid) {
    INVALIDATIONS.set(INVALIDATIONS.get() + 1);
    if relation.is_invalid() || CACHE.with_borrow(|cache| cache.contains_key(&relation.to_u32())) {
        IS_OUTDATED.set(true);
    }
}

/// Invalid before ALTER EXTENSION UPDATE.
pub fn scan_function() -> Oid {
    use pg_sys::{ANYELEMENTOID, INT8MULTIRANGEOID, REGCLASSOID, UUIDOID};
    let arguments = [ANYELEMENTOID, REGCLASSOID, REGCLASSOID, REGCLASSOID, UUIDOID, INT8MULTIRANGEOID];
    Function::find(c"orochi_internal", c"continuous_rows", &arguments)
}

/// The hypertable that stores a continuous aggregate; any other relation as it is.
pub fn storage_or_self(relation: Oid) -> Oid {
    Aggregate::of_view(relation).map_or(relation, |aggregate| aggregate.storage)
}

impl Aggregate {
    /// The aggregate that a relation belongs to. Takes no lock.
    pub fn of_part(relation: Oid) -> Option<Rc<Self>> {
        static CALLBACK: Once = Once::new();
        if IS_OUTDATED.replace(false) {
            CACHE.with_borrow_mut(|cache| cache.clear());
        }
        if let Some(cached) = CACHE.with_borrow(|cache| cache.get(&relation.to_u32()).cloned()) {
            return Some(cached);
        }
        let log = Self::load(relation)?.log;
        // SAFETY: the callback lives as long as the process, and raises nothing.
        CALLBACK.call_once(|| unsafe { pg_sys::CacheRegisterRelcacheCallback(Some(on_invalidation), 0.into()) });
        let before = INVALIDATIONS.get();
        // A later copy of the view is an ordinary view.
        let found = Rc::new(Self::load(log).filter(|found| found.parts().contains(&relation))?);
        if INVALIDATIONS.get() == before {
            CACHE.with_borrow_mut(|cache| cache.extend(found.parts().map(|part| (part.to_u32(), found.clone()))));
        }
        Some(found)
    }

    pub fn of_view(view: Oid) -> Option<Rc<Self>> {
        (catalog::relation_kind(view) == pg_sys::RELKIND_VIEW)
            .then(|| Self::of_part(view))?
            .filter(|found| found.view == view)
    }

    /// Locks the view of an aggregate that the current user owns.
    pub fn owned(view: Oid, lock: LockMode) -> Rc<Self> {
        let name = OpenRel::owned(view, lock).rel().name();
        let wrong = || OrochiError::WrongObject { what: format!("\"{name}\" is not a continuous aggregate") };
        Self::of_view(view).ok_or_else(wrong).or_raise()
    }

    pub fn all() -> Vec<Rc<Self>> {
        relations::views_using((pg_sys::ProcedureRelationId, scan_function()))
            .into_iter()
            .filter_map(Self::of_view)
            .collect()
    }

    fn load(part: Oid) -> Option<Self> {
        let function = scan_function();
        let callers = relations::views_using((pg_sys::ProcedureRelationId, function));
        let views = relations::views_using((pg_sys::RelationRelationId, part));
        let mut found =
            views.into_iter().filter(|view| callers.contains(view)).filter_map(|view| Self::parse(view, function));
        found.find(|found| found.parts().contains(&part))
    }

    fn parse(view: Oid, function: Oid) -> Option<Self> {
        let mut call = None;
        relations::view_query(view)?.node().contains(&mut |node| {
            call = node.cast::<pg_sys::FuncExpr>().filter(|call| call.funcid == function);
            call.is_some()
        });
        let call = call?;
        let [row, definition, state, log, _token, stale] = children!(call.args)[..] else { return None };
        let relation = |node: NodeRef| Some(Oid::from(node.cast::<pg_sys::Const>()?.constvalue.value() as u32));
        let owner = |relation| relations::class(relation).map(|class| class.relowner);
        let found = Self {
            view,
            storage: catalog::type_relation(row.result_type()),
            definition: relation(definition)?,
            state: relation(state)?,
            log: relation(log)?,
            owner: owner(view)?,
            materialized_only: stale.cast::<pg_sys::Const>().is_some(),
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
