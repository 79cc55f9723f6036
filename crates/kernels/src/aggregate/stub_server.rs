//! A stub server for tests that need no PostgreSQL callbacks.

use super::Server;
use std::cmp::Ordering;

pub struct StubServer;

impl Server for StubServer {
    fn add(&mut self, _: &[u8], _: &[u8]) -> Vec<u8> {
        unreachable!("unexpected numeric operation")
    }

    fn multiply(&mut self, _: &[u8], _: &[u8]) -> Vec<u8> {
        unreachable!("unexpected numeric operation")
    }

    fn order(&mut self, _: usize, _: &[u8], _: &[u8]) -> Ordering {
        unreachable!("unexpected comparison callback")
    }
}
