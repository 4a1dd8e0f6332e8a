//! Two stores, a backup and a snapshot with the same keys, leases, users and roles, as clients see them.

use std::fs;
use std::process::Command;

use futures::{StreamExt, stream};
use kvwatch_etcd::wire::etcdserverpb::auth_client::AuthClient;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::lease_client::LeaseClient;
use kvwatch_etcd::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{
    AlarmRequest, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest,
    RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_server::scrub;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::SECOND;
use crate::serving::{ALL, served};

/// A fixed user, who may read everything, and who is not part of the samples.
const ADMIN: &str = "admin";
/// The first revision whose events are not compacted.
const FIRST_EVENT: i64 = 5;

/// A connection, and the token of its user.
struct Client {
    channel: Channel,
    token: Option<String>,
}

impl Client {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            let metadata = request.metadata_mut();
            metadata.insert("token", token.parse().unwrap());
        }
        request
    }

    async fn log_in(&mut self, name: &str, password: &str) -> bool {
        let (name, password) = (name.into(), password.into());
        let mut auth = AuthClient::new(self.channel.clone());
        let response = auth
            .authenticate(AuthenticateRequest { name, password })
            .await;
        self.token = response.ok().map(|response| response.into_inner().token);
        self.token.is_some()
    }

    async fn range(&self, key: &'static str, revision: i64) -> Result<RangeResponse, Status> {
        let range = RangeRequest {
            key: key.into(),
            range_end: if key == ALL { ALL } else { "" }.into(),
            revision,
            ..RangeRequest::default()
        };
        let mut kv = KvClient::new(self.channel.clone());
        Ok(kv.range(self.request(range)).await?.into_inner())
    }
}

/// Sends a request that must succeed.
macro_rules! call {
    ($client:ident, $service:ident . $method:ident, $request:expr) => {{
        let mut service = $service::new($client.channel.clone());
        let response = service.$method($client.request($request)).await;
        response.unwrap().into_inner()
    }};
}

fn quoted(bytes: &[u8]) -> String {
    format!("'{}'", bytes.escape_ascii())
}

/// The expected file escapes names and passwords by character.
fn quoted_text(text: &str) -> String {
    let latin1 = text.chars().map(|char| u8::try_from(char).unwrap());
    quoted(&latin1.collect::<Vec<_>>())
}

fn list(texts: &[String]) -> String {
    let texts: Vec<_> = texts.iter().map(|text| quoted_text(text)).collect();
    format!("[{}]", texts.join(", "))
}

fn describe(kv: &KeyValue) -> String {
    let (key, value) = (quoted(&kv.key), quoted(&kv.value));
    let (created, modified) = (kv.create_revision, kv.mod_revision);
    let revisions = format!("create_revision {created} mod_revision {modified}");
    format!(
        "{key} = {value} {revisions} version {} lease {}",
        kv.version, kv.lease
    )
}

fn code<T>(result: Result<T, Status>) -> String {
    let code = result
        .err()
        .map(|status| i32::from(status.code()).to_string());
    format!("code {}", code.as_deref().unwrap_or("None"))
}

fn truth(value: bool) -> &'static str {
    if value { "True" } else { "False" }
}

async fn logins(client: &mut Client, lines: &mut Vec<String>) {
    lines.push(format!(
        "without a login: {}",
        code(client.range("flag", 0).await)
    ));
    for (name, password) in [
        ("zoë", "old"),
        ("gone", "x"),
        ("cert-only", ""),
        ("zoë", "pä ß"),
    ] {
        let accepted = truth(client.log_in(name, password).await);
        let (name, password) = (quoted_text(name), quoted_text(password));
        lines.push(format!("login {name} {password}: {accepted}"));
    }
    for key in ["app/0", "flag", "other"] {
        lines.push(format!(
            "the last one reads {key}: {}",
            code(client.range(key, 0).await)
        ));
    }
}

