//! Tests from the bytes of files to columns and options.

use super::*;
use crate::exact;
use crate::typed::ColumnType;
use serde_json::json;
use std::io::Write;
use std::sync::Arc;

struct Stored {
    names: Vec<String>,
    contents: Vec<Vec<u8>>,
}

impl Files for Stored {
    fn names(&self) -> &[String] {
        &self.names
    }

    fn open(&mut self, index: usize, _: Option<Format>) -> io::Result<Content> {
        Content::new(Arc::new(self.contents[index].clone()))
    }
}

fn infer_files(files: &[(&str, &[u8])], options: Value, sample_rows: Option<usize>) -> Result<Table, Error> {
    let (names, contents) = files.iter().map(|(name, bytes)| ((*name).to_owned(), bytes.to_vec())).unzip();
    let mut files = Stored { names, contents };
    let request = Request {
        format: detect_format(&mut files)?,
        options: &Options::checked(options),
        sample_rows,
        types: &BTreeMap::new(),
        is_open_ended: false,
        naming: Naming { reserved: &["order".into()], is_ascii_only: false },
        memory_limit: usize::MAX,
    };
    infer(&mut files, &request)
}

fn table(text: &str) -> Table {
    infer_files(&[("/data", text.as_bytes())], json!({}), None).unwrap()
}

fn columns(table: &Table) -> String {
    table.columns.iter().map(|it| format!("{} {}", it.name, it.sql_type)).collect::<Vec<_>>().join(", ")
}

