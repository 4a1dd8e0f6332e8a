//! Empty passwords, floods of wrong ones, and the logins of keep-alive streams.

use std::time::Duration;

use futures::stream::{self, FuturesUnordered, StreamExt};
use kvwatch_etcd::wire::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
};
use kvwatch_etcd::{RequestError, User};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Local, PausedClock, ServerProcess};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tonic::Streaming;

use super::PROGRAM;
use crate::entrances::put;
use crate::gateway::call;
use crate::permissions::log_in;

/// A server with the users `root` and `anna`, who may write the key `a`.
struct Server {
    process: ServerProcess,
    client: Client,
}

impl Server {
    async fn start(arguments: &[&str]) -> Self {
        let process = ServerProcess::start(PROGRAM, arguments);
        let permission = json!({"permType": "READWRITE", "key": "YQ=="});
        for (path, body) in [
            ("user/add", json!({"name": "root", "password": "secret"})),
            ("user/grant", json!({"user": "root", "role": "root"})),
            ("user/add", json!({"name": "anna", "password": "secret"})),
            ("role/add", json!({"name": "writer"})),
            ("role/grant", json!({"name": "writer", "perm": permission})),
            ("user/grant", json!({"user": "anna", "role": "writer"})),
            ("enable", json!({})),
        ] {
            let (request, body) = (format!("POST /v3/auth/{path}"), body.to_string());
            assert_eq!(call(process.address(), &request, &[], &body).await.0, 200);
        }
        let client = Client::connect(process.address()).await;
        Self { process, client }
    }

    async fn log_in(&self, name: &str) -> Client {
        let token = log_in(&self.client, name, "secret").await.unwrap();
        self.client.with_token(&token)
    }

    /// Changes users or roles as root, and returns the HTTP status.
    async fn administer(&self, path: &str, body: Value) -> u16 {
        let token = log_in(&self.client, "root", "secret").await.unwrap();
        self.administer_with(&token, path, body).await
    }

    async fn administer_with(&self, token: &str, path: &str, body: Value) -> u16 {
        let (request, header) = (
            format!("POST /v3/auth/{path}"),
            format!("Authorization: {token}"),
        );
        call(
            self.process.address(),
            &request,
            &[&header],
            &body.to_string(),
        )
        .await
        .0
    }
}

#[tokio::test]
async fn misspelled_password_fields_open_no_account() {
    let server = Server::start(&["--bcrypt-cost=4"]).await;
    let typo = |name| json!({"name": name, "pasword": "typo"});
    assert_eq!(server.administer("user/changepw", typo("root")).await, 400);
    assert_eq!(server.administer("user/add", typo("new")).await, 200);
    let logins = [("root", ""), ("new", ""), ("new", "\0"), ("new", "typo")];
    let logins = logins.map(|(name, password)| log_in(&server.client, name, password));
    for login in futures::future::join_all(logins).await {
        assert_eq!(
            login.unwrap_err().message(),
            RequestError::AuthFailed.message()
        );
    }
    server.log_in("root").await;
}

/// Counts the guesses that are checked first, which does not depend on the speed of the machine.
#[tokio::test]
async fn wrong_logins_do_not_delay_other_users() {
    const GUESSES: usize = 200;
    let server = Server::start(&["--bcrypt-cost=11"]).await;
    let guess = |_| log_in(&server.client, "root", "wrong");
    let mut guesses: FuturesUnordered<_> = (0..GUESSES).map(guess).collect();
    // The first response takes a second, and by then all have arrived.
    guesses.next().await.unwrap().unwrap_err();
    let mut checked = 0;
    let count = async {
        while let Some(guess) = guesses.next().await {
            checked +=
                usize::from(guess.unwrap_err().message() == RequestError::AuthFailed.message());
        }
    };
    tokio::select! {
        () = count => {}
        _ = server.log_in("anna") => {}
    }
    assert!(checked < GUESSES / 2, "{checked} guesses came first");
}

/// A stream that renews one lease.
struct Renewals {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
    lease: i64,
}

impl Renewals {
    /// Grants a lease, attaches the key `a` to it, and opens a stream.
    async fn open(client: &Client) -> Self {
        let grant = client.request(LeaseGrantRequest { id: 0, ttl: 36_000 });
        let lease = client
            .lease()
            .lease_grant(grant)
            .await
            .unwrap()
            .into_inner()
            .id;
        let attach = client.request(PutRequest {
            key: "a".into(),
            lease,
            ..PutRequest::default()
        });
        client.kv().put(attach).await.unwrap();
        let (requests, mut sent) = mpsc::unbounded_channel();
        let sent = stream::poll_fn(move |cx| sent.poll_recv(cx));
        let responses = client.lease().lease_keep_alive(client.request(sent)).await;
        Self {
            requests,
            responses: responses.unwrap().into_inner(),
            lease,
        }
    }

    async fn renew(&mut self) -> Result<(), String> {
        self.requests
            .send(LeaseKeepAliveRequest { id: self.lease })
            .unwrap();
        let response = self.responses.next().await.unwrap();
        response
            .map(drop)
            .map_err(|status| status.message().to_owned())
    }
}

fn invalid_token() -> Result<(), String> {
    Err(RequestError::InvalidToken.message().to_owned())
}