async fn history(client: &Client, lines: &mut Vec<String>) {
    let last = client.range(ALL, 0).await.unwrap().header.unwrap().revision;
    lines.push(format!("revision {last}"));
    let status = call!(client, AuthClient.auth_status, AuthStatusRequest {});
    lines.push(format!("auth revision {}", status.auth_revision));
    for at in 1..=last {
        match client.range(ALL, at).await {
            Ok(state) => lines.extend(
                state
                    .kvs
                    .iter()
                    .map(|kv| format!("at {at}: {}", describe(kv))),
            ),
            refused => lines.push(format!("at {at}: {}", code(refused))),
        }
    }

    let create = WatchCreateRequest {
        key: ALL.into(),
        range_end: ALL.into(),
        start_revision: FIRST_EVENT,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let requests = stream::iter([WatchRequest { request_union }]).chain(stream::pending());
    let mut responses = call!(client, WatchClient.watch, requests);
    let mut reached = 0;
    while reached < last {
        let response = responses.message().await.unwrap().unwrap();
        assert!(!response.canceled, "{response:?}");
        for event in response.events {
            let kv = event.kv.as_ref().unwrap();
            lines.push(format!(
                "event {} {}",
                event.r#type().as_str_name(),
                describe(kv)
            ));
            reached = kv.mod_revision;
        }
    }
}

async fn leases(client: &Client, lines: &mut Vec<String>) {
    let leases = call!(client, LeaseClient.lease_leases, LeaseLeasesRequest {}).leases;
    let mut ids: Vec<_> = leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = call!(client, LeaseClient.lease_time_to_live, request);
        let mut keys: Vec<_> = lease.keys.iter().map(|key| quoted(key)).collect();
        keys.sort();
        lines.push(format!(
            "lease {id} of {} s: {}",
            lease.granted_ttl,
            keys.join(" ")
        ));
        if id == 7 {
            // The stores saved this lease with 28 seconds used.
            let resumed = truth(lease.ttl < lease.granted_ttl - 25);
            lines.push(format!(
                "store only: lease 7 has not started over: {resumed}"
            ));
        }
    }
}

async fn users_and_alarms(client: &Client, lines: &mut Vec<String>) {
    let users = call!(client, AuthClient.user_list, AuthUserListRequest {}).users;
    for name in users.into_iter().filter(|name| name != ADMIN) {
        let user = quoted_text(&name);
        let roles = call!(client, AuthClient.user_get, AuthUserGetRequest { name }).roles;
        lines.push(format!("user {user}: {}", list(&roles)));
    }
    for role in call!(client, AuthClient.role_list, AuthRoleListRequest {}).roles {
        lines.push(format!("role {role}"));
        let request = AuthRoleGetRequest { role: role.clone() };
        let permissions = call!(client, AuthClient.role_get, request).perm;
        // The role `root` may do everything, whatever it stores.
        for permission in permissions.iter().filter(|_| role != "root") {
            let access = permission.perm_type().as_str_name();
            let (start, end) = (quoted(&permission.key), quoted(&permission.range_end));
            lines.push(format!("role {role}: {access} {start} to {end}"));
        }
    }
    let alarms = call!(client, MaintenanceClient.alarm, AlarmRequest::default()).alarms;
    let names = alarms
        .iter()
        .map(|alarm| alarm.alarm().as_str_name().into());
    lines.push(format!(
        "store only: alarms {}",
        list(&names.collect::<Vec<_>>())
    ));
}

/// Runs a command of `kvwatch-server` that must succeed.
fn run_server_command(arguments: &[&str]) {
    let mut server = Command::new(env!("CARGO_BIN_EXE_server"));
    let output = server.args(arguments).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Compares a sample with the expected file. The server starts twice, in case it migrates the store.
async fn check(name: &str) {
    let data = SECOND.data();
    let directory = data.path().join("server");
    let mut store = directory.join(name);
    let is_snapshot = store.is_file();
    if is_snapshot {
        let snapshot = std::mem::replace(&mut store, directory.join("restored"));
        let (snapshot, store) = (snapshot.to_str().unwrap(), store.to_str().unwrap());
        run_server_command(&["check", snapshot]);
        run_server_command(&["restore", snapshot, "--data", store, "--bump-revision=0"]);
    }
    let users = directory.join("users");
    fs::write(&users, format!("{ADMIN}:secret")).unwrap();

    let mut lines = Vec::new();
    served(&store, None, async |channel| {
        let mut client = Client {
            channel,
            token: None,
        };
        logins(&mut client, &mut lines).await;
    })
    .await;
    served(&store, Some(&users), async |channel| {
        let mut client = Client {
            channel,
            token: None,
        };
        assert!(client.log_in(ADMIN, "secret").await);
        history(&client, &mut lines).await;
        leases(&client, &mut lines).await;
        users_and_alarms(&client, &mut lines).await;
    })
    .await;

    let applies = |line: &&str| !(is_snapshot && line.starts_with("store only"));
    let expected = fs::read_to_string(directory.join("expected.txt")).unwrap();
    let found = lines.iter().map(String::as_str).filter(applies);
    let is_same = found.eq(expected.lines().filter(applies));
    assert!(is_same, "{name} has this:\n{}", lines.join("\n"));
    assert_eq!(scrub(&store).unwrap().damaged, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_store() {
    check("store-stopped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_store() {
    check("store-killed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup() {
    check("backup.db").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot() {
    check("snapshot.db").await;
}
