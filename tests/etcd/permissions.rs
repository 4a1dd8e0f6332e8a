//! Who may do what: the same table for a real etcd with users and for our server.

mod calls;
mod race;

use std::fmt::Write as _;

use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, LeaseGrantRequest};
use kvwatch_etcd::{Access, KeyRange, User};
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, Local, ServerProcess};
use tonic::Status;

use self::calls::{Call, put, rows};

/// The callers, in the order of the table's columns: one without a token, one with a made up one, and
/// users. `reader` may read the keys with prefix `p/`, `writer` may write them, `both` may do both,
/// `other` may do both with the prefix `q/`, and `all` with every key.
const CALLERS: [&str; 7] = ["none", "wrong", "reader", "writer", "both", "other", "all"];

/// What each caller gets: `ok`, `no` (permission denied), `name` (user name is empty), `token` (invalid
/// auth token) or `empty` (watcher range is empty). `p/a` is attached to one lease and `q/a` to
/// another.
///
/// Where our server differs on purpose, the cell has etcd's answer, then ours, and the row says why:
///
/// - a: etcd 3.4.23 takes a `range_end` of `"\0"` for a key, and so finds the range permitted.
/// - b: Letting the lease expire would delete the key of another user. Outside of transactions etcd
///   refuses it, too.
/// - c: etcd 3.4.23 does not check the operations of nested transactions.
/// - d: Our server wants a token for every call, and write access to all keys for a compaction.
/// - e: The names of keys are shown only to users who may read them.
/// - f: Whoever may not write a lease's keys cannot keep them, and whoever may not read all leased keys
///   cannot list the leases. etcd checks this since 3.4.42, 3.5.28 and 3.6.9.
const TABLE: &str = "\
range p/a                       name     token    ok       no       ok       no       ok
range q/a                       name     token    no       no       no       ok       ok
range prefix p/                 name     token    ok       no       ok       no       ok
range p/a to p/c                name     token    ok       no       ok       no       ok
range p/ to p1                  name     token    no       no       no       no       ok
range p to p0                   name     token    no       no       no       no       ok
range from p/a on               name     token    no       no       no       no       ok
range all keys                  name     token    no       no       no       no       ok
range p/c to p/a                name     token    ok       no       ok       no       ok
watch p/a                       name     token    ok       no       ok       no       ok
watch q/a                       name     token    no       no       no       ok       ok
watch prefix p/                 name     token    ok       no       ok       no       ok
watch p/a to p/c                name     token    ok       no       ok       no       ok
watch p/ to p1                  name     token    no       no       no       no       ok
watch p to p0                   name     token    no       no       no       no       ok
watch from p/a on               name     token    ok/no    no       ok/no    no       ok  [a]
watch all keys                  name     token    no       no       no       no       ok
watch p/c to p/a                name     token    empty    no       empty    no       empty
watch prefix p/, prev_kv        name     token    ok       no       ok       no       ok
delete p/a                      name     token    no       ok       ok       no       ok
delete q/a                      name     token    no       no       no       ok       ok
delete prefix p/                name     token    no       ok       ok       no       ok
delete p/a to p/c               name     token    no       ok       ok       no       ok
delete p/ to p1                 name     token    no       no       no       no       ok
delete p to p0                  name     token    no       no       no       no       ok
delete from p/a on              name     token    no       no       no       no       ok
delete all keys                 name     token    no       no       no       no       ok
delete p/c to p/a               name     token    no       ok       ok       no       ok
delete p/a, prev_kv             name     token    no       no       ok       no       ok
delete prefix p/, prev_kv       name     token    no       no       ok       no       ok
put p/a                         name     token    no       ok       ok       no       ok
put q/a                         name     token    no       no       no       ok       ok
put p/a, prev_kv                name     token    no       no       ok       no       ok
put p/new, lease of p/a         name     token    no       ok       ok       no       ok
put p/new, lease of q/a         name     token    no       no       no       no       ok
txn if p/a                      name     token    ok       no       ok       no       ok
txn if q/a                      name     token    no       no       no       ok       ok
txn if p/ to p1                 name     token    no       no       no       no       ok
txn then get p/a                name     token    ok       no       ok       no       ok
txn then get q/a                name     token    no       no       no       no       ok
txn then put p/a                name     token    no       no       ok       no       ok
txn then put q/a                name     token    no       no       no       no       ok
txn then put p/a, prev_kv       name     token    no       no       ok       no       ok
txn then put, lease of q/a      name     token    no       no       ok/no    no       ok  [b]
txn then delete p/a             name     token    no       no       ok       no       ok
txn then delete p/a, prev_kv    name     token    no       no       ok       no       ok
txn else get q/a                name     token    no       no       no       no       ok
txn else put q/a                name     token    no       no       no       no       ok
txn else delete q/a             name     token    no       no       no       no       ok
txn else put, lease of q/a      name     token    no       no       ok       no       ok
txn then if p/a then put p/a    name     token    ok/no    no       ok       no       ok  [c]
txn then if p/a then put q/a    name     token    ok/no    no       ok/no    no       ok  [c]
txn then if p/a else delete q/a name     token    ok/no    no       ok/no    no       ok  [c]
compact                         ok/name  token    ok/no    ok/no    ok/no    ok/no    ok  [d]
grant a lease                   ok/name  token    ok       ok       ok       ok       ok  [d]
revoke the lease of p/a         name     token    no       ok       ok       no       ok
revoke the lease of q/a         name     token    no       no       no       ok       ok
keep alive the lease of p/a     ok/name  ok/token ok/no    ok       ok       ok/no    ok  [d f]
keep alive the lease of q/a     ok/name  ok/token ok/no    ok/no    ok/no    ok       ok  [d f]
keep alive no lease             ok/name  ok/token ok       ok       ok       ok       ok  [d]
time to live                    ok/name  ok/token ok       ok       ok       ok       ok  [d]
time to live, keys p/a          ok/name  ok/token ok       ok/no    ok       ok/no    ok  [d e]
time to live, keys q/a          ok/name  ok/token ok/no    ok/no    ok/no    ok       ok  [d e]
leases                          ok/name  ok/token ok/no    ok/no    ok/no    ok/no    ok  [d f]
status                          ok/name  ok/token ok       ok       ok       ok       ok  [d]
alarms                          ok/name  token    ok       ok       ok       ok       ok  [d]
members                         ok/name  ok/token ok       ok       ok       ok       ok  [d]
";

