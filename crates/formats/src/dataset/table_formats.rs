//! Recognizes table formats whose log decides which files and rows are valid.
//!
//! A log may be elsewhere, unreadable or not yet written, so the names that writers give their data files count too.

/// The directories in a table's root that may reveal its format.
pub const LOG_DIRECTORIES: [&str; 5] = ["_delta_log", ".hoodie", "_spark_metadata", "metadata", "snapshot"];

/// What formats call the directory of their log, after an underscore: `_txn_log`, or `_versions` of Lance.
const LOG_WORDS: [&str; 9] =
    ["log", "commits", "deletions", "manifest", "manifests", "metadata", "snapshots", "transactions", "versions"];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("directory {root} is {format}, whose files can contain deleted or uncommitted rows")]
pub struct ManagedTable {
    /// Ends with a slash.
    pub root: String,
    pub format: &'static str,
}

impl ManagedTable {
    /// The table whose existence a path proves.
    pub fn revealed_by(path: &str) -> Option<Self> {
        let (mut names, mut start) = (path.split('/').peekable(), 0);
        while let Some(name) = names.next() {
            if let Some(format) = format_of(name, names.peek().copied()) {
                return Some(Self { root: path[..start].into(), format });
            }
            start += name.len() + 1;
        }
        None
    }

    /// The table that a skipped subdirectory of `root` suggests, if its name is that of a log.
    pub fn suggested_by(root: &str, directory: &str) -> Option<Self> {
        let (_, last_word) = directory.rsplit_once('_').filter(|_| directory.starts_with('_'))?;
        if !LOG_WORDS.contains(&last_word) || directory.contains('=') {
            return None;
        }
        let format = format_of(directory, Some("")).unwrap_or("a table with a log of an unknown format");
        Some(Self { root: root.into(), format })
    }
}

fn format_of(name: &str, child: Option<&str>) -> Option<&'static str> {
    Some(match (name, child) {
        ("_delta_log", Some(_)) => "a Delta Lake table",
        (".hoodie", Some(_)) => "an Apache Hudi table",
        ("_spark_metadata", Some(_)) => "a Spark Structured Streaming sink",
        ("metadata", Some(child)) if is_iceberg_metadata(child) => "an Apache Iceberg table",
        ("snapshot", Some(child)) if child.strip_prefix("snapshot-").is_some_and(is_number) => "an Apache Paimon table",
        (_, None) if is_iceberg_data(name) => "an Apache Iceberg table",
        (_, None) if name.starts_with(".hoodie_partition_metadata") || is_hudi_data(name) => "an Apache Hudi table",
        (_, Some(child)) if name.strip_prefix("bucket-").is_some_and(is_number) && is_paimon_data(child) => {
            "an Apache Paimon table"
        }
        (_, None) if name.starts_with("deletion_vector_") && name.ends_with(".bin") => "a Delta Lake table",
        (_, Some(_)) if is_hive_delta(name) => "a Hive ACID table",
        (_, None) if name.starts_with("ducklake-") && name.ends_with(".parquet") => "a DuckLake table",
        _ => return None,
    })
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_iceberg_metadata(name: &str) -> bool {
    let is_versioned = name.trim_start_matches('v').split(['-', '.']).next().is_some_and(is_number);
    is_versioned && name.contains(".metadata.json") || name.ends_with("-m0.avro") || name == "version-hint.text"
}

/// What follows a UUID at the start of a name.
fn after_uuid(name: &str) -> Option<&str> {
    let (uuid, rest) = name.split_at_checked(36)?;
    let has_groups = uuid.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    (has_groups && uuid.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())).then_some(rest)
}

/// `00000-3-UUID-0-00001.parquet`: the writer's partition and task, and the operation.
fn is_iceberg_data(name: &str) -> bool {
    let Some((partition, rest)) = name.split_once('-') else { return false };
    let Some((task, rest)) = rest.split_once('-') else { return false };
    partition.len() == 5 && is_number(partition) && is_number(task) && after_uuid(rest).is_some()
}

/// `UUID-0_1-20-30_20250101120000000.parquet`: the file group, the write token and the commit time.
fn is_hudi_data(name: &str) -> bool {
    let Some(rest) = after_uuid(name).and_then(|rest| rest.strip_suffix(".parquet")) else { return false };
    match Vec::from_iter(rest.split('_'))[..] {
        [_, token, time] => token.split('-').map(is_number).eq([true; 3]) && is_number(time),
        _ => false,
    }
}

fn is_paimon_data(name: &str) -> bool {
    name.strip_prefix("data-").and_then(after_uuid).is_some()
}

/// `delta_0000001_0000001`, but not a range of dates.
fn is_hive_delta(name: &str) -> bool {
    let ids = name.trim_start_matches("delete_").strip_prefix("delta_");
    ids.is_some_and(|ids| ids.split('_').take_while(|id| id.len() == 7 && is_number(id)).count() == 2)
}
