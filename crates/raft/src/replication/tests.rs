use super::*;
use crate::message::{Reply, Request};

const VOTE: &str = r#"{"leader_id":{"term":2,"node_id":1},"committed":true}"#;
const LOG_ID: &str = r#"{"leader_id":{"term":2,"node_id":1},"index":7}"#;
const MEMBERSHIP: &str = r#"{"log_id":null,"membership":{"configs":[[1]],"nodes":{"1":{"host":"h","port":1}}}}"#;

fn vote() -> Vote {
    serde_json::from_str(VOTE).unwrap()
}

fn log_id(index: u64) -> Option<LogId> {
    Some(LogId { index, ..serde_json::from_str(LOG_ID).unwrap() })
}

fn snapshot(index: u64, data: &[u8]) -> Snapshot {
    let meta = SnapshotMeta { last_log_id: log_id(index), last_membership: serde_json::from_str(MEMBERSHIP).unwrap() };
    Snapshot { meta, snapshot: data.to_vec() }
}

fn small_chunks(snapshot: &Snapshot) -> Vec<SnapshotChunk> {
    chunks(vote(), snapshot, 2).collect()
}

#[test]
fn replies_have_the_json_of_earlier_releases() {
    let replies = [
        r#"{"Append":{"Ok":"Success"}}"#.to_owned(),
        r#"{"Append":{"Ok":"Conflict"}}"#.to_owned(),
        format!(r#"{{"Append":{{"Ok":{{"HigherVote":{VOTE}}}}}}}"#),
        format!(r#"{{"Append":{{"Ok":{{"PartialSuccess":{LOG_ID}}}}}}}"#),
        r#"{"Append":{"Err":{"Fatal":"Stopped"}}}"#.to_owned(),
        format!(r#"{{"Vote":{{"Ok":{{"vote":{VOTE},"vote_granted":true,"last_log_id":{LOG_ID}}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Ok":{{"vote":{VOTE}}}}}}}"#),
    ];
    for json in replies {
        let reply = Reply::parse(json.as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&reply).unwrap(), json);
    }
}

#[test]
fn chunks_have_the_json_of_earlier_releases() {
    let meta = format!(r#"{{"last_log_id":{LOG_ID},"last_membership":{MEMBERSHIP},"snapshot_id":"2-1-7"}}"#);
    let json = format!(r#"{{"Snapshot":{{"vote":{VOTE},"meta":{meta},"offset":0,"data":[123,125],"done":true}}}}"#);
    let request: Request = serde_json::from_str(&json).unwrap();
    assert_eq!(serde_json::to_string(&request).unwrap(), json);
    let Request::Snapshot(chunk) = request else { panic!("{request:?}") };
    let received = SnapshotReceiver::default().receive(chunk).unwrap().unwrap();
    assert_eq!(received.meta, snapshot(7, b"").meta);
    assert_eq!(received.snapshot, b"{}");
}

#[test]
fn the_leader_learns_the_followers_result() {
    let request = AppendEntriesRequest { vote: vote(), prev_log_id: log_id(7), entries: vec![], leader_commit: None };
    let conflict = AppendError::Conflict { log_id: log_id(7).unwrap(), hint: None };
    for result in [Ok(log_id(7)), Ok(log_id(5)), Err(conflict), Err(AppendError::HigherVote(vote()))] {
        let reply = AppendReply::new(result.clone(), request.last_log_id());
        assert_eq!(reply.into_result(&request), Some(result));
    }
}

#[test]
fn repeated_chunks_do_no_harm() {
    for data in [b"abcde".as_slice(), b"abcdef"] {
        let chunks = small_chunks(&snapshot(7, data));
        let mut receiver = SnapshotReceiver::default();
        for number in [0, 1, 0, 0, 1, 1] {
            assert!(receiver.receive(chunks[number].clone()).unwrap().is_none());
        }
        assert_eq!(receiver.receive(chunks[2].clone()).unwrap().unwrap().snapshot, data);
        assert!(receiver.receive(chunks[2].clone()).is_err());
    }
}

#[test]
fn gaps_and_chunks_of_another_transfer_are_refused() {
    let older = small_chunks(&snapshot(7, b"abcdef"));
    let newer = small_chunks(&snapshot(9, b"uvwx"));
    let mut receiver = SnapshotReceiver::default();
    assert!(receiver.receive(older[1].clone()).is_err());
    receiver.receive(older[0].clone()).unwrap();
    assert!(receiver.receive(older[2].clone()).is_err());
    assert!(receiver.receive(newer[1].clone()).is_err());
    receiver.receive(newer[0].clone()).unwrap();
    assert!(receiver.receive(older[1].clone()).is_err());
    assert_eq!(receiver.receive(newer[1].clone()).unwrap().unwrap().snapshot, b"uvwx");
}
