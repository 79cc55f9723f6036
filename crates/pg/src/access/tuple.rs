//! Storage tuples: building them, and reading them while their page is pinned.

use super::heap;
use super::page::Page;
use crate::access::tid::Tid;
use crate::ffi::headers;
use crate::ffi::infallible;
use crate::transaction::horizon::Horizon;
use crate::transaction::ids::{Cid, Xid};
use crate::transaction::snapshot::{Kind, Snap};
use crate::transaction::state;
use crate::{Rel, compat, pg_sys};
use std::marker::PhantomData;

/// Bytes of a storage tuple before its payload: header (24), chunk_id, chunk_seq, varlena header.
pub const OVERHEAD: usize = HEADER + 12;
const HEADER: usize = 24;
/// Largest payload of one storage tuple: it then fills its page.
pub const MAX_PAYLOAD: usize = 8160 - OVERHEAD;
/// Bytes of a heap tuple's header that a row image leaves out: everything before `t_infomask2`.
pub const IMAGE_SKIP: usize = 18;
const _: () = assert!(MAX_PAYLOAD + OVERHEAD <= headers::MAX_HEAP_TUPLE_SIZE);
const _: () = assert!(IMAGE_SKIP == std::mem::offset_of!(pg_sys::HeapTupleHeaderData, t_infomask2));

/// A storage tuple under construction. The buffer is reused from tuple to tuple.
#[derive(Default)]
pub struct TupleBuffer {
    words: Vec<u64>,
    data: pg_sys::HeapTupleData,
}

impl TupleBuffer {
    /// Forms a tuple of the key and the payload, which is at most [`MAX_PAYLOAD`] long.
    pub fn form(&mut self, chunk_id: u32, chunk_seq: i32, payload: &[u8]) -> StorageTuple<'_> {
        debug_assert!(payload.len() <= MAX_PAYLOAD);
        let len = OVERHEAD + payload.len();
        self.words.clear();
        self.words.resize(len.div_ceil(8), 0);
        let base = self.words.as_mut_ptr().cast::<u8>();
        // SAFETY: the buffer holds `len` bytes, zeroed and 8-aligned; all offsets below are inside it.
        unsafe {
            let header = &mut *base.cast::<pg_sys::HeapTupleHeaderData>();
            header.t_infomask2 = 3;
            header.t_infomask = pg_sys::HEAP_HASVARWIDTH as u16;
            header.t_hoff = HEADER as u8;
            base.add(HEADER).cast::<u32>().write(chunk_id);
            base.add(HEADER + 4).cast::<i32>().write(chunk_seq);
            base.add(HEADER + 8).cast::<u32>().write(((payload.len() + 4) as u32) << 2);
            std::ptr::copy_nonoverlapping(payload.as_ptr(), base.add(OVERHEAD), payload.len());
        }
        self.data = pg_sys::HeapTupleData { t_len: len as u32, t_data: base.cast(), ..Default::default() };
        self.data.t_self = Tid::INVALID.raw();
        StorageTuple(&mut self.data)
    }
}

/// A well-formed storage tuple in a [`TupleBuffer`].
pub struct StorageTuple<'a>(&'a mut pg_sys::HeapTupleData);

impl StorageTuple<'_> {
    pub(super) fn raw(self) -> pg_sys::HeapTuple {
        self.0
    }
}

/// The result of `HeapTupleSatisfiesVacuum`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VacuumState {
    Dead,
    Live,
    /// Deleted, but some snapshot may still see it.
    RecentlyDead,
    InsertInProgress,
    DeleteInProgress,
}

/// A storage tuple on a page that stays pinned while the view is used.
#[derive(Clone, Copy)]
pub struct View<'a> {
    header: *const pg_sys::HeapTupleHeaderData,
    len: usize,
    page: PhantomData<&'a ()>,
}

impl<'a> View<'a> {
    /// # Safety
    /// There must be a tuple of `len` bytes at `header`, and its page stay pinned for as long as this is used.
    #[inline]
    pub unsafe fn new(header: *const pg_sys::HeapTupleHeaderData, len: usize) -> Self {
        Self { header, len, page: PhantomData }
    }

