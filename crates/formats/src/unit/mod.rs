//! Tests from the bytes of a file to the values of its rows.

mod avro_files;
mod parquet_files;
mod streams;

use super::blob::Content;
use super::options::{Format, Options};
use super::reader::{self, Sink};
use super::*;
use serde_json::{Value as Json, json};
use std::rc::Rc;
use std::sync::Arc;

#[derive(Default)]
struct Messages(Vec<Result<Vec<u8>, Malformed>>);

impl Sink for Messages {
    fn is_full(&self) -> bool {
        false
    }

    fn push(&mut self, _: std::ops::Range<i64>, bytes: &[u8], error: Option<Malformed>) {
        self.0.push(error.map_or(Ok(bytes.into()), Err));
    }
}

fn named(columns: &[(&str, Kind)]) -> Rc<Fields> {
    let field = |(name, kind): &(&str, Kind)| Field { name: (*name).into(), selector: Selector::Name, kind: *kind };
    Rc::new(Fields::new(columns.iter().map(field).collect(), false))
}

fn customers() -> Rc<Fields> {
    named(&[("id", Kind::Number), ("customer_name", Kind::Plain)])
}

/// Each row as its values between bars.
fn parse(fields: &Rc<Fields>, layout: &Layout, message: &[u8]) -> Result<Vec<String>, Malformed> {
    let mut rows = Vec::new();
    Parser::new(fields.clone()).parse(layout, message, |row| {
        let show = |slot| {
            row.value(slot).map(|value| match value {
                Value::Missing => "DEFAULT".to_owned(),
                Value::Null => "NULL".to_owned(),
                Value::Text(text) => text.to_owned(),
            })
        };
        (0..fields.slots.len()).map(show).collect::<Result<Vec<_>, _>>().map(|values| rows.push(values.join("|")))
    })?;
    Ok(rows)
}

/// The rows of a file, with "rejected" or "blocked" for a message without any, and "refused" for an unreadable file.
fn read(format: Format, options: Json, file: &str, is_complete: bool) -> Vec<String> {
    let (fields, options, mut messages) = (customers(), Options::checked(options), Messages::default());
    let reader = Content::new(Arc::new(file.as_bytes().to_vec()))
        .and_then(|content| reader::open(format, &options, &fields, &content, 0, is_complete, usize::MAX))
        .and_then(|mut reader| reader.read(&mut messages).map(|_| reader));
    let Ok(reader) = reader else { return vec!["refused".into()] };
    let rows = messages.0.into_iter().map(|message| parse(&fields, reader.layout(), &message?));
    rows.flat_map(|rows| rows.unwrap_or_else(|error| vec![if error.blocks() { "blocked" } else { "rejected" }.into()]))
        .collect()
}

fn csv(file: &str) -> Vec<String> {
    read(Format::Csv, json!({}), file, true)
}

fn json(file: &str) -> Vec<String> {
    read(Format::Json, json!({}), file, true)
}

#[test]
fn csv_dialects_give_the_same_rows() {
    for file in [
        "id,customer_name\n1,\"a, \"\"b\"\"\nc\"\n2,\n",
        "ID,Customer Name\r\n1,\"a, \"\"b\"\"\nc\"\r\n\r\n2,",
        "customerName;id\n\"a, \"\"b\"\"\nc\";1\n;2\n;\n",
        "Orders of 2024\n\nid\tcustomer-name\t\n1\t\"a, \"\"b\"\"\nc\"\t\n\t\n2\t\t",
        "id,customer_name\r1,\"a, \"\"b\"\"\nc\"\r2,\r",
        "sep=:\n# note\nid:customer_name\n1:\"a, \"\"b\"\"\nc\"\n  \n2:\n",
        "```csv\nid, customer_name\n1, \"a, \"\"b\"\"\nc\" \n2, \n```\n",
    ] {
        assert_eq!(csv(file), ["1|a, \"b\"\nc", "2|NULL"], "{file}");
    }
    assert_eq!(csv("id, customer_name\n1, \"a, b\"\n\"\",\"\"\n"), ["1|a, b", "NULL|"]);
    assert!(csv("\n").is_empty());
}

#[test]
fn a_line_within_a_value_is_no_header() {
    let value = "a\nid;id;customer_name\nb";
    assert_eq!(csv(&format!("id,customer_name\n1,\"{value}\"\n")), [format!("1|{value}")]);
}

