//! The replication slot and the publication, which are all that a mirror creates on its source.

use super::{Endpoint, Lsn, Source, Stream};
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::local::{join, quote};
use crate::mirror::{errors, suspension};
use crate::pg::error::OrRaise;
use crate::pg::server::{process, random};
use serde::Deserialize;
use std::time::{Duration, Instant};

/// How long a WAL sender may take to notice that its client is gone.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Unique, so that several databases can mirror one source under the same name.
pub fn new_name(mirror: &str) -> String {
    let valid = mirror.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' });
    format!("orochi_{}_{:012x}", String::from_iter(valid.take(30)), random::number() >> 16)
}

/// The temporary slot that exports snapshots.
pub fn snapshot_name(mirror: &Mirror) -> String {
    format!("{}_snapshot", mirror.slot)
}

#[derive(Deserialize)]
pub struct Slot {
    confirmed_flush_lsn: Option<Lsn>,
    active_pid: Option<i32>,
    is_lost: bool,
    pub retained: Option<i64>,
    pub safe_wal_size: Option<i64>,
}

impl Slot {
    pub fn read(source: &Source, name: &str) -> Option<Self> {
        let query = "SELECT to_jsonb(s) || jsonb_build_object('retained', pg_current_wal_lsn() - restart_lsn,
                'is_lost', wal_status IS NOT DISTINCT FROM 'lost' OR to_jsonb(s) ->> 'invalidation_reason' IS NOT NULL)
            FROM pg_replication_slots s WHERE slot_name = $1 AND database = current_database()";
        source.query(query, &[name]).pop()
    }

    /// Whether somebody has consumed changes that this mirror lacks, such as the database that it was restored from.
    fn is_ahead_of(&self, mirror: &Mirror) -> bool {
        mirror.applied_lsn.is_some() && self.confirmed_flush_lsn > mirror.applied_lsn
    }
}

/// Identifies the WAL that positions refer to.
pub struct History {
    pub system: String,
    pub timeline: u32,
    end: Lsn,
}

impl History {
    pub fn read(replication: &Source) -> Self {
        let parse = |row: Vec<String>| {
            let [system, timeline, end, _] = row.try_into().ok()?;
            Some(Self { system, timeline: timeline.parse().ok()?, end: end.try_into().ok()? })
        };
        parse(replication.run("IDENTIFY_SYSTEM")).ok_or_else(|| errors::protocol("IDENTIFY_SYSTEM failed.")).or_raise()
    }

    /// Whether it includes everything that a mirror has applied. A promoted standby or a restored backup may not.
    fn includes(&self, replication: &Source, timeline: u32, position: Lsn) -> bool {
        if self.timeline <= timeline {
            return self.timeline == timeline && position <= self.end;
        }
        let file = replication.run(&format!("TIMELINE_HISTORY {}", self.timeline)).pop().unwrap_or_default();
        let fork = file.lines().find_map(|line| line.strip_prefix(&format!("{timeline}\t"))?.split('\t').next());
        fork.and_then(|fork| Lsn::try_from(fork.to_owned()).ok()).is_some_and(|fork| position <= fork)
    }
}

/// Fails with the reason if the source cannot send exactly the changes after the mirror's position.
pub fn check(control: &Source, replication: &Source, mirror: &Mirror) -> Result<History, String> {
    let history = History::read(replication);
    let Some(applied) = mirror.applied_lsn else { return Ok(history) };
    if mirror.source_system.as_ref() != Some(&history.system) {
        return Err("The connection leads to a different server than the one that was copied.".into());
    }
    check_position(control, mirror)?;
    match history.includes(replication, mirror.timeline.unwrap_or_default(), applied) {
        true => Ok(history),
        false => Err(went_back(applied)),
    }
}

fn went_back(applied: Lsn) -> String {
    format!("The source was restored or failed over to a state before position {applied}.")
}

/// Fails like [`check`] if the slot would send other transactions than those that the mirror has applied.
pub fn check_continuity(endpoint: &Endpoint, control: &Source, mirror: &Mirror) -> Result<(), String> {
    let Some((applied, last)) = mirror.applied_lsn.zip(mirror.last_commit) else { return Ok(()) };
    if check_position(control, mirror)?.max(last.position) >= applied {
        return Ok(());
    }
    let (replication, confirmed) = start(endpoint, control, mirror, last.position)?;
    let is_replayed = last.is_replayed(&mut Stream::new(replication, control, confirmed), confirmed, applied);
    if is_replayed { Ok(()) } else { Err(went_back(applied)) }
}