/// What etcd itself answers: the table without our answers.
pub(super) fn etcds_table() -> Vec<String> {
    table_of(|cell| cell.split('/').next())
}

/// The table with one answer in each cell.
fn table_of(answer: impl Fn(&str) -> Option<&str>) -> Vec<String> {
    let row = |line: &str| {
        let (name, cells) = line.split_at(NAME);
        let cells = cells.split("  [").next().unwrap().split_whitespace();
        format_row(name, cells.map(|cell| answer(cell).unwrap().to_owned()))
    };
    TABLE.lines().map(row).collect()
}

/// The width of the column with the names of the calls.
const NAME: usize = 31;

fn format_row(name: &str, cells: impl Iterator<Item = String>) -> String {
    let mut row = format!("{name:NAME$}");
    for cell in cells {
        write!(row, " {cell:8}").unwrap();
    }
    row.trim_end().to_owned()
}

/// Makes every call as each caller, and returns the table. Different answers stand in one cell.
pub(super) async fn table(sides: &[Side]) -> Vec<String> {
    let mut table = Vec::new();
    for (name, call) in rows() {
        let mut cells = Vec::new();
        for caller in 0..CALLERS.len() {
            let mut outcomes = Vec::new();
            for side in sides {
                side.set_up().await;
                outcomes.push(call.outcome(&side.callers[caller]).await);
            }
            outcomes.dedup();
            cells.push(outcomes.join("/"));
        }
        table.push(format_row(&name, cells.into_iter()));
    }
    table
}

/// A server with the callers of the table.
pub(super) struct Side {
    all: Client,
    callers: Vec<Client>,
}

impl Side {
    pub(super) async fn new(client: &Client) -> Self {
        let mut callers = vec![client.clone(), client.with_token("made up")];
        for name in &CALLERS[2..] {
            callers.push(client.with_token(&log_in(client, name, "secret").await.unwrap()));
        }
        let all = callers.last().unwrap().clone();
        Self { all, callers }
    }

    /// The keys and leases that the calls are about.
    async fn set_up(&self) {
        for (id, key) in [(7, "p/a"), (8, "q/a")] {
            // The last call may have revoked it.
            drop(Call::Revoke(id).make(&self.all).await);
            let grant = self.all.request(LeaseGrantRequest { ttl: 3600, id });
            self.all.lease().lease_grant(grant).await.unwrap();
            Call::Put(put(key, id, false))
                .make(&self.all)
                .await
                .unwrap();
        }
    }
}