    /// The tuple's header.
    #[inline]
    pub fn header(self) -> &'a pg_sys::HeapTupleHeaderData {
        // SAFETY: `new` requires a tuple on a pinned page, which cannot be defragmented.
        unsafe { &*self.header }
    }

    /// `(chunk_id, chunk_seq)`, or `None` if the tuple is too short to be a storage tuple.
    #[inline]
    pub fn key(self) -> Option<(u32, i32)> {
        if self.len < OVERHEAD || self.header().t_hoff as usize != HEADER {
            return None;
        }
        // SAFETY: the length was checked; the attributes are 4-aligned at these fixed offsets.
        unsafe {
            let base = self.header.cast::<u8>();
            Some((base.add(HEADER).cast::<u32>().read(), base.add(HEADER + 4).cast::<i32>().read()))
        }
    }

    #[inline]
    pub fn payload(self) -> &'a [u8] {
        let available = self.len.saturating_sub(OVERHEAD);
        // SAFETY: callers have checked with `key` that the tuple has the fixed columns, and the length is clamped to the tuple's.
        unsafe {
            let base = self.header.cast::<u8>();
            let header = base.add(HEADER + 8).cast::<u32>().read();
            let claimed = ((header >> 2) as usize).saturating_sub(4);
            std::slice::from_raw_parts(base.add(OVERHEAD), claimed.min(available))
        }
    }

    /// The inserting transaction, or [`Xid::FROZEN`].
    #[inline]
    pub fn xmin(self) -> Xid {
        heap::xmin(self.header()).into()
    }

    /// The inserting transaction, even if the tuple is frozen.
    #[inline]
    pub fn raw_xmin(self) -> Xid {
        heap::raw_xmin(self.header())
    }

    /// The updating or deleting transaction; invalid if the tuple is at most locked.
    #[inline]
    pub fn update_xid(self) -> Xid {
        heap::update_xid(self.header())
    }

    /// `t_ctid`: the tuple's own TID unless it was updated.
    #[inline]
    pub fn next_version(self) -> Tid {
        self.header().t_ctid.into()
    }

    /// Whether the update of this tuple left the key unchanged.
    pub fn keeps_key(self) -> bool {
        u32::from(self.header().t_infomask2) & pg_sys::HEAP_KEYS_UPDATED == 0
    }

    /// False if the hint bits show that the tuple is not deleted, updated or locked.
    #[inline]
    pub fn has_deleter(self) -> bool {
        u32::from(self.header().t_infomask) & pg_sys::HEAP_XMAX_INVALID == 0
    }
}

/// A storage tuple on a pinned page. The pin is dropped with it.
pub struct Pinned {
    /// The tuple; `t_data` points into the page.
    pub tuple: pg_sys::HeapTupleData,
    /// The pinned buffer.
    pub buffer: pg_sys::Buffer,
    /// Whether the snapshot it was fetched with sees it.
    pub visible: bool,
}

impl Pinned {
    /// Fetches the tuple at `tid` under `snapshot`, visible or not; `None` if the line pointer holds none.
    pub fn fetch(storage: Rel, snapshot: Snap, tid: Tid) -> Option<Self> {
        let mut tuple = pg_sys::HeapTupleData { t_self: tid.raw(), ..Default::default() };
        let mut buffer = pg_sys::InvalidBuffer as pg_sys::Buffer;
        // SAFETY: the relation is open, the snapshot valid; with keep_buf the buffer stays pinned whenever it is set.
        let visible = unsafe { pg_sys::heap_fetch(storage.raw(), snapshot.raw(), &mut tuple, &mut buffer, true) };
        if buffer == pg_sys::InvalidBuffer as pg_sys::Buffer || tuple.t_data.is_null() {
            return None;
        }
        Some(Self { tuple, buffer, visible })
    }

