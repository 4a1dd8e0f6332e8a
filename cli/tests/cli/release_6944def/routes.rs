//! The routes and the flags of `serve`.

use super::{EVENTS, installed, watch};
use crate::http::send;
use crate::run::stop;

#[test]
fn serves_rows_and_resumes_across_restarts() {
    let directory = installed();
    let line = "serve app.db --table settings";
    let (mut server, address) = directory.serve(line);
    let mut events = watch(&address, "state=true", &[]);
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
    let mut events = watch(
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
    let directory = installed();
    let (_server, address) = directory.serve("serve app.db --prefix settings/p --prefix users/1");
    watch(&address, "key=settings/port&key=users/1", &[]);
    send(&address, "POST /v1/watch", &[], "key=settings/port").events(EVENTS);
    send(&address, "GET /v1/watch?prefix=settings/", &[], "").refuses(403, "forbidden");
}

/// The page's other files and its stream are private to the page.
#[test]
fn serves_the_page_and_the_module() {
    let directory = installed();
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
    let directory = installed();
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
        watch(&address, "", &[header]);
        assert_eq!(send(&address, "GET /", &[header], "").status, 200);
    }
}

#[test]
fn allow_host_admits_only_its_names() {
    let directory = installed();
    let (_server, address) = directory
        .serve("serve app.db --table settings --allow-host a.example --allow-host b.example");
    for host in [
        "a.example",
        "b.example:443",
        "localhost",
        "intranet",
        "[::1]:80",
    ] {
        watch(&address, "", &[&format!("Host: {host}")]);
    }
    send(&address, "GET /v1/watch", &["Host: c.example"], "").refuses(403, "host");
}

#[test]
fn allow_origin_admits_only_its_pages() {
    let directory = installed();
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
