//! The quickstart's input of JSON lines.

use std::path::Path;

use kvwatch::Change;
use kvwatch_quickstart::input::{InputError, Transaction, read_lines};

fn read(text: &str, after: Option<&str>) -> Result<Vec<Transaction>, InputError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("changes.jsonl");
    std::fs::write(&path, text).unwrap();
    read_lines(&path, after)
}

const THREE: &str = r#"{"tx":1,"put":"a","value":"1"}
{"tx":1,"delete":"b"}

{"tx":5,"put":"a","value":""}
"#;

#[test]
fn adjacent_lines_with_the_same_tx_are_one_transaction() {
    let transactions = read(THREE, None).unwrap();
    let changes = [Change::put("a", "1"), Change::delete("b")];
    assert_eq!(transactions[0].changes, changes);
    assert_eq!(transactions[1].changes, [Change::put("a", "")]);
    assert_eq!(transactions.len(), 2);
}

#[test]
fn reads_a_file_from_notepad() {
    let saved = format!("\u{feff}{}", THREE.replace('\n', "\r\n"));
    let changes = |text| Vec::from_iter(read(text, None).unwrap().into_iter().map(|tx| tx.changes));
    assert_eq!(changes(&saved), changes(THREE));
}

#[test]
fn later_run_continues_after_the_last_transaction() {
    assert_eq!(read(THREE, Some("tx 1")).unwrap().len(), 1);
    assert_eq!(read(THREE, Some("tx 5")).unwrap().len(), 0);
    let other = read(THREE, Some("tx 4")).unwrap_err();
    assert!(matches!(other, InputError::OtherInput { .. }), "{other}");
}

#[test]
fn malformed_line_is_named_with_the_expected_form() {
    let wrong = [
        ("nonsense", "expected"),
        (r#"{"tx":1}"#, "neither"),
        (r#"{"tx":1,"put":"a"}"#, "without a value"),
        (
            r#"{"tx":1,"put":"a","value":"1","delete":"a"}"#,
            "in one line",
        ),
        (r#"{"put":"a","value":"1"}"#, "tx"),
        (r#"{"tx":0,"delete":"a","when":3}"#, "when"),
        (r#"{"tx":0,"delete":"a"}"#, "must not decrease"),
    ];
    for (line, what) in wrong {
        let text = format!("{THREE}{line}\n");
        let error = read(&text, None).unwrap_err().to_string();
        assert!(error.contains("line 5"), "{error}");
        assert!(error.contains(what), "{error}");
    }
    let missing = read_lines(Path::new("not/there.jsonl"), None).unwrap_err();
    assert!(missing.to_string().contains("not/there.jsonl"), "{missing}");
}