/// The hint of the error.
fn ambiguity(text: &str) -> &'static str {
    match infer_files(&[("/data", text.as_bytes())], json!({}), None) {
        Err(Error::Ambiguous { hint, .. }) => hint,
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn a_type_holds_all_values_of_its_column() {
    for (values, expected) in [
        ("1|-20||0", "bigint"),
        ("1|2.50|1.5e-7|NaN", "numeric"),
        ("1|1,234.50", "numeric"),
        ("1 000|1 234,5|(7)", "numeric"),
        ("10115|01067", "text"),
        ("1|1234567890123456", "text"),
        ("+4930123456", "text"),
        ("12E3|1E5", "text"),
        ("192.168.100.200", "text"),
        ("555 123 456", "text"),
        ("1.2.10|1.3.11", "text"),
        ("-|.|+", "text"),
        ("TRUE|false", "boolean"),
        ("yes|No", "boolean"),
        ("NO|NO", "text"),
        ("2024-02-29|2024/3/1|Jan 5, 2020|05-Jan-2020", "date"),
        ("2023-02-29", "text"),
        ("13/01/2024|01/13/2024", "text"),
        ("2024-01-01|2024-01-01T10:00:00.123456", "timestamp"),
        ("2024-01-01 10:00:00.123456789", "text"),
        ("2024-01-01T10:00:00Z|2024-01-01 10:00+05:30", "timestamptz"),
        ("2024-01-01T10:00:00Z|2024-01-01 10:00", "text"),
        ("9:05|11:59:59 PM", "time"),
        ("25:00", "text"),
        ("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "uuid"),
        ("é:é|1é:00 é|é 1 é", "text"),
        ("", "text"),
    ] {
        let rows: String = values.split('|').map(|value| format!("1\t{value}\n")).collect();
        assert_eq!(columns(&table(&format!("id\tv\n{rows}"))), format!("id bigint, v {expected}"), "{values}");
    }
}

#[test]
fn headers_become_distinct_plain_names() {
    let long = "ä".repeat(40);
    let found = table(&format!(
        ",Cost Total $,customerId,order,xmin,2020,a,a,a_2,Größe,%,$,{long},{long}x,\n{}\n",
        "x,".repeat(14)
    ));
    let names: Vec<_> = found.columns.iter().map(|column| column.name.as_str()).collect();
    let expected = "column_1 cost_total customer_id order_ xmin_ _2020 a a_3 a_2 größe pct column_12";
    assert_eq!(names[..12].join(" "), expected);
    assert_eq!(names[12..], ["ä".repeat(31), "ä".repeat(30) + "_2"]);
    let mapping = &found.options["mapping"];
    assert_eq!((&mapping["column_1"], &mapping["a_3"]), (&json!("$.\"#1\""), &json!("$.\"a#2\"")));
    assert!(mapping.get("customer_id").is_none());
    assert_eq!(columns(&table(r#"{"_id": "x", "id": 1}"#)), "id_2 text, id bigint");
}

#[test]
fn dialects_and_titles_are_detected() {
    for text in [
        "id,name\n1,x\n2,y",
        "\u{feff}id;name\r\n1;x,y\r\n2;z,y\r\n",
        "sep=|\nid|name\n1|x\n",
        "'id','name'\n1,'x,y'\n2,'z'\n",
        "Report\nof today\nby us\nfor you\n\nid\tname\n1\tx\n",
        "Report,\n,\nid,name\n1,x\n",
        "# note\nid, name,\n1, x,\n",
    ] {
        assert_eq!(columns(&table(text)), "id bigint, name text", "{text}");
    }
    assert_eq!(columns(&table(",a,b\r\r\n0,1,2\r\r\n")), "column_1 bigint, a bigint, b bigint");
    assert_eq!(columns(&table("1,x\n2,y\n")), "column_1 bigint, column_2 text");
    assert_eq!(columns(&table("country,2019,2020\nx,1,2\n")), "country text, _2019 bigint, _2020 bigint");
    assert_eq!(columns(&table("id,name\n")), "id text, name text");
}

#[test]
fn one_column_settles_a_convention_for_all() {
    let found = table("a;b;c;d\n1.000;0,5;01.02.2024;31.01.2024\n");
    assert_eq!(columns(&found), "a bigint, b numeric, c date, d date");
    assert_eq!((&found.options["decimal"], &found.options["dates"]), (&json!(","), &json!("dmy")));
}

#[test]
fn ambiguities_name_their_option() {
    for (text, option) in [
        ("a\n01/02/2024\n", "dates"),
        ("{\"a\": \"01/02/24\"}", "dates"),
        ("a,b\n13/01/2024,01/13/2024\n", "dates"),
        ("a,b\n\"1,000\",1\n", "decimal"),
        ("a;b\n1.000;1\n", "decimal"),
        ("a,b\n\"1,2\",1\n", "decimal"),
        ("Report\n1,x\n2,y\n", "header"),
        ("x,2020\ny,5\n", "header"),
        ("red,x\nblue,y\nred,z\n", "header"),
    ] {
        assert!(ambiguity(text).contains(&format!("option \"{option}\"")), "{text}");
    }
}

#[test]
fn a_null_marker_needs_a_typed_column() {
    for (text, marker) in [
        ("a,b\n1,x\nNA,NA\n", Some("NA")),
        ("a,b\n1,x\n2,NA\n", None),
        ("a,b\n1,yes\n2,no\n3,None\n", None),
        ("a,b\n1,x\n\"NA\",y\n", None),
        ("a,b\n1,\nNA,NA\n3,x\n", None),
        ("a,b\n1,x\n2,\\N\n", Some("\\N")),
    ] {
        assert_eq!(table(text).options.get("null").and_then(Value::as_str), marker, "{text}");
    }
}

#[test]
fn json_keeps_strings_and_nesting() {
    let found = table(r#"[{"a": 1, "b": "2", "c": [1], "d": null, "e": 1}, {"a": 1e30, "e": "x", "f": "2024-01-01"}]"#);
    assert_eq!(columns(&found), "a numeric, b text, c jsonb, d text, e text, f date");
}

#[test]
fn files_and_directories_contribute_columns() {
    let files: [(&str, &[u8]); 3] = [
        ("/t/d=2024-01-01/n=1/a", b""),
        ("/t/d=2024-01-01/n=1/b", b"x,y\n1,2\n"),
        ("/t/d=2024-01-02/n=02/c", b"z,x\n1,2.5\n"),
    ];
    let found = infer_files(&files, json!({}), Some(10)).unwrap();
    assert_eq!(columns(&found), "x numeric, y bigint, z bigint, d date, n text");
    assert!(infer_files(&[("/a", b"x,y\n1,2\n"), ("/b", b"3,4\n5,6\n")], json!({}), None).is_err());
}

#[test]
fn a_sample_reads_only_the_start_of_a_compressed_file() {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder.write_all(format!("a,b\n{}", format!("1,{}\n", "x".repeat(1000)).repeat(5000)).as_bytes()).unwrap();
    let mut truncated = encoder.finish().unwrap();
    truncated.truncate(truncated.len() - 100);
    assert_eq!(infer_files(&[("/a", &truncated)], json!({}), Some(100)).unwrap().sampled_rows, Some(100));
    assert!(infer_files(&[("/a", &truncated)], json!({}), None).is_err());
}

#[test]
fn exact_refuses_what_input_functions_drop() {
    let timestamp = ColumnType::Timestamp { has_zone: false, precision: None };
    let cents = ColumnType::Numeric { scale: Some(2), is_money: false };
    for (column, kept, refused) in [
        (ColumnType::Integer, "0|-5|+5", "007|0x1F|+4930123456"),
        (cents, "0.50|1.230|1.234e1", "1.234|1e-3|01.5"),
        (ColumnType::Date, "2024-01-01|2024-01-01 00:00:00|infinity", "2024-01-01 10:00|20240101T1000|today"),
        (
            timestamp,
            "2024-01-01|2024-01-01 1:00 PM",
            "2024-01-01 10:00+02|2024-01-01T10:00Z|2024-01-01 1:00:00.1234567",
        ),
        (ColumnType::Time { precision: None }, "10:00", "2024-01-01 10:00|10:00 CET"),
    ] {
        kept.split('|').for_each(|text| assert!(exact::check(text, &column).is_ok(), "{text}"));
        refused.split('|').for_each(|text| assert!(exact::check(text, &column).is_err(), "{text}"));
    }
}
