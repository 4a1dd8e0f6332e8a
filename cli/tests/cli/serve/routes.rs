//! The routes of `serve`, their compression, and the clients that they admit.

use std::io::{BufReader, read_to_string};

use flate2::read::MultiGzDecoder;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::support::directory::Directory;
use crate::support::fixtures::{installed_settings, todos_and_notes};
use crate::support::http::{ALL_EVENTS, block, open_stream, send};
use crate::support::process::stop;
use crate::support::users::{login, serve_users};

#[test]
fn serves_rows_and_resumes_across_restarts() {
    let directory = installed_settings();
    let line = "serve app.db --table settings";
    let (mut server, address) = directory.serve(line);
    let mut events = open_stream(&address, "state=true", &[]);
    let (_, _, hello) = events.event("hello");
    assert_eq!(
        (&hello["version"], &hello["keys"]),
        (&1.into(), &"prefix=settings/".into())
    );
    let epoch = hello["epoch"].as_str().unwrap();
    let of_epoch = |text: &str| text.replace("EPOCH", epoch);
    events.has(&of_epoch(
        r#"state - {"entries":[{"key":"settings/port","value":"{\"name\":\"port\",\"value\":80}","revision":"0"}]}
           ready EPOCH-0 {"revision":"0"}"#,
    ));
    directory.sql("UPDATE settings SET value = 81");
    events.has(&of_epoch(
        r#"changes EPOCH-1 {"revision":"1","changes":[{"key":"settings/port","value":"{\"name\":\"port\",\"value\":81}"}]}"#,
    ));
    assert_eq!(stop(&mut server, "TERM"), Some(0));
    events.has(r#"end - {"reason":"shutdown"}"#);

    directory.sql("DELETE FROM settings");
    let (_server, address) = directory.serve(line);
    let mut events = open_stream(
        &address,
        "state=true",
        &[&of_epoch("Last-Event-ID: EPOCH-1")],
    );
    let (_, _, hello) = events.event("hello");
    let changes =
        r#"changes EPOCH-2 {"revision":"2","changes":[{"key":"settings/port","value":null}]}"#;
    events.has(&changes.replace("EPOCH", hello["epoch"].as_str().unwrap()));
}

#[test]
fn serves_only_the_named_keys() {
    let directory = installed_settings();
    let (_server, address) = directory.serve("serve app.db --prefix settings/p --prefix users/1");
    open_stream(&address, "key=settings/port&key=users/1", &[]);
    send(&address, "POST /v1/watch", &[], "key=settings/port").events(ALL_EVENTS);
    send(&address, "GET /v1/watch?prefix=settings/", &[], "").refuses(403, "forbidden");
}

/// The page's other files and its stream are private to the page.
#[test]
fn serves_the_page_and_the_module() {
    let directory = installed_settings();
    let (_server, address) = directory.serve("serve app.db --table settings");
    let page = send(&address, "GET /", &[], "");
    assert_eq!(page.status, 200);
    assert!(page.header("content-type").starts_with("text/html"));

    let module = send(&address, "GET /v1/kvwatch.js", &[], "");
    assert_eq!(module.status, 200);
    assert!(module.header("content-type").starts_with("text/javascript"));
    let module = module.text();
    let exports = module.lines().filter(|line| line.starts_with("export "));
    let words: Vec<_> = exports
        .flat_map(|line| line.split([' ', '(', ',']))
        .collect();
    for name in ["watch", "LiveMap", "parseRow", "RefusedError"] {
        assert!(words.contains(&name), "{name} is not exported");
    }
}

#[test]
fn token_file_admits_bearers_and_browsers() {
    let directory = installed_settings();
    directory.write("token", "sesame\n");
    let (_server, address) = directory.serve("serve app.db --table settings --token-file token");
    for headers in [&[][..], &["Authorization: Bearer wrong"]] {
        send(&address, "GET /v1/watch", headers, "").refuses(401, "denied");
        let page = send(&address, "GET /", headers, "");
        assert_eq!(page.status, 401);
        assert!(page.header("www-authenticate").starts_with("Basic "));
    }
    // The second one is `any:sesame`.
    for header in [
        "Authorization: Bearer sesame",
        "Authorization: Basic YW55OnNlc2FtZQ==",
    ] {
        open_stream(&address, "", &[header]);
        assert_eq!(send(&address, "GET /", &[header], "").status, 200);
    }
}

#[test]
fn allow_host_admits_only_its_names() {
    let directory = installed_settings();
    let (_server, address) = directory
        .serve("serve app.db --table settings --allow-host a.example --allow-host b.example");
    for host in [
        "a.example",
        "b.example:443",
        "localhost",
        "intranet",
        "[::1]:80",
    ] {
        open_stream(&address, "", &[&format!("Host: {host}")]);
    }
    send(&address, "GET /v1/watch", &["Host: c.example"], "").refuses(403, "host");
}

#[test]
fn allow_origin_admits_only_its_pages() {
    let directory = installed_settings();
    let serve = "serve app.db --table settings --allow-origin";
    let (_server, address) = directory.serve(&format!(
        "{serve} http://a.example --allow-origin https://b.example"
    ));
    for origin in ["http://a.example", "https://b.example"] {
        let header = format!("Origin: {origin}");
        let stream = send(&address, "GET /v1/watch", &[&header], "");
        assert_eq!(
            (stream.status, stream.header("access-control-allow-origin")),
            (200, origin)
        );
        assert_eq!(stream.header("access-control-allow-credentials"), "true");
        let asked = [&header, "Access-Control-Request-Headers: authorization"];
        let preflight = send(&address, "OPTIONS /v1/watch", &asked, "");
        assert_eq!(preflight.status, 204);
        assert!(
            preflight
                .header("access-control-allow-headers")
                .contains("authorization")
        );
    }
    let foreign = ["Origin: http://c.example"];
    send(&address, "GET /v1/watch", &foreign, "").refuses(403, "origin");

    let (_server, address) = directory.serve(&format!("{serve} *"));
    let stream = send(&address, "GET /v1/watch", &foreign, "");
    assert_eq!(
        (stream.status, stream.header("access-control-allow-origin")),
        (200, "*")
    );
}

#[test]
fn reads_a_token_in_utf16() {
    const TOKEN: &str = "the-token-of-the-operator-in-this-test";
    let directory = todos_and_notes();
    directory.write_utf16("token", TOKEN);
    let (_server, address) = directory.serve("serve app.db --table todos --token-file token");
    let login = format!("Authorization: Bearer {TOKEN}");
    assert_eq!(send(&address, "GET /v1/watch", &[&login], "").status, 200);
    assert_eq!(send(&address, "GET /v1/watch", &[], "").status, 401);
}

#[test]
fn modules_header_admits_only_verified_tokens() {
    const ORIGIN: &str = "Origin: http://shop.example";
    const MODULE: &str = "kvwatch-module: 1";
    let status =
        |address: &str, headers: &[&str]| send(address, "GET /v1/watch", headers, "").status;
    let directory = todos_and_notes();
    let login = login(&json!({"sub": "7"}));

    let (_server, address) = serve_users(&directory, "--grant todos");
    assert_eq!(status(&address, &[ORIGIN, MODULE, &login]), 200);
    assert_eq!(
        status(&address, &[ORIGIN, MODULE, "Authorization: Bearer wrong"]),
        401
    );
    assert_eq!(status(&address, &[ORIGIN, &login]), 403);

    let (_open, address) = directory.serve("serve app.db --table todos");
    assert_eq!(status(&address, &[ORIGIN, MODULE, &login]), 403);
}

#[test]
fn compresses_only_if_both_sides_ask() {
    const REQUEST: &str = "GET /v1/watch?state=true";
    const ACCEPT: &[&str] = &["Accept-Encoding: gzip"];
    let directory = todos_and_notes();
    let (_plain, address) = directory.serve("serve app.db --table notes");
    assert_eq!(
        send(&address, REQUEST, ACCEPT, "").header("content-encoding"),
        ""
    );
    let (_server, address) = directory.serve("serve app.db --table notes --gzip");
    assert_eq!(
        send(&address, REQUEST, &[], "").header("content-encoding"),
        ""
    );

    let response = send(&address, REQUEST, ACCEPT, "");
    assert_eq!(response.header("content-encoding"), "gzip");
    let mut body = BufReader::new(MultiGzDecoder::new(response.into_body()));
    loop {
        let event = block(&mut body).concat();
        if event.contains("notes/2") {
            break;
        }
        assert!(
            !event.is_empty() && !event.contains("event: ready"),
            "the state lacks a row"
        );
    }
}

#[test]
fn module_has_an_etag_and_is_compressed() {
    const MODULE: &str = "GET /v1/kvwatch.js";
    let directory = installed_settings();
    let (_server, address) = directory.serve("serve app.db --table settings --gzip");
    let response = send(&address, MODULE, &[], "");
    let status = |tag: &str| send(&address, MODULE, &[&format!("If-None-Match: {tag}")], "").status;
    assert_eq!(status(response.header("etag")), 304);
    let module = response.text();
    // Browsers keep the tag of an earlier release, and must get a module that differs.
    let earlier = Directory::sample("9cf17826", "http");
    assert_eq!(status(earlier.read("etag.txt").trim()), 200);
    let stored = Directory::sample("49348804", "http").read("module.txt");
    let (tag, digest) = stored.trim().split_once(' ').unwrap();
    let served = String::from_iter(
        Sha256::digest(&module)
            .iter()
            .map(|byte| format!("{byte:02x}")),
    );
    assert!(served == digest || status(tag) == 200);

    let compressed = send(&address, MODULE, &["Accept-Encoding: gzip"], "").into_body();
    assert_eq!(
        read_to_string(MultiGzDecoder::new(compressed)).unwrap(),
        module
    );
}