pub(super) async fn log_in(client: &Client, name: &str, password: &str) -> Result<String, Status> {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    };
    let answer = client.auth().authenticate(request).await?;
    Ok(answer.into_inner().token)
}

/// etcd with the table's users, whose passwords are `secret`.
pub(super) async fn etcd() -> (EtcdProcess, Client) {
    let etcd = EtcdProcess::start();
    let client = Client::connect(etcd.address()).await;
    client.revision().await.unwrap();
    add_users(&Etcdctl::new(etcd.address()));
    (etcd, client)
}

/// Adds the table's users, and enables authentication.
pub(super) fn add_users(etcdctl: &Etcdctl) {
    let run = |line: &str| drop(etcdctl.run(&line.split(' ').collect::<Vec<_>>()));
    // Only with this user authentication can be enabled.
    run("user add root:secret");
    run("user grant-role root root");
    for name in &CALLERS[2..] {
        run(&format!("user add {name}:secret"));
        run(&format!("role add {name}"));
        run(&format!("user grant-role {name} {name}"));
    }
    run("role grant-permission reader read p/ --prefix");
    run("role grant-permission writer write p/ --prefix");
    run("role grant-permission both readwrite p/ --prefix");
    run("role grant-permission other readwrite q/ --prefix");
    drop(etcdctl.run(&[
        "role",
        "grant-permission",
        "all",
        "readwrite",
        "",
        "--prefix",
    ]));
    run("auth enable");
}

/// Our server with the same users.
async fn ours() -> (Local, Client) {
    let range = |prefix: &str, end: &str| KeyRange::from_wire(prefix.to_owned(), end.to_owned());
    let user = |name: &str| User::new(name, "secret");
    let (p, q) = (range("p/", "p0"), range("q/", "q0"));
    let [read, write] = [Access::Read, Access::Write];
    let users = [
        user("reader").allow(read, p.clone()),
        user("writer").allow(write, p.clone()),
        user("both").allow(read, p.clone()).allow(write, p),
        user("other").allow(read, q.clone()).allow(write, q),
        user("all").allow_all(),
    ];
    let local = Local::start(1000, |mut builder| {
        for user in users {
            builder = builder.user(user);
        }
        builder
    })
    .await;
    let client = local.client().await;
    (local, client)
}

#[tokio::test]
async fn every_call_is_permitted_to_the_same_callers_as_by_etcd() {
    let (_etcd, etcd_client) = etcd().await;
    let (_local, our_client) = ours().await;
    let sides = [Side::new(&etcd_client).await, Side::new(&our_client).await];
    let (mut wrong, mut expected) = (String::new(), TABLE.lines());
    for row in table(&sides).await {
        let (cells, reason) =
            expected
                .next()
                .map_or(("", None), |line| match line.split_once("  [") {
                    Some((cells, reason)) => (cells, Some(reason)),
                    None => (line, None),
                });
        let differs = row[NAME..].contains('/');
        if row != cells || differs != reason.is_some() {
            writeln!(wrong, "  is {row}\n not {cells}").unwrap();
        }
    }
    assert!(wrong.is_empty() && expected.next().is_none(), "\n{wrong}");
}

/// The other tests have users that the program sets.
#[tokio::test]
async fn roles_permit_what_fixed_users_may_do() {
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    add_users(&Etcdctl::new(server.address()));
    let client = Client::connect(server.address()).await;
    let table = table(&[Side::new(&client).await]).await;
    let ours = table_of(|cell| cell.split('/').next_back());
    assert_eq!(table.join("\n"), ours.join("\n"));
}

#[tokio::test]
async fn only_the_right_password_is_accepted() {
    let (_etcd, etcd) = etcd().await;
    let (_local, ours) = ours().await;
    let long = "secret".repeat(2);
    for (name, password, is_right) in [
        ("reader", "secret", true),
        ("reader", "", false),
        ("reader", "secre", false),
        ("reader", "Secret", false),
        ("reader", &long, false),
        ("nobody", "secret", false),
        ("nobody", "", false),
        ("", "secret", false),
    ] {
        let answers = [log_in(&etcd, name, password), log_in(&ours, name, password)];
        let [etcd, ours] = futures::future::join_all(answers).await.try_into().unwrap();
        let message = |answer: Result<String, Status>| {
            answer
                .map(drop)
                .map_err(|status| status.message().to_owned())
        };
        let [etcd, ours] = [etcd, ours].map(message);
        assert_eq!(etcd.is_ok(), is_right, "{name} {password}");
        assert_eq!(etcd, ours, "{name} {password}");
    }
}
