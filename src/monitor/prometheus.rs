//! The Prometheus text exposition format, version 0.0.4.

use super::metrics::MetricRow;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
pub struct Sample {
    name: String,
    help: String,
    /// Escaped and in braces, or empty.
    labels: String,
    value: f64,
}

impl From<MetricRow> for Sample {
    fn from(row: MetricRow) -> Self {
        // Prometheus requires base units, and reads "ns" as nanoseconds.
        let (name, value) = match row.name {
            "write_delay_milliseconds_total" => ("write_delay_seconds_total", row.value / 1e3),
            "vector_top_ns_total" => ("vector_top_n_total", row.value),
            name => (name, row.value),
        };
        let pairs = Vec::from_iter(row.labels.iter().map(|(key, value)| {
            let text = value.as_str().map_or_else(|| value.to_string(), escape);
            format!("{key}=\"{}\"", text.replace('"', "\\\""))
        }));
        let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        Self { name: format!("orochi_{name}"), help: escape(row.help), labels, value }
    }
}

impl Sample {
    /// A table's OID is unique only within its database.
    pub fn in_database(row: MetricRow, database: &str) -> Self {
        if row.labels.contains_key("table_oid") { row.label("database", database) } else { row }.into()
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

/// Groups samples by name. Of several with the same name and labels, the first is kept.
pub fn render(samples: impl IntoIterator<Item = Sample>) -> String {
    let mut families = BTreeMap::new();
    for Sample { name, help, labels, value } in samples {
        families.entry(name).or_insert((help, BTreeMap::new())).1.entry(labels).or_insert(value);
    }
    let mut text = String::new();
    for (name, (help, series)) in families {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        text.extend(series.iter().map(|(labels, value)| format!("{name}{labels} {value}\n")));
    }
    text
}
