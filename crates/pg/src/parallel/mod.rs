//! Parallel workers of a command: PostgreSQL's parallel contexts, with shared memory and message queues.

pub mod area;
pub mod barrier;

use crate::pg_sys::shm_mq_result::{SHM_MQ_SUCCESS, SHM_MQ_WOULD_BLOCK};
use crate::server::process;
use crate::{check_for_interrupts, pg_sys};
use std::ffi::{CStr, c_int};
use std::time::Duration;

/// How long a process that waits for others sleeps at most; they wake it up.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Whether this session may start parallel workers here and now.
pub fn is_possible() -> bool {
    // SAFETY: reads variables that only the main thread changes.
    unsafe {
        pg_sys::IsUnderPostmaster
            && max_workers() > 0
            && !pg_sys::XactReadOnly
            && !pg_sys::IsInParallelMode()
            && pg_sys::ActiveSnapshotSet()
    }
}

/// Parallel workers that the whole server may run.
pub fn max_workers() -> usize {
    // SAFETY: only the main thread changes settings.
    usize::try_from(unsafe { pg_sys::max_parallel_workers }).unwrap_or(0)
}

/// Waits for the latch and processes interrupts, which raises the errors of workers.
pub fn wait() {
    process::wait(MAX_SLEEP);
}

/// The workers of a command that runs in parallel mode. They must be ended by [`Self::finish`]; an ERROR ends them by itself.
pub struct Workers(*mut pg_sys::ParallelContext);

impl Workers {
    /// Enters parallel mode, and prepares workers for a function of this library, with shared memory chunks of the given sizes. It assigns
    /// a transaction id first, which is impossible in parallel mode.
    pub fn prepare(function: &'static CStr, count: usize, sizes: &[usize]) -> Self {
        // SAFETY: within a transaction that is not in parallel mode; the context and its memory live until it is destroyed.
        unsafe {
            pg_sys::GetCurrentTransactionId();
            pg_sys::EnterParallelMode();
            let count = c_int::try_from(count).unwrap_or(c_int::MAX);
            let context = pg_sys::CreateParallelContext(c"orochi".as_ptr(), function.as_ptr(), count);
            let estimator = &mut (*context).estimator;
            for size in sizes {
                estimator.space_for_chunks += size.next_multiple_of(pg_sys::ALIGNOF_BUFFER as usize);
                estimator.number_of_keys += 1;
            }
            pg_sys::InitializeParallelDSM(context);
            for (size, key) in sizes.iter().zip(0..) {
                let memory = pg_sys::shm_toc_allocate((*context).toc, *size);
                std::ptr::write_bytes(memory.cast::<u8>(), 0, *size);
                pg_sys::shm_toc_insert((*context).toc, key, memory);
            }
            Self(context)
        }
    }

    /// The address of shared chunk `key`. It starts zeroed, and is valid until `finish`.
    pub fn memory(&self, key: u64) -> *mut u8 {
        // SAFETY: the table of contents lives until `finish`, and an unknown key raises an error.
        unsafe { pg_sys::shm_toc_lookup((*self.0).toc, key, false).cast() }
    }

    /// How many workers there may be: none if shared memory could not be had.
    pub fn planned(&self) -> usize {
        // SAFETY: the context lives until `finish`.
        usize::try_from(unsafe { (*self.0).nworkers }).unwrap_or(0)
    }

    /// Starts as many of the workers as there are free slots, and returns their number.
    pub fn launch(&mut self) -> usize {
        // SAFETY: `prepare` has initialized the context's shared memory, and it lives until `finish`.
        unsafe {
            pg_sys::LaunchParallelWorkers(self.0);
            usize::try_from((*self.0).nworkers_launched).unwrap_or(0)
        }
    }

