//! Users: where their passwords come from, wrong ones, and tokens that are not valid.

use std::fs;
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use futures::poll;
use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, StatusRequest, WatchCreateRequest};
use kvwatch_etcd::{RequestError, User};
use kvwatch_tests::etcd::{Client, Etcdctl, Local, PausedClock, ServerProcess};
use tonic::Status;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

#[test]
fn users_come_from_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    fs::write(&file, "root:secret\n\n#old:secret\nother:with:colon\n").unwrap();
    let server = ServerProcess::start(PROGRAM, &["--user-file", file.to_str().unwrap()]);
    for user in ["root:secret", "other:with:colon"] {
        let etcdctl = Etcdctl::new(server.address()).with(&["--user", user]);
        assert_eq!(etcdctl.run(&["put", "a", "1"]), "OK\n");
    }
    let old = Etcdctl::new(server.address()).with(&["--user", "#old:secret"]);
    assert!(
        old.fail(&["get", "a"])
            .contains("invalid user ID or password")
    );
    let refused = Etcdctl::new(server.address()).fail(&["get", "a"]);
    assert!(refused.contains("user name is empty"), "{refused}");
}

/// Editors add a mark at the start and other ends of lines, and people leave spaces that they do not see.
#[test]
fn users_come_from_files_as_people_save_them() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let lines = "\u{feff}root:secret\r\n \t \r\n  # old:secret\r anna : her secret \r\n";
    fs::write(&file, lines).unwrap();
    let server = ServerProcess::start(PROGRAM, &["--user-file", file.to_str().unwrap()]);
    // A password may end in a space, so the entry counts as it is written, too.
    for user in ["root:secret", "anna:her secret", " anna : her secret "] {
        let etcdctl = Etcdctl::new(server.address()).with(&["--user", user]);
        assert_eq!(etcdctl.run(&["put", "a", "1"]), "OK\n", "{user:?}");
    }
    let old = Etcdctl::new(server.address()).with(&["--user", "old:secret"]);
    assert!(
        old.fail(&["get", "a"])
            .contains("invalid user ID or password")
    );
}

/// `cat` leaves a byte order mark before the comment, which must not become a user.
#[test]
fn reads_joined_user_files_in_both_encodings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let text = "\u{feff}root:sécret\r\n\u{feff}#old:secret\r\n\u{feff}anna:hers\r\n";
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for content in [text.as_bytes().to_vec(), utf16] {
        fs::write(&file, content).unwrap();
        let server = ServerProcess::start(PROGRAM, &["--user-file", file.to_str().unwrap()]);
        let etcdctl = |user| Etcdctl::new(server.address()).with(&["--user", user]);
        for user in ["root:sécret", "anna:hers"] {
            assert_eq!(etcdctl(user).run(&["put", "a", "1"]), "OK\n", "{user}");
        }
        let refused = etcdctl("\u{feff}#old:secret").fail(&["get", "a"]);
        assert!(refused.contains("invalid user ID or password"), "{refused}");
    }
}

/// A server that started without its users would be open to everybody.
#[test]
fn users_that_cannot_be_read_keep_the_server_from_starting() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("users");
    let fails = |variable: Option<&str>, arguments: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command
            .arg("--data")
            .arg(folder.path().join("store"))
            .args(["--listen", "127.0.0.1:0"])
            .args(arguments);
        if let Some(variable) = variable {
            command.env("KVWATCH_USER", variable);
        }
        let output = command.output().unwrap();
        assert!(!output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    for user in ["root:", ":secret", "root", ""] {
        let refused = fails(Some(user), &[]);
        assert!(refused.contains("NAME:PASSWORD"), "{refused}");
    }
    let from_file = ["--user-file", file.to_str().unwrap()];
    assert!(fails(None, &from_file).contains("users"));
    for content in [
        "",
        "\n\n",
        "#\n",
        "root:secret\nother:\n",
        "root:secret\nroot:secret2\n",
        "root:secret\n root:secret2\n",
    ] {
        fs::write(&file, content).unwrap();
        let refused = fails(None, &from_file);
        assert!(refused.contains("users"), "{refused}");
        assert!(!refused.contains("secret"), "{refused}");
    }
    // Latin-1, and UTF-16 that lacks its last byte. With a replacement character, other passwords would fit too.
    for content in [&b"root:s\xe9cret\n"[..], b"\xff\xfea\0:\0b\0c"] {
        fs::write(&file, content).unwrap();
        let refused = fails(None, &from_file);
        assert!(refused.contains("save it as UTF-8"), "{refused}");
    }
}

