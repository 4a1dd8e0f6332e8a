//! Stored requests and their digests, checked as by `http/check_samples.py` in their archives.

use std::hash::Hasher;
use std::mem;

use axum::Router;
use axum::routing::get;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};
use siphasher::sip::SipHasher24;

use crate::support::directory::Directory;
use crate::support::fixtures::sample_with_schema;
use crate::support::http::{Response, host, send};
use crate::support::json::{Known, parse};
use crate::support::users::{login, serve_users};

const RELEASES: [&str; 2] = ["118482cb", "5e8d4c98"];

const EVENTS: Known = &[
    ("hello", "synced"),
    ("state", "entries"),
    ("entries[]", "key value"),
    ("keep", "first last"),
    ("ready", ""),
    ("end", "reason"),
];

/// The indexes of the steps in `expected.json`.
pub(super) const STARTED: usize = 0;

pub(super) const SYNCED: usize = 1;

pub(super) const RESTARTED: usize = 2;

/// A key and its value.
type Entry = (String, String);

/// Consecutive rows that share a digest.
struct Run {
    /// The position of the digest in the request, if the client has these rows.
    index: Option<usize>,
    entries: Vec<Entry>,
}

/// Returns a copy of the sample with its database, and what it must read as.
pub(super) fn sample(release: &str) -> (Directory, Value) {
    let directory = sample_with_schema(release, "http");
    let expected = parse(&directory.read("expected.json"));
    (directory, expected)
}

fn parameter<'a>(form: &'a str, name: &str) -> Option<&'a str> {
    form.split('&')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the rows of a step as a server sends them.
fn entries(step: &Value) -> Vec<Entry> {
    let entry = |row: &Value| {
        let id = &row["id"];
        let title = &row["title"];
        let tags = json!(row["tags"].to_string());
        (
            format!("tasks/7,{id}"),
            format!(r#"{{"id":{id},"user_id":7,"title":{title},"tags":{tags}}}"#),
        )
    };
    let mut entries: Vec<_> = step["rows"].as_array().unwrap().iter().map(entry).collect();
    entries.sort();
    entries
}

/// Cuts the rows of a step as the parameter `_have` says.
fn runs(step: &Value, have: &str) -> Vec<Run> {
    let have = BASE64_URL_SAFE_NO_PAD.decode(have).unwrap();
    let (salt, rest) = have.split_first_chunk().unwrap();
    let (mean, digests) = rest.split_first_chunk().unwrap();
    let mean = u64::from(u32::from_le_bytes(*mean));

    let mut runs = Vec::new();
    let mut run = Vec::new();
    let mut digest = 0_u64;
    let mut rows = entries(step).into_iter().peekable();
    while let Some((key, value)) = rows.next() {
        let mut hasher = SipHasher24::new_with_key(salt);
        hasher.write(&u32::try_from(key.len()).unwrap().to_le_bytes());
        hasher.write(key.as_bytes());
        hasher.write(value.as_bytes());
        let hash = hasher.finish();
        digest ^= hash;
        run.push((key, value));
        if (hash & 0xffff_ffff).is_multiple_of(mean) || rows.peek().is_none() {
            let digest = mem::take(&mut digest).to_le_bytes();
            runs.push(Run {
                index: digests.chunks(8).position(|held| held == digest),
                entries: mem::take(&mut run),
            });
        }
    }
    runs
}

/// Checks that a response confirms the barrier and leads to the last state. Returns the entries that it has kept.
fn assemble(response: Response, steps: &Value, have: &str) -> Vec<Entry> {
    let held = runs(&steps[SYNCED], have);
    let mut events = response.events(EVENTS);
    assert_eq!(events.event("hello").2, json!({"synced": true}));
    let mut kept = Vec::new();
    let mut state = Vec::new();
    loop {
        let (name, _, data) = events.event("ready");
        match name.as_str() {
            "keep" => {
                let index = |field| usize::try_from(data[field].as_u64().unwrap()).unwrap();
                for run in &held[index("first")..=index("last")] {
                    kept.extend_from_slice(&run.entries);
                }
            }
            "state" => {
                for entry in data["entries"].as_array().unwrap() {
                    let text = |field| entry[field].as_str().unwrap().to_owned();
                    state.push((text("key"), text("value")));
                }
            }
            "ready" => break,
            _ => panic!("unexpected {name}: {data}"),
        }
    }
    state.extend_from_slice(&kept);
    state.sort();
    assert_eq!(state, entries(&steps[RESTARTED]));
    kept
}

/// Validates [`runs`], which [`assemble`] relies on.
#[test]
fn computed_runs_equal_the_stored_ones() {
    for release in RELEASES {
        let (directory, expected) = sample(release);
        let requests = directory.read("requests.txt");
        let have = parameter(requests.lines().nth(3).unwrap(), "_have").unwrap();
        let stream = (
            [("content-type", "text/event-stream")],
            directory.read("stream-4.txt"),
        );
        let (_recording, address) = host(Router::new().route("/", get(stream)));
        let kept = assemble(send(&address, "GET /", &[], ""), &expected["steps"], have);
        let runs = runs(&expected["steps"][RESTARTED], have).into_iter();
        let computed = runs
            .filter(|run| run.index.is_some())
            .flat_map(|run| run.entries);
        assert_eq!(kept, computed.collect::<Vec<_>>());
    }
}

#[test]
fn stored_requests_keep_most_rows() {
    for release in RELEASES {
        let (directory, expected) = sample(release);
        let steps = &expected["steps"];
        for step in [SYNCED, RESTARTED] {
            directory.sql(steps[step]["sql"].as_str().unwrap());
        }
        let (_server, address) = serve_users(&directory, expected["flags"].as_str().unwrap());
        let login = login(&json!({"sub": "7"}));
        let requests = directory.read("requests.txt");
        let requests: Vec<_> = requests.lines().collect();

        let mut events =
            send(&address, requests[2], &[&login], "").events(&[("end", "reason"), ("ready", "")]);
        assert_eq!(events.event("end").2, json!({"reason": "digests"}));

        let (request, form) = requests[3].rsplit_once(' ').unwrap();
        let headers = [&login, "Content-Type: application/x-www-form-urlencoded"];
        let response = send(&address, request, &headers, form);
        let kept = assemble(response, steps, parameter(form, "_have").unwrap());
        assert!(kept.len() > entries(&steps[RESTARTED]).len() / 2);
    }
}