    /// A queue to a worker, in `size` bytes of shared memory.
    ///
    /// # Safety
    /// The memory must be an unused part of one of the shared chunks.
    pub unsafe fn sender(&self, memory: *mut u8, size: usize) -> Sender {
        // SAFETY: the memory is an unused part of this context's segment, and a new queue has no sender.
        unsafe {
            let queue = pg_sys::shm_mq_create(memory.cast(), size);
            pg_sys::shm_mq_set_sender(queue, pg_sys::MyProc);
            Sender(pg_sys::shm_mq_attach(queue, (*self.0).seg, std::ptr::null_mut()))
        }
    }

    /// A queue from a worker, in `size` bytes of shared memory.
    ///
    /// # Safety
    /// As for [`Self::sender`].
    pub unsafe fn receiver(&self, memory: *mut u8, size: usize) -> Receiver {
        // SAFETY: the memory is an unused part of this context's segment, and a new queue has no receiver.
        unsafe {
            let queue = pg_sys::shm_mq_create(memory.cast(), size);
            pg_sys::shm_mq_set_receiver(queue, pg_sys::MyProc);
            Receiver(pg_sys::shm_mq_attach(queue, (*self.0).seg, std::ptr::null_mut()))
        }
    }

    /// Associates two queues with a launched worker, so that they notice its exit even if it never attached.
    pub fn bind(&self, worker: usize, sender: &Sender, receiver: &Receiver) {
        // SAFETY: the array has an entry for each launched worker, and both queues are attached.
        unsafe {
            assert!(worker < (*self.0).nworkers_launched as usize);
            let handle = (*(*self.0).worker.add(worker)).bgwhandle;
            pg_sys::shm_mq_set_handle(sender.0, handle);
            pg_sys::shm_mq_set_handle(receiver.0, handle);
        }
    }

    /// Waits until the workers have ended and raises their errors. The shared memory stays mapped.
    pub fn join(&self) {
        // SAFETY: the context lives until `finish`.
        unsafe { pg_sys::WaitForParallelWorkersToFinish(self.0) };
    }

    /// Waits until the workers have ended, raises their errors, and leaves parallel mode.
    pub fn finish(self) {
        // SAFETY: the context is valid, and not used after this.
        unsafe {
            pg_sys::WaitForParallelWorkersToFinish(self.0);
            pg_sys::DestroyParallelContext(self.0);
            pg_sys::ExitParallelMode();
        }
    }

    /// Raises the error of a worker that exited early or failed to start. It does not wait for the others, which may still be running.
    pub fn raise_errors(&self) {
        check_for_interrupts();
        // SAFETY: the context lives until `finish`.
        unsafe { pg_sys::WaitForParallelWorkersToAttach(self.0) };
        // A worker sends its error before it exits, so this only waits for the signal's delivery.
        for _ in 0..10 {
            process::wait(Duration::from_millis(100));
        }
    }
}

/// The shared memory that a worker was started with.
pub struct Inherited {
    segment: *mut pg_sys::dsm_segment,
    toc: *mut pg_sys::shm_toc,
}

impl Inherited {
    /// # Safety
    /// Must be the arguments of a parallel worker's function.
    pub unsafe fn new(segment: *mut pg_sys::dsm_segment, toc: *mut pg_sys::shm_toc) -> Self {
        Self { segment, toc }
    }

    /// Which of the workers this is, from 0 on.
    pub fn number(&self) -> usize {
        // SAFETY: set once, when the worker starts.
        usize::try_from(unsafe { pg_sys::ParallelWorkerNumber }).unwrap_or(0)
    }

    /// The address of shared chunk `key`.
    pub fn memory(&self, key: u64) -> *mut u8 {
        // SAFETY: the segment stays mapped while the worker runs, and an unknown key raises an error.
        unsafe { pg_sys::shm_toc_lookup(self.toc, key, false).cast() }
    }

    /// The near end of the queue that the leader sends to.
    ///
    /// # Safety
    /// The leader must have created a queue at this address with [`Workers::sender`].
    pub unsafe fn receiver(&self, memory: *mut u8) -> Receiver {
        // SAFETY: the leader has created the queue in this segment, and left its receiver unset.
        unsafe {
            pg_sys::shm_mq_set_receiver(memory.cast(), pg_sys::MyProc);
            Receiver(pg_sys::shm_mq_attach(memory.cast(), self.segment, std::ptr::null_mut()))
        }
    }

