//! The target tables of a running ModifyTable node, with their triggers and MERGE actions.

use crate::node::{Ref, field};
use crate::pg_sys::{self, AttrNumber, FmgrInfo, MergeActionState, ModifyTableState, Oid, ResultRelInfo, Trigger};
use crate::{Rel, compat};

impl Ref<ModifyTableState> {
    /// The table that the statement names.
    #[inline]
    pub fn root_target(self) -> Ref<ResultRelInfo> {
        field!(self.rootResultRelInfo).unwrap_or_else(|| unreachable!("ModifyTable without a target"))
    }

    /// The tables or partitions of the plan, without those that only tuple routing reaches.
    pub fn planned_targets(self) -> impl Iterator<Item = Ref<ResultRelInfo>> {
        // SAFETY: the array has `mt_nrels` elements.
        (0..self.mt_nrels.max(0) as usize).map(move |index| unsafe { Ref::of(self.resultRelInfo.add(index)) })
    }

    pub fn planned_target(self, table: Oid) -> Option<Ref<ResultRelInfo>> {
        // SAFETY: returns null or an element of the node's array.
        unsafe { Ref::new(pg_sys::ExecLookupResultRelByOid(self.raw(), table, true, false)) }
    }
}

impl Ref<ResultRelInfo> {
    #[inline]
    pub fn open_table(&self) -> Rel<'_> {
        // SAFETY: the executor holds its result relations open.
        unsafe { Rel::new(self.ri_RelationDesc) }
    }

    pub fn merge_action_states(self) -> Vec<Ref<MergeActionState>> {
        // SAFETY: each list is null or holds action states, which live as long as their result relation.
        unsafe {
            compat::merge_actions(self.raw())
                .into_iter()
                .flat_map(|list| compat::pointers(list))
                .map(|state| Ref::of(state))
                .collect()
        }
    }

    /// Each with its function lookup, which is zeroed until the trigger first fires.
    pub fn before_update_row_triggers(self) -> impl Iterator<Item = (Ref<Trigger>, Ref<FmgrInfo>)> {
        const KIND: u32 = pg_sys::TRIGGER_TYPE_ROW | pg_sys::TRIGGER_TYPE_BEFORE | pg_sys::TRIGGER_TYPE_UPDATE;
        let count = field!(self.ri_TrigDesc).map_or(0, |all| all.numtriggers.max(0) as usize);
        // SAFETY: both arrays have an element for each trigger.
        let at = move |index| unsafe {
            (Ref::of((*self.ri_TrigDesc).triggers.add(index)), Ref::of(self.ri_TrigFunctions.add(index)))
        };
        (0..count).map(at).filter(|(trigger, _)| trigger.tgtype as u32 & (KIND | pg_sys::TRIGGER_TYPE_INSTEAD) == KIND)
    }
}

impl Rel<'_> {
    pub fn has_before_update_row_triggers(self) -> bool {
        // SAFETY: the relation is open, so `trigdesc` is null or valid.
        unsafe { (*self.raw()).trigdesc.as_ref() }.is_some_and(|triggers| triggers.trig_update_before_row)
    }

    /// The number that one of its columns has in a partition. Dropped columns can make them differ.
    pub fn column_in_partition(self, column: AttrNumber, partition: Oid) -> AttrNumber {
        // SAFETY: `get_attname` returns a terminated name or raises an error.
        unsafe { pg_sys::get_attnum(partition, pg_sys::get_attname(self.oid(), column, false)) }
    }
}