/// A proxy would be open to everybody who has the permissions of its own user.
#[test]
fn a_proxy_refuses_users_of_its_own() {
    let output = Command::new(PROGRAM)
        .args([
            "--listen",
            "127.0.0.1:0",
            "--upstream",
            "http://127.0.0.1:1",
        ])
        .env("KVWATCH_USER", "root:secret")
        .output()
        .unwrap();
    let refused = String::from_utf8(output.stderr).unwrap();
    assert!(
        refused.contains("KVWATCH_USER cannot be used with --upstream"),
        "{refused}"
    );
}

async fn log_in(client: &Client, name: &str, password: &str) -> Result<String, Status> {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let answer = client.auth().authenticate(request).await?;
    Ok(answer.into_inner().token)
}

#[tokio::test]
async fn passwords_cannot_be_guessed_at_speed() {
    let root = User::new("root", "secret").allow_all();
    let other = User::new("other", "secret").allow_all();
    let local = Local::start(1000, |builder| builder.user(root).user(other)).await;
    let client = local.client().await;
    let guess = async |n: usize| log_in(&client, "root", &format!("guess {n}")).await;
    let guesses = futures::future::join_all((0..2000).map(guess));
    // Another user logs in while all these are under way.
    let (guesses, other) = tokio::join!(guesses, log_in(&client, "other", "secret"));
    other.unwrap();
    let wrong = RequestError::AuthFailed.message();
    let wrong = guesses
        .iter()
        .filter(|guess| guess.as_ref().unwrap_err().message() == wrong);
    // A busy machine may need several seconds for 2,000 calls.
    let checked = wrong.count();
    assert!(checked > 0 && checked < 1000, "{checked} guesses");
}

/// What a call answers to a token.
async fn call(client: &Client, token: &str) -> Result<(), Status> {
    let client = client.with_token(token);
    let request = client.request(StatusRequest {});
    client.maintenance().status(request).await.map(drop)
}

#[tokio::test]
async fn a_token_is_valid_for_five_minutes_after_its_last_use() {
    let root = User::new("root", "secret").allow_all();
    let local = Local::start(1000, |builder| builder.user(root)).await;
    let client = local.client().await;
    let clock = PausedClock::new();
    let used = log_in(&client, "root", "secret").await.unwrap();
    let unused = log_in(&client, "root", "secret").await.unwrap();
    for _ in 0..3 {
        clock.advance(Duration::from_secs(299)).await;
        call(&client, &used).await.unwrap();
    }
    for token in [&unused, &unused] {
        let refused = call(&client, token).await.unwrap_err();
        assert_eq!(refused.message(), RequestError::InvalidToken.message());
    }
    clock.advance(Duration::from_secs(300)).await;
    let refused = call(&client, &used).await.unwrap_err();
    assert_eq!(refused.message(), RequestError::InvalidToken.message());
    let token = log_in(&client, "root", "secret").await.unwrap();
    call(&client, &token).await.unwrap();
}

#[tokio::test]
async fn a_wrong_password_is_answered_after_a_second() {
    let root = User::new("root", "secret").allow_all();
    let local = Local::start(1000, |builder| builder.user(root)).await;
    let client = local.client().await;
    let clock = PausedClock::new();
    for (name, password) in [("root", "wrong"), ("root", ""), ("unknown", "secret")] {
        let mut login = pin!(log_in(&client, name, password));
        // An answer to a later call would be behind that of the login.
        for _ in 0..9 {
            assert!(poll!(&mut login).is_pending());
            log_in(&client, "root", "secret").await.unwrap();
            clock.advance(Duration::from_millis(100)).await;
        }
        assert!(poll!(&mut login).is_pending());
        clock.advance(Duration::from_secs(1)).await;
        let refused = login.await.unwrap_err();
        assert_eq!(refused.message(), RequestError::AuthFailed.message());
    }
}

/// As at etcd: the stream opens, and each create is refused by itself.
#[tokio::test]
async fn watch_with_a_wrong_token_is_refused_on_its_stream() {
    let root = User::new("root", "secret").allow_all();
    let local = Local::start(1000, |builder| builder.user(root)).await;
    let client = local.client().await;
    for (client, reason) in [
        (
            client.with_token("made up"),
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        ),
        (
            client.clone(),
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        ),
    ] {
        let mut stream = client.watch().await.unwrap();
        for _ in 0..2 {
            stream.create(WatchCreateRequest {
                key: "a".into(),
                ..WatchCreateRequest::default()
            });
            let refused = stream.next().await.unwrap();
            assert_eq!(
                (refused.created, refused.canceled, refused.watch_id),
                (true, true, -1)
            );
            assert_eq!(refused.cancel_reason, reason);
        }
    }
}