    /// Like [`Self::fetch`], on a pinned page. It saves the buffer lookup if hint bits decide and no predicate lock is needed.
    pub fn on_page(storage: Rel, snapshot: Snap, page: Page, tid: Tid) -> Option<Self> {
        let sees_all = snapshot.kind() == Kind::Any;
        if sees_all || (snapshot.is_plain() && !state::is_serializable() && !compat::snapshots_expire()) {
            // SAFETY: the page is pinned, and locked while the header is read.
            let known = unsafe {
                infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_SHARE as i32);
                let tuple = page.tuple(tid.offset());
                let known =
                    tuple.and_then(|(header, len)| Some((header, len, sees_all || snapshot.certainly_sees(&*header)?)));
                infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
                known
            };
            if let Some((header, len, visible)) = known {
                let (t_len, t_data) = (len as u32, header.cast_mut());
                let tuple = pg_sys::HeapTupleData { t_len, t_self: tid.raw(), t_tableOid: storage.oid(), t_data };
                return Some(Self { tuple, buffer: page.into_buffer(), visible });
            }
        }
        Self::fetch(storage, snapshot, tid)
    }

    /// The tuple on its page.
    #[inline]
    pub fn view(&self) -> View<'_> {
        // SAFETY: the page is pinned, so the tuple stays where it is.
        unsafe { View::new(self.tuple.t_data, self.tuple.t_len as usize) }
    }

    /// The tuple's header on the page.
    #[inline]
    pub fn header(&self) -> &pg_sys::HeapTupleHeaderData {
        self.view().header()
    }

    /// `(chunk_id, chunk_seq)`, or `None` if the tuple is too short to be a storage tuple.
    #[inline]
    pub fn key(&self) -> Option<(u32, i32)> {
        self.view().key()
    }

    #[inline]
    pub fn payload(&self) -> &[u8] {
        self.view().payload()
    }

    /// Reads the payload under the page lock, because an in-progress transaction may be updating it in place.
    pub fn locked<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        // SAFETY: the buffer is pinned; after an ERROR PostgreSQL releases the lock.
        unsafe {
            infallible::LockBuffer(self.buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let found = look(self.payload());
            infallible::LockBuffer(self.buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            found
        }
    }

    /// TID in the storage relation.
    #[inline]
    pub fn tid(&self) -> Tid {
        self.tuple.t_self.into()
    }

    /// Transaction that inserted the tuple (frozen reads as `FrozenTransactionId`).
    pub fn xmin(&self) -> Xid {
        self.view().xmin()
    }

    /// For a dead tuple: true if its insertion aborted, or if it was updated rather than deleted.
    pub fn never_moved(&self) -> bool {
        let header = self.header();
        let rolled_back = u32::from(header.t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_INVALID;
        rolled_back || self.view().next_version() != self.tid()
    }

    /// The command that has inserted the tuple, if that was this transaction.
    pub fn own_command(&self) -> Option<Cid> {
        // SAFETY: the page is pinned, and cmin is read only for a tuple of the current transaction.
        let command = || unsafe { pg_sys::HeapTupleHeaderGetCmin(compat::header_ptr(self.header())) };
        self.xmin().is_current().then(command).map(Cid)
    }

    /// The updating transaction, even if it aborted, and the command if it is the current one.
    pub fn updater(&self) -> Option<(Xid, Option<Cid>)> {
        // SAFETY: the page lock keeps the header stable, and cmax is read only for the current transaction.
        self.locked(|_| unsafe {
            let (header, xid) = (self.header(), heap::update_xid(self.header()));
            let command = || pg_sys::HeapTupleHeaderGetCmax(compat::header_ptr(header));
            let is_updated = xid.is_valid() && self.view().next_version() != self.tid();
            is_updated.then(|| (xid, xid.is_current().then(command).map(Cid)))
        })
    }

    /// True if the current transaction, or a subtransaction that is not rolled back, inserted or deleted the tuple.
    pub fn is_ours(&self) -> bool {
        let header = self.header();
        let xids = [self.xmin(), heap::update_xid(header)];
        xids.into_iter().any(Xid::is_current)
    }

    /// Whether hint bits prove that the tuple is dead to every snapshot of this server.
    pub fn is_surely_dead(&mut self, storage: Rel) -> bool {
        let alive = pg_sys::HEAP_XMIN_COMMITTED | pg_sys::HEAP_XMAX_INVALID;
        // SAFETY: the buffer is pinned and the relation is open. Reading hint bits needs no lock.
        u32::from(self.header().t_infomask) & alive != alive
            && unsafe { pg_sys::HeapTupleIsSurelyDead(&mut self.tuple, pg_sys::GlobalVisTestFor(storage.raw())) }
    }

    /// State of the tuple for VACUUM.
    pub fn vacuum_state(&mut self, horizon: Horizon) -> VacuumState {
        use pg_sys::HTSV_Result::{
            HEAPTUPLE_DEAD, HEAPTUPLE_INSERT_IN_PROGRESS, HEAPTUPLE_LIVE, HEAPTUPLE_RECENTLY_DEAD,
        };
        let mut dead_after = pg_sys::InvalidTransactionId;
        // SAFETY: the buffer is pinned; HeapTupleSatisfiesVacuumHorizon wants it share-locked.
        let state = unsafe {
            infallible::LockBuffer(self.buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let state = pg_sys::HeapTupleSatisfiesVacuumHorizon(&mut self.tuple, self.buffer, &mut dead_after);
            infallible::LockBuffer(self.buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            state
        };
        match state {
            HEAPTUPLE_DEAD => VacuumState::Dead,
            HEAPTUPLE_LIVE => VacuumState::Live,
            HEAPTUPLE_RECENTLY_DEAD if horizon.passed(dead_after.into()) => VacuumState::Dead,
            HEAPTUPLE_RECENTLY_DEAD => VacuumState::RecentlyDead,
            HEAPTUPLE_INSERT_IN_PROGRESS => VacuumState::InsertInProgress,
            _ => VacuumState::DeleteInProgress,
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: `fetch` left the buffer pinned.
            unsafe { infallible::ReleaseBuffer(self.buffer) }
        }
    }
}
