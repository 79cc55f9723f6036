//! A member's async runtime: tokio, or in unit tests a simulation of time and process crashes.

#[cfg(not(test))]
pub use openraft_rt_tokio::TokioRuntime as Runtime;
#[cfg(not(test))]
pub use tokio::{
    spawn,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

#[cfg(test)]
pub mod simulated;
#[cfg(test)]
pub use simulated::{Instant, JoinHandle, Runtime, sleep, spawn, timeout};

/// Ignores poisoning: a panic ends the worker anyway.
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
