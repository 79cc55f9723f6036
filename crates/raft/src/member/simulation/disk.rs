//! A disk that loses what was not synced.

use super::Random;
use redb::{BackendError, Database, StorageBackend};
use std::io;
use std::sync::{Arc, Mutex};

/// What a disk writes as a whole.
const SECTOR: usize = 512;

#[derive(Clone, Debug)]
enum Change {
    Length(usize),
    Write(usize, Vec<u8>),
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Length(length) => bytes.resize(*length, 0),
            Self::Write(at, written) => {
                bytes.resize(bytes.len().max(at + written.len()), 0);
                bytes[*at..at + written.len()].copy_from_slice(written);
            }
        }
    }
}

#[derive(Debug, Default)]
struct Content {
    synced: Vec<u8>,
    unsynced: Vec<Change>,
    /// Both together, as processes see them.
    seen: Vec<u8>,
    /// So many changes are carried out before the machine fails.
    left: Option<u64>,
}

impl Content {
    fn change(&mut self, change: Change) -> Result<(), BackendError> {
        match &mut self.left {
            Some(0) => return Err(off()),
            Some(left) => *left -= 1,
            None => {}
        }
        change.apply(&mut self.seen);
        self.unsynced.push(change);
        Ok(())
    }
}

fn off() -> BackendError {
    BackendError::Io(io::Error::other("the machine has failed"))
}

/// The file of a member's log.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<Content>>);

impl Disk {
    /// With an empty log, as a new member has it.
    pub fn new() -> Self {
        let disk = Self::default();
        drop(disk.open().unwrap());
        disk.sync_data().unwrap();
        disk
    }

    pub fn open(&self) -> io::Result<Database> {
        Database::builder().set_cache_size(1 << 20).create_with_backend(self.clone()).map_err(io::Error::other)
    }

    pub fn fail_after(&self, changes: u64) {
        self.0.lock().unwrap().left.get_or_insert(changes);
    }

    pub fn is_off(&self) -> bool {
        self.0.lock().unwrap().left == Some(0)
    }

    /// What the next process finds if this one is killed. Nothing that the old one still does matters.
    pub fn after_kill(&self) -> Self {
        let mut content = self.0.lock().unwrap();
        content.left = Some(0);
        let (synced, unsynced, seen) = (content.synced.clone(), content.unsynced.clone(), content.seen.clone());
        Self(Arc::new(Mutex::new(Content { synced, unsynced, seen, left: None })))
    }

    /// What is found after the machine has failed: of what was not synced, some sectors.
    pub fn after_power_cut(&self, random: &mut Random) -> Self {
        let mut content = self.0.lock().unwrap();
        content.left = Some(0);
        let mut found = content.synced.clone();
        for change in &content.unsynced {
            match change {
                Change::Write(at, bytes) => {
                    let start = *at;
                    for (number, sector) in bytes.chunks(SECTOR).enumerate() {
                        if random.happens(50) {
                            Change::Write(start + number * SECTOR, sector.to_vec()).apply(&mut found);
                        }
                    }
                }
                length if random.happens(50) => length.apply(&mut found),
                Change::Length(_) => {}
            }
        }
        Self(Arc::new(Mutex::new(Content { synced: found.clone(), seen: found, ..Content::default() })))
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().unwrap().seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let content = self.0.lock().unwrap();
        let found = content.seen.get(offset as usize..offset as usize + out.len()).ok_or_else(off)?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.0.lock().unwrap().change(Change::Length(length as usize))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut content = self.0.lock().unwrap();
        if content.left == Some(0) {
            return Err(off());
        }
        let unsynced = std::mem::take(&mut content.unsynced);
        unsynced.iter().for_each(|change| change.apply(&mut content.synced));
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.lock().unwrap().change(Change::Write(offset as usize, data.to_vec()))
    }
}