#[test]
fn csv_options_apply() {
    for (options, file) in [
        (json!({"header": false, "null": "\\N"}), "1,\n2,\\N\n"),
        (json!({"columns": ["customer_name", "id"]}), "\"\",1\n,2\n"),
        (json!({"columns": ["id", "customer_name"], "header": true}), "x,y\n1,\"\"\n2,\n"),
        (json!({"extra_fields": "ignore"}), "id,_id,customer_name\n1,5,\"\"\n2,6,\n"),
    ] {
        assert_eq!(read(Format::Csv, options, file, true), ["1|", "2|NULL"], "{file}");
    }
}

#[test]
fn csv_numbers_follow_the_locale() {
    assert_eq!(csv("id;customer_name\n7,5;1.000\n1.000;1.000\n"), ["7.5|1.000", "blocked"]);
    assert_eq!(read(Format::Csv, json!({"decimal": ","}), "id;customer_name\n1.000;1.000\n", true), ["1000|1.000"]);
}

#[test]
fn unfit_headers_are_refused() {
    for file in
        ["id,nam\n1,2\n", "id,id\n1,2\n", "a,b\nage,int\nid,\n1,\n", "a,id\nb,c\nid,customer_name\n1,x\n", "1,x\n"]
    {
        assert_eq!(csv(file), ["refused"], "{file}");
    }
}

