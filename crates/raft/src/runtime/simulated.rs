//! A deterministic single-threaded runtime whose clock advances when all tasks are idle. Tasks belong to processes,
//! which can be killed.

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::sync::oneshot;

/// Which tasks die together.
pub type Process = u64;
/// That of whoever watches, and of messages on their way.
pub const WORLD: Process = 0;

type Body = Pin<Box<dyn Future<Output = ()> + Send>>;
/// When somebody is to be woken, and a number that tells who.
type Alarm = (Duration, u64);

#[derive(Default)]
struct Tasks {
    /// `None` while the task runs.
    bodies: BTreeMap<u64, (Process, Option<Body>)>,
    alarms: BTreeMap<Alarm, Waker>,
    last: u64,
}

thread_local! {
    static TASKS: RefCell<Tasks> = RefCell::default();
    /// Openraft subtracts times from the present one.
    static NOW: Cell<Duration> = const { Cell::new(Duration::from_secs(1_000_000)) };
    static PROCESS: Cell<Process> = const { Cell::new(WORLD) };
    static READY: Arc<Mutex<Vec<u64>>> = Arc::default();
}

fn number() -> u64 {
    TASKS.with_borrow_mut(|tasks| {
        tasks.last += 1;
        tasks.last
    })
}

struct Alert {
    task: u64,
    is_ready: AtomicBool,
    ready: Arc<Mutex<Vec<u64>>>,
}

impl Wake for Alert {
    fn wake(self: Arc<Self>) {
        if !self.is_ready.swap(true, Ordering::Relaxed) {
            self.ready.lock().unwrap().push(self.task);
        }
    }
}

fn waker(task: u64) -> Waker {
    Arc::new(Alert { task, is_ready: AtomicBool::new(false), ready: READY.with(Clone::clone) }).into()
}

/// The result of a task, or that it was aborted.
pub struct JoinHandle<T> {
    task: u64,
    result: oneshot::Receiver<T>,
}

impl<T> JoinHandle<T> {
    pub fn abort(&self) {
        // Tasks end while the thread does.
        let _ = TASKS.try_with(|tasks| tasks.borrow_mut().bodies.remove(&self.task)).map(drop);
    }

    pub fn is_finished(&self) -> bool {
        TASKS.with_borrow(|tasks| !tasks.bodies.contains_key(&self.task))
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, oneshot::error::RecvError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(context)
    }
}

/// Starts a task of the process that is running.
pub fn spawn<T: Send + 'static>(body: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_in(PROCESS.get(), body)
}

/// Starts a task of a process.
pub fn spawn_in<T: Send + 'static>(process: Process, body: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let (sender, result) = oneshot::channel();
    let body = async move { drop(sender.send(body.await)) };
    let task = number();
    TASKS.with_borrow_mut(|tasks| tasks.bodies.insert(task, (process, Some(Box::pin(body)))));
    waker(task).wake();
    JoinHandle { task, result }
}

/// Ends all tasks of a process where they are.
pub fn kill(process: Process) {
    let dead: Vec<_> =
        TASKS.with_borrow_mut(|tasks| tasks.bodies.extract_if(.., |_, (of, _)| *of == process).collect());
    drop(dead);
}

/// Runs until this has a result. All other tasks end then.
pub fn run<T: Send + 'static>(body: impl Future<Output = T> + Send + 'static) -> T {
    let mut main = spawn_in(WORLD, body);
    let result = loop {
        let ready = READY.with(|ready| std::mem::take(&mut *ready.lock().unwrap()));
        if ready.is_empty() {
            let next = TASKS.with_borrow_mut(|tasks| tasks.alarms.pop_first());
            let ((at, _), waker) = next.expect("everybody waits for somebody else");
            NOW.set(at.max(NOW.get()));
            waker.wake();
        }
        ready.into_iter().for_each(step);
        if let Ok(result) = main.result.try_recv() {
            break result;
        }
    };
    let left = TASKS.with_borrow_mut(|tasks| std::mem::take(&mut tasks.bodies));
    drop(left);
    result
}

fn step(task: u64) {
    let found =
        TASKS.with_borrow_mut(|tasks| tasks.bodies.get_mut(&task).and_then(|(of, body)| Some((*of, body.take()?))));
    let Some((process, mut body)) = found else { return };
    PROCESS.set(process);
    let is_done = body.as_mut().poll(&mut Context::from_waker(&waker(task))).is_ready();
    PROCESS.set(WORLD);
    let over = TASKS.with_borrow_mut(|tasks| {
        if is_done {
            tasks.bodies.remove(&task);
        }
        // Somebody may have killed it meanwhile.
        match tasks.bodies.get_mut(&task) {
            Some((_, place)) => place.replace(body),
            None => Some(body),
        }
    });
    drop(over);
}

/// Ends after a time.
pub struct Sleep {
    until: Duration,
    alarm: Option<Alarm>,
}

pub fn sleep(time: Duration) -> Sleep {
    Sleep { until: NOW.get() + time, alarm: None }
}

impl Sleep {
    fn forget(&mut self) {
        if let Some(alarm) = self.alarm.take() {
            let _ = TASKS.try_with(|tasks| tasks.borrow_mut().alarms.remove(&alarm)).map(drop);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.forget();
        if NOW.get() >= self.until {
            return Poll::Ready(());
        }
        let alarm = (self.until, number());
        TASKS.with_borrow_mut(|tasks| tasks.alarms.insert(alarm, context.waker().clone()));
        self.alarm = Some(alarm);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Time is up.
#[derive(Debug)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("time is up")
    }
}

/// What another future gives, if it does so in time.
pub struct Timeout<T> {
    body: Pin<Box<T>>,
    sleep: Sleep,
}

pub fn timeout<T: Future>(time: Duration, body: T) -> Timeout<T> {
    Timeout { body: Box::pin(body), sleep: sleep(time) }
}

impl<T: Future> Future for Timeout<T> {
    type Output = Result<T::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.body.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Ok(result)),
            Poll::Pending => Pin::new(&mut self.sleep).poll(context).map(|()| Err(Elapsed)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    pub fn now() -> Self {
        Self(NOW.get())
    }

    pub fn elapsed(self) -> Duration {
        Self::now() - self
    }

    pub fn checked_duration_since(self, earlier: Self) -> Option<Duration> {
        self.0.checked_sub(earlier.0)
    }

    pub fn saturating_duration_since(self, earlier: Self) -> Duration {
        self - earlier
    }
}

impl Add<Duration> for Instant {
    type Output = Self;
    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;
    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for Instant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        Self::now()
    }

    fn checked_add(&self, time: Duration) -> Option<Self> {
        self.0.checked_add(time).map(Self)
    }

    fn checked_sub(&self, time: Duration) -> Option<Self> {
        self.0.checked_sub(time).map(Self)
    }
}

/// What openraft runs on.
#[derive(Debug)]
pub struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(time: Duration) -> Sleep {
        sleep(time)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        Sleep { until: deadline.0, alarm: None }
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(time: Duration, future: F) -> Timeout<F> {
        timeout(time, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout { body: Box::pin(future), sleep: Self::sleep_until(deadline) }
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        false
    }

    /// Members are given election timeouts that leave nothing to chance.
    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _future: F) -> T {
        unreachable!("simulations start with `run`")
    }
}
