//! The state of one topic. One that is missing or forbidden does not hold up the others.

use super::client::{Client, Metadata};
use super::partition::{Partition, PartitionId};
use crate::pipelines::source::{Checkpoint, Checkpoints, Seek, Trouble};
use orochi_formats::options::Options;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::rc::Rc;

pub struct Topic {
    pub name: Rc<str>,
    pub c_name: CString,
    pub id: Option<u128>,
    pub partitions: BTreeMap<i32, Partition>,
    /// Whether its metadata must be requested before the next fetch.
    pub is_stale: bool,
    /// Why it cannot be read at all.
    pub trouble: Option<Trouble>,
}

impl Topic {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            c_name: CString::new(name).unwrap_or_default(),
            id: None,
            partitions: BTreeMap::new(),
            is_stale: true,
            trouble: None,
        }
    }

    /// True if the topic was recreated.
    pub fn update(&mut self, metadata: Metadata) -> bool {
        let is_recreated = self.id.zip(metadata.topic_id).is_some_and(|(before, now)| before != now);
        if is_recreated {
            self.partitions.clear();
        }
        self.id = metadata.topic_id.or(self.id);
        for (number, has_leader) in metadata.partitions {
            let id = PartitionId { topic: Rc::clone(&self.name), number };
            let partition = self.partitions.entry(number).or_insert_with(|| Partition::new(id));
            partition.unavailable =
                (!has_leader).then(|| Trouble::waiting(format!("partition {} has no leader", partition.name)));
        }
        self.is_stale = false;
        self.trouble = None;
        is_recreated
    }

    /// Checkpoints of new partitions, and those that move without messages.
    pub fn reconcile(&mut self, checkpoints: &Checkpoints, client: &Client, options: &Options) -> Checkpoints {
        // All messages of a partition that is added later were produced after the topic was first read.
        let is_first_start = self.partitions.values().all(|partition| !checkpoints.contains_key(&partition.name));
        let start =
            if is_first_start && options.text("start_from") == Some("latest") { Seek::Latest } else { Seek::Earliest };
        let skip = options.text("on_loss") == Some("skip");
        let update = |partition: &mut Partition| {
            let checkpoint = match checkpoints.get(&partition.name) {
                Some(known) => partition.reconcile(known, client, self.id, skip)?,
                None => Checkpoint::with_seek(None, start),
            };
            Some((partition.name.clone(), checkpoint))
        };
        self.partitions.values_mut().filter_map(update).collect()
    }

    pub fn take_resolved(&mut self) -> impl Iterator<Item = (String, Checkpoint)> {
        let id = self.id;
        self.partitions
            .values_mut()
            .filter_map(move |partition| Some((partition.take_resolved(id)?, partition.name.clone())))
            .map(|(checkpoint, name)| (name, checkpoint))
    }

    /// Messages known to exist that have not been delivered.
    pub fn backlog(&self, client: &Client) -> i64 {
        let backlog = |(number, partition): (&i32, &Partition)| {
            Some(client.native.high_watermark(&self.c_name, *number)? - partition.reading_position()?)
        };
        self.partitions.iter().filter_map(backlog).sum()
    }

    pub fn troubles(&self) -> impl Iterator<Item = &Trouble> + Clone {
        let partitions = self.partitions.values().filter(|_| self.trouble.is_none());
        let own = partitions.filter_map(|partition| partition.trouble.as_ref().or(partition.unavailable.as_ref()));
        self.trouble.iter().chain(own)
    }
}