#[test]
fn damage_costs_one_message() {
    let expected = ["rejected", "3|c", "4|d"];
    for line in ["1", "1,2,3", "1,\"2", "1,\"a\"b", "\"1,a", "1,\"a\"\"", "1,\0"] {
        for rest in ["3,c\n4,d\n", "3,c\n4,\"d\"\n", "\"3\",\"c\"\n4,d"] {
            assert_eq!(csv(&format!("id,customer_name\n{line}\n{rest}")), expected, "{line} {rest}");
        }
    }
    let (c, d) = (r#"{"id": 3, "customer_name": "c"}"#, r#"{"id": 4, "customer_name": "d"}"#);
    for line in [r#"{"id": 2,"#, r#"{"id":"#, r#"{"id": "2}"#, "a, b", r#"{"id": NaN, "x": [{"id": 8}, {"id": 9}]}"#] {
        assert_eq!(json(&format!("{line}\n{c}\n{d}\n")), expected, "{line}");
        assert_eq!(json(&format!("{c}\n{line}\n{c}\n{d}\n"))[1..], expected, "{line}");
        assert_eq!(json(&format!("[\n  {line},\n  {c},\n  {d}\n]")), expected, "{line}");
    }
    assert_eq!(json(&format!(r#"[{{"id": "2}},{c},{d}]"#)), expected);
    assert_eq!(json(&format!("{{\n \"id\": ?,\n \"x\": [\n  {c}\n ]\n}}\n{c}\n{d}")), expected);
}

#[test]
fn json_layouts_give_the_same_rows() {
    for file in [
        "{\"id\": 1}\n{\"id\": 2.50, \"customerName\": \"a\\\"b\"}\n",
        "\r\n{\"ID\":1}\r\n\r\n{\"id\":2.50,\"Customer Name\":\"a\\\"b\"}",
        "[{\"id\": 1}, {\"id\": 2.50, \"customer_name\": \"a\\\"b\"}]",
        "[\n  {\n    \"id\": 1\n  },\n  {\n    \"id\": 2.50,\n    \"customer_name\": \"a\\\"b\"\n  }\n]\n",
        "{\n  \"id\": 1\n}\n{\n  \"id\": 2.50,\n  \"customer_name\": \"a\\\"b\"\n}\n",
        "// note\n{\"_id\": 7, \"Id\": 1} {\"ID\": 7, \"id\": 2.50, \"_id\": 7, \"customer_name\": \"a\\\"b\"}",
    ] {
        assert_eq!(json(file), ["1|DEFAULT", "2.50|a\"b"], "{file}");
    }
}

#[test]
fn incomplete_messages_wait() {
    for (format, file) in [
        (Format::Json, "{\"id\": 1}\n{\"id\": 2}"),
        (Format::Json, "[{\"id\": 1}, {\"id\": "),
        (Format::Csv, "id\n1\n2"),
        (Format::Csv, "id\n1\n\"2\n3\n"),
    ] {
        assert_eq!(read(format, json!({}), file, false), ["1|DEFAULT"], "{file}");
    }
}

#[test]
fn json_values_suit_their_types() {
    let fields = named(&[("id", Kind::Number), ("name", Kind::Plain), ("tags", Kind::Array), ("extra", Kind::Json)]);
    let text = br#"{"id": 12345678901234567890.123, "tags": ["a", "b\"c", null, [1]], "extra": {"x": "[}"}, "other": 1, "name": null}"#;
    let row = r#"12345678901234567890.123|NULL|{"a","b\"c",NULL,{1}}|{"x": "[}"}"#;
    assert_eq!(parse(&fields, &Layout::json(false), text), Ok(vec![row.into()]));
    assert!(parse(&fields, &Layout::json(true), text).is_err_and(|error| error.to_string().contains("\"other\"")));
}

#[test]
fn json_without_a_row_is_rejected() {
    let parse = |text: &str| parse(&customers(), &Layout::json(false), text.as_bytes()).map(|rows| rows.len());
    for text in
        ["", "1", "{", r#"{"id": 1,}"#, "{}", r#"{"x": 1}"#, "[1]", r#"{"Id": 1, "ID": 2}"#, r#"{"id": "\u0000"}"#]
    {
        assert!(parse(text).is_err(), "{text}");
    }
    assert_eq!((parse("[]"), parse(r#"{"id": 1} {"id": 2}"#)), (Ok(0), Ok(2)));
}

#[test]
fn names_match_without_case_and_separators() {
    let fields = named(&[("customer_id", Kind::Plain), ("Name", Kind::Plain), ("name", Kind::Plain)]);
    let slot = |name| fields.matches(name).first().map(|found| found.0);
    assert_eq!(["customer_id", "customerId", "CUSTOMER-ID", "Customer ID"].map(slot), [Some(0); 4]);
    assert_eq!(["Name", "name", "NAME"].map(slot), [Some(1), Some(2), None]);
}

#[test]
fn blank_lines_of_a_message_take_linear_time() {
    let layout = Layout::of_messages(Format::Csv, &Options::default(), &customers()).unwrap();
    let message = format!("1,a{}", "\n".repeat(2 << 20));
    assert_eq!(parse(&customers(), &layout, message.as_bytes()), Ok(vec!["1|a".to_owned()]));
}

#[test]
fn a_short_tail_that_resembles_utf16_is_not_skipped() {
    assert_eq!(read(Format::Json, json!({"encoding": "UTF-8"}), "\n\0 \0x", true), ["rejected"]);
}

const MEMORY_LIMIT: usize = 1 << 20;

/// The messages of a complete file from a position on, and the error that ends them.
fn messages(format: Format, file: &[u8], position: usize) -> (Vec<String>, Option<std::io::Error>) {
    let whole = Field { name: "row".into(), selector: Selector::Path(Vec::new()), kind: Kind::Json };
    let (fields, options, mut sink) = (Fields::new(vec![whole], false), Options::default(), Messages::default());
    let result = Content::new(Arc::new(file.to_vec()))
        .and_then(|content| reader::open(format, &options, &fields, &content, position as i64, true, MEMORY_LIMIT))
        .and_then(|mut reader| reader.read(&mut sink));
    let layout = if reader::counts_rows(format) { Layout::json(false).of_records(None) } else { Layout::json(false) };
    let show = |message: Result<Vec<u8>, _>| String::from_utf8(layout.display(&message.unwrap()).into()).unwrap();
    (sink.0.into_iter().map(show).collect(), result.err())
}

/// From every checkpoint.
#[track_caller]
fn assert_records(format: Format, file: &[u8], expected: &[&str]) {
    for position in 0..=expected.len() {
        let (found, error) = messages(format, file, position);
        assert!(error.is_none(), "from {position}: {error:?}");
        assert_eq!(found, expected[position..]);
    }
}

/// From every checkpoint before the error, so that a restart does not hide it.
#[track_caller]
fn assert_fails(format: Format, file: &[u8], problem: &str) {
    for position in 0..=messages(format, file, 0).0.len() {
        let error = messages(format, file, position).1;
        assert!(error.as_ref().is_some_and(|error| error.to_string().contains(problem)), "from {position}: {error:?}");
    }
}

#[track_caller]
fn assert_exceeds_memory(format: Format, file: &[u8]) {
    let error = messages(format, file, 0).1.unwrap();
    assert_eq!(error.kind(), std::io::ErrorKind::OutOfMemory, "{error}");
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, bytes).unwrap();
    encoder.finish().unwrap()
}

fn encode_varint(value: usize) -> Vec<u8> {
    if value < 0x80 { vec![value as u8] } else { [vec![value as u8 | 0x80], encode_varint(value >> 7)].concat() }
}