/// The flag for signed tokens with this lifetime, and the directory of their key.
fn jwt(lifetime: &str) -> (String, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("key");
    std::fs::write(&key, "a long secret").unwrap();
    let key = key.display();
    (
        format!("--auth-token=jwt,sign-method=HS256,priv-key={key},ttl={lifetime}"),
        folder,
    )
}

#[tokio::test]
async fn keep_alives_end_only_with_their_password() {
    let (signed, _key) = jwt("1h");
    for tokens in ["--auth-token=simple", &signed] {
        let server = Server::start(&["--bcrypt-cost=4", tokens]).await;
        for name in ["anna", "root"] {
            let mut renewals = Renewals::open(&server.log_in(name).await).await;
            assert_eq!(
                server
                    .administer("role/add", json!({"name": format!("{name}'s")}))
                    .await,
                200
            );
            assert_eq!(renewals.renew().await, Ok(()), "{name} {tokens}");
            let change = json!({"name": name, "password": "other"});
            assert_eq!(server.administer("user/changepw", change).await, 200);
            assert_eq!(renewals.renew().await, invalid_token(), "{name} {tokens}");
        }
    }
}

#[tokio::test]
async fn a_new_password_ends_the_rights_of_a_jwt() {
    let (signed, _key) = jwt("1h");
    let server = Server::start(&["--bcrypt-cost=4", &signed]).await;
    let old = log_in(&server.client, "root", "secret").await.unwrap();
    let change = json!({"name": "root", "password": "other"});
    let steps = [
        ("role/add", json!({"name": "unrelated"}), 200),
        ("user/changepw", change.clone(), 200),
        ("user/changepw", change.clone(), 401),
        ("user/get", json!({"name": "root"}), 401),
    ];
    for (path, body, status) in steps {
        let found = server.administer_with(&old, path, body).await;
        assert_eq!(found, status, "{path}");
    }
    let new = log_in(&server.client, "root", "other").await.unwrap();
    let changed = server.administer_with(&new, "user/changepw", change).await;
    assert_eq!(changed, 200);
}

#[tokio::test]
async fn a_jwt_of_an_old_password_grants_no_lease() {
    let (signed, _key) = jwt("1h");
    let server = Server::start(&["--bcrypt-cost=4", &signed]).await;
    let anna = server.log_in("anna").await;
    for path in ["user/changepw", "user/delete"] {
        let change = json!({"name": "anna", "password": "other"});
        assert_eq!(server.administer(path, change).await, 200);
        let grant = anna.request(LeaseGrantRequest { id: 0, ttl: 60 });
        let granted = anna.lease().lease_grant(grant).await.map(drop);
        assert_eq!(
            granted.map_err(|status| status.message().to_owned()),
            invalid_token()
        );
    }
}

#[tokio::test]
async fn a_new_fixed_password_ends_earlier_jwts() {
    let (signed, folder) = jwt("1h");
    let mut server = Server::start(&["--bcrypt-cost=4", &signed]).await;
    let mut token = log_in(&server.client, "root", "secret").await.unwrap();
    let users = folder.path().join("users");
    let mut flag = Some(format!("--user-file={}", users.display()));
    for (password, status) in [("first", 401), ("first", 200), ("second", 401)] {
        std::fs::write(&users, format!("root:{password}")).unwrap();
        server.process.kill();
        match flag.take() {
            Some(flag) => server.process.restart_with(&flag),
            None => server.process.restart(),
        }
        let listed = server.administer_with(&token, "user/list", json!({})).await;
        assert_eq!(listed, status, "{password}");
        let client = Client::connect(server.process.address()).await;
        token = log_in(&client, "root", password).await.unwrap();
    }
}

#[tokio::test]
async fn signed_keep_alives_notice_revoked_roles() {
    let (signed, _key) = jwt("1h");
    let server = Server::start(&["--bcrypt-cost=4", &signed]).await;
    let mut renewals = Renewals::open(&server.log_in("anna").await).await;
    let revoke = json!({"name": "anna", "role": "writer"});
    assert_eq!(server.administer("user/revoke", revoke).await, 200);
    let denied = RequestError::PermissionDenied.message();
    assert_eq!(renewals.renew().await.unwrap_err(), denied);
}

#[tokio::test]
async fn keep_alives_end_when_their_jwt_expires() {
    let (signed, _key) = jwt("5s");
    let server = Server::start(&["--bcrypt-cost=4", &signed]).await;
    let mut renewals = Renewals::open(&server.log_in("anna").await).await;
    let ended = async {
        loop {
            match renewals.renew().await {
                Ok(()) => tokio::time::sleep(Duration::from_millis(100)).await,
                ended => return ended,
            }
        }
    };
    assert_eq!(tokio::time::timeout(HANG, ended).await, Ok(invalid_token()));
}

#[tokio::test]
async fn renewals_extend_a_simple_token() {
    let root = User::new("root", "secret").allow_all();
    let local = Local::start(1000, |builder| builder.user(root)).await;
    let client = local.client().await;
    let clock = PausedClock::new();
    let client = client.with_token(&log_in(&client, "root", "secret").await.unwrap());
    let mut renewals = Renewals::open(&client).await;
    for _ in 0..3 {
        clock.advance(Duration::from_secs(299)).await;
        renewals.renew().await.unwrap();
    }
    put(&client, "a", "1").await.unwrap();
    clock.advance(Duration::from_secs(300)).await;
    assert_eq!(renewals.renew().await, invalid_token());
}
