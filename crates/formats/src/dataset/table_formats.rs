//! Recognizes table formats whose log decides which files and rows are valid.

/// The directories in a table's root that may reveal its format.
pub const LOG_DIRECTORIES: [&str; 5] = ["_delta_log", ".hoodie", "_spark_metadata", "metadata", "snapshot"];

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
}

fn format_of(name: &str, child: Option<&str>) -> Option<&'static str> {
    Some(match (name, child) {
        ("_delta_log", Some(_)) => "a Delta Lake table",
        (".hoodie", Some(_)) => "an Apache Hudi table",
        ("_spark_metadata", Some(_)) => "a Spark Structured Streaming sink",
        ("metadata", Some(child)) if is_iceberg_metadata(child) => "an Apache Iceberg table",
        ("snapshot", Some(child)) if child.strip_prefix("snapshot-").is_some_and(is_number) => "an Apache Paimon table",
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

/// `delta_0000001_0000001`, but not a range of dates.
fn is_hive_delta(name: &str) -> bool {
    let ids = name.trim_start_matches("delete_").strip_prefix("delta_");
    ids.is_some_and(|ids| ids.split('_').take_while(|id| id.len() == 7 && is_number(id)).count() == 2)
}