    /// The near end of the queue that the leader receives from.
    ///
    /// # Safety
    /// As for [`Self::receiver`], by [`Workers::receiver`].
    pub unsafe fn sender(&self, memory: *mut u8) -> Sender {
        // SAFETY: the leader has created the queue in this segment, and left its sender unset.
        unsafe {
            pg_sys::shm_mq_set_sender(memory.cast(), pg_sys::MyProc);
            Sender(pg_sys::shm_mq_attach(memory.cast(), self.segment, std::ptr::null_mut()))
        }
    }
}

/// The result of sending a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sent {
    /// It is on its way.
    Yes,
    /// The queue is full. The same message must be sent again.
    WouldBlock,
    /// Nobody receives any more.
    Detached,
}

/// The sending end of a queue.
pub struct Sender(*mut pg_sys::shm_mq_handle);

impl Sender {
    /// Sends a message, or a part of it, without waiting.
    pub fn try_send(&mut self, message: &[u8]) -> Sent {
        // SAFETY: the queue is attached, and the pointer and length come from one slice.
        let result = unsafe { pg_sys::shm_mq_send(self.0, message.len(), message.as_ptr().cast(), true, true) };
        match result {
            SHM_MQ_SUCCESS => Sent::Yes,
            SHM_MQ_WOULD_BLOCK => Sent::WouldBlock,
            _ => Sent::Detached,
        }
    }

    /// Sends a message in two parts, and blocks while the queue is full; false if the receiver has detached.
    pub fn send(&mut self, head: &[u8], body: &[u8]) -> bool {
        let part = |bytes: &[u8]| pg_sys::shm_mq_iovec { data: bytes.as_ptr().cast(), len: bytes.len() };
        let mut parts = [part(head), part(body)];
        // SAFETY: the queue is attached, and each part describes a live slice.
        unsafe { pg_sys::shm_mq_sendv(self.0, parts.as_mut_ptr(), 2, false, true) == SHM_MQ_SUCCESS }
    }

    /// Wakes the receiver, if it has attached.
    pub fn wake(&self) {
        // SAFETY: the queue is attached; processes at its ends are those of the same command.
        unsafe {
            let process = pg_sys::shm_mq_get_receiver(pg_sys::shm_mq_get_queue(self.0));
            if !process.is_null() {
                pg_sys::SetLatch(&raw mut (*process).procLatch);
            }
        }
    }
}

/// The result of receiving a message.
pub enum Received<'a> {
    /// A message, which is there until the next one is received.
    Message(&'a [u8]),
    /// Nothing at the moment.
    Nothing,
    /// The sender has detached.
    Detached,
}

/// The receiving end of a queue.
pub struct Receiver(*mut pg_sys::shm_mq_handle);

impl Receiver {
    fn receive_with(&mut self, nowait: bool) -> Received<'_> {
        let (mut len, mut data) = (0, std::ptr::null_mut());
        // SAFETY: the queue is attached; a message stays until the next one is received.
        unsafe {
            match pg_sys::shm_mq_receive(self.0, &mut len, &mut data, nowait) {
                SHM_MQ_SUCCESS if len > 0 => {
                    Received::Message(std::slice::from_raw_parts(data.cast::<u8>().cast_const(), len))
                }
                SHM_MQ_SUCCESS => Received::Message(&[]),
                SHM_MQ_WOULD_BLOCK => Received::Nothing,
                _ => Received::Detached,
            }
        }
    }

    /// Receives a message if one is there.
    pub fn try_receive(&mut self) -> Received<'_> {
        self.receive_with(true)
    }

    /// Waits for a message; `None` if the sender has detached.
    pub fn receive(&mut self) -> Option<&[u8]> {
        match self.receive_with(false) {
            Received::Message(message) => Some(message),
            _ => None,
        }
    }
}
