//! Report rows as an HTML table. Every value is escaped, and none is written into an attribute unless it is a number.

use serde_json::Value;

const MAX_ROWS: usize = 200;

/// Heading, field and format.
pub type Column = (&'static str, &'static str, Format);

#[derive(Clone, Copy)]
pub enum Format {
    Text,
    Name,
    /// A distribution key, which is null if it is hidden.
    Key,
    Code,
    Badge,
    Number,
    Bytes,
    /// In milliseconds.
    Duration,
    Ratio,
    /// A fraction, as a bar.
    Share,
}

impl Format {
    fn class(self) -> &'static str {
        match self {
            Self::Text | Self::Badge => "text",
            Self::Name | Self::Key => "name",
            Self::Code => "code",
            Self::Number | Self::Bytes | Self::Duration | Self::Ratio => "number",
            Self::Share => "share",
        }
    }

    fn render(self, value: &Value) -> String {
        let text = escape(&text(value));
        match (self, value.as_f64()) {
            (Self::Badge, _) => format!(r#"<span class="badge {}">{text}</span>"#, tone(&text)),
            (Self::Key, _) if value.is_null() => r#"<span class="badge neutral">hidden</span>"#.into(),
            (Self::Duration, Some(milliseconds)) => duration(milliseconds),
            (Self::Number, Some(_)) => group_digits(&text),
            (Self::Bytes, Some(bytes)) => size(bytes),
            (Self::Ratio, Some(ratio)) => format!("{ratio:.1}×"),
            (Self::Share, Some(share)) => format!(r#"<progress value="{share:.3}"></progress> {:.0}%"#, 100.0 * share),
            _ => text,
        }
    }
}

/// Columns without any value are left out.
pub fn render(columns: &[Column], rows: &[Value]) -> String {
    let columns = Vec::from_iter(columns.iter().filter(|column| is_shown(column, rows)));
    let mut html = String::from("<table><thead><tr>");
    html.extend(columns.iter().map(|(heading, _, format)| format!(r#"<th class="{}">{heading}</th>"#, format.class())));
    html += "</tr></thead><tbody>\n";
    for row in rows.iter().take(MAX_ROWS) {
        let cells = columns
            .iter()
            .map(|(_, field, format)| format!(r#"<td class="{}">{}</td>"#, format.class(), format.render(&row[field])));
        html += &format!("<tr>{}</tr>\n", String::from_iter(cells));
    }
    html += "</tbody></table>";
    if rows.len() > MAX_ROWS {
        html += &format!("<p>Showing {MAX_ROWS} of {} rows.</p>", rows.len());
    }
    html
}

fn is_shown((_, field, format): &Column, rows: &[Value]) -> bool {
    matches!(format, Format::Key) || rows.iter().any(|row| !row[field].is_null())
}

pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;").replace('\'', "&#39;")
}

fn tone(state: &str) -> &'static str {
    match state {
        "ok" | "up" | "in sync" | "running" | "streaming" | "done" => "good",
        "warn" | "out of sync" | "waiting" | "unavailable" => "warn",
        "fail" | "unreachable" | "failed" | "failing" | "incomplete" => "bad",
        "cold" | "frozen" => "cold",
        _ => "neutral",
    }
}

fn group_digits(digits: &str) -> String {
    Vec::from_iter(digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy)).join(",")
}

fn duration(milliseconds: f64) -> String {
    if milliseconds < 1000.0 { format!("{milliseconds:.2} ms") } else { format!("{:.1} s", milliseconds / 1000.0) }
}

fn size(bytes: f64) -> String {
    let scaled = (1..).zip(["kB", "MB", "GB", "TB", "PB"]).map(|(power, unit)| (bytes / 1024_f64.powi(power), unit));
    scaled
        .take_while(|(value, _)| *value >= 1.0)
        .last()
        .map_or(format!("{bytes} B"), |(value, unit)| format!("{value:.1} {unit}"))
}