/// Returns the slot's position.
fn check_position(control: &Source, mirror: &Mirror) -> Result<Lsn, String> {
    let cause = match Slot::read(control, &mirror.slot) {
        None => "no longer exists",
        Some(slot) if slot.is_lost => "was invalidated, for example by max_slot_wal_keep_size",
        Some(slot) if slot.is_ahead_of(mirror) => "is ahead of this database, which has missed changes",
        Some(slot) => return Ok(slot.confirmed_flush_lsn.unwrap_or_default()),
    };
    Err(format!("Replication slot \"{}\" on the source {cause}.", mirror.slot))
}

/// Streams from the mirror's position, which must be durable. Fails like [`check`].
pub fn stream(endpoint: &Endpoint, control: &Source, mirror: &Mirror) -> Result<Stream, String> {
    let applied = mirror.applied_lsn.unwrap_or_default();
    start(endpoint, control, mirror, applied).map(|(replication, _)| Stream::new(replication, control, applied))
}

/// Also returns the slot's position.
fn start(endpoint: &Endpoint, control: &Source, mirror: &Mirror, start: Lsn) -> Result<(Source, Lsn), String> {
    let replication = Source::connect_for_replication(endpoint);
    check(control, &replication, mirror)?;
    await_release(control, &mirror.slot);
    let (slot, publication) = (quote(&mirror.slot), quote(mirror.publication()).replace('\'', "''"));
    replication.run("SET lock_timeout = 0");
    replication.run(&format!(
        "START_REPLICATION SLOT {slot} LOGICAL {start} (proto_version '1', publication_names '{publication}')"
    ));
    // PostgreSQL silently skips ahead to the slot's position. Nobody else can move that any more.
    check_position(control, mirror).map(|confirmed| (replication, confirmed))
}

fn await_release(control: &Source, name: &str) {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    while Slot::read(control, name).is_some_and(|slot| slot.active_pid.is_some()) && Instant::now() < deadline {
        process::wait(POLL_INTERVAL);
    }
}

/// Drops a slot if it exists. A busy WAL sender does not notice that its client is gone, and is terminated.
pub fn drop_slot(control: &Source, name: &str) {
    let call = |function: &str, condition: &str| {
        let slots =
            format!("pg_replication_slots WHERE slot_name = $1 AND database = current_database() AND {condition}");
        control.value::<u32>(&format!("SELECT count({function}) FROM {slots}"), &[name]);
    };
    call("pg_terminate_backend(active_pid)", "active");
    await_release(control, name);
    call("pg_drop_replication_slot(slot_name)", "NOT temporary");
}

/// Whether the slot and the publication may belong to another copy of this database.
pub fn is_foreign(control: &Source, mirror: &Mirror) -> bool {
    !mirror.owns_slot || Slot::read(control, &mirror.slot).is_some_and(|slot| slot.is_ahead_of(mirror))
}

/// Removes all that a mirror has created.
pub fn clean_up(control: &Source, mirror: &Mirror) {
    drop_slot(control, &snapshot_name(mirror));
    drop_slot(control, &mirror.slot);
    if mirror.publication.is_none() {
        control.run(&format!("DROP PUBLICATION IF EXISTS {}", quote(&mirror.slot)));
    }
}

/// Makes the mirror's own publication contain exactly these tables. They must have passed their checks.
pub fn publish(control: &Source, mirror: &Mirror, tables: &[&Table]) -> Result<(), String> {
    let name = quote(mirror.publication());
    if !control.value::<bool>("EXISTS (SELECT FROM pg_publication WHERE pubname = $1)", &[mirror.publication()]) {
        if mirror.applied_lsn.is_some() || mirror.publication.is_some() {
            return Err(format!("Publication {name} on the source no longer exists."));
        }
        // Otherwise, version 18 refuses to update tables with generated columns and REPLICA IDENTITY FULL.
        let generated = if control.major_version() >= 18 { ", publish_generated_columns = stored" } else { "" };
        control.run(&format!("CREATE PUBLICATION {name} WITH (publish_via_partition_root{generated})"));
    }
    if mirror.publication.is_none() {
        let changes = "SELECT json_build_array(wanted::bigint, format('ALTER PUBLICATION %I %s TABLE ONLY %s', $1::name, CASE WHEN prrelid IS NULL THEN 'ADD' ELSE 'DROP' END, coalesce(prrelid, wanted)::regclass))
            FROM (SELECT prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = $1) r
            FULL JOIN unnest($2::oid[]) wanted ON wanted = prrelid WHERE prrelid IS NULL OR wanted IS NULL";
        let oids = format!("{{{}}}", join(tables.iter().map(|table| table.source_oid.to_string()), ","));
        // One lock at a time cannot deadlock with the source's own DDL.
        for (oid, statement) in control.query::<(Option<u32>, String)>(changes, &[&mirror.slot, &oids]) {
            match tables.iter().find(|table| Some(table.source_oid) == oid) {
                Some(table) => suspension::blame(table, || control.run(&statement)),
                None => control.run(&statement),
            };
        }
    }
    Ok(())
}
