//! Users, roles and permissions that clients change.
//!
//! One answer differs from etcd's on purpose: a login as a user without a password fails like any other. etcd
//! tells everybody that this user exists.

mod certificates;
mod passwords;
mod random;
mod sessions;
mod tokens;

use std::thread;

use kvwatch_tests::etcd::{EtcdProcess, Etcdctl, ServerProcess};
use kvwatch_tests::in_time;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

/// What a command prints, and whether it succeeds.
fn outcome(server: &Etcdctl, line: &str) -> (bool, String, Vec<String>) {
    let (user, command) = match line.split_once("> ") {
        Some((user, command)) => (vec!["--user", user], command),
        None => (vec![], line),
    };
    // An empty word is written as `''`.
    let words = command.split(' ').map(|word| word.trim_matches('\''));
    let output = server.output(&[user, words.collect()].concat());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    // The other lines are a log, with times and addresses.
    let errors = text(&output.stderr);
    let errors = errors.lines().filter(|line| line.starts_with("Error: "));
    let errors = errors.map(str::to_owned).collect();
    (output.status.success(), text(&output.stdout), errors)
}

/// Runs each line at both servers, which must print the same. `NAME:PASSWORD> ` names a user.
fn compare(servers: &[Etcdctl; 2], lines: &str) {
    let mut differences = String::new();
    for line in lines.lines().filter(|line| !line.is_empty()) {
        let [ours, etcds] = thread::scope(|scope| {
            let running = servers
                .each_ref()
                .map(|server| scope.spawn(|| outcome(server, line)));
            running.map(|outcome| outcome.join().unwrap())
        });
        if ours != etcds {
            differences += &format!("{line}\n ours {ours:?}\n etcd {etcds:?}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

/// Every command about users, roles and logins, and each of its errors.
const ADMINISTRATION: &str = "\
auth enable
user add root:secret
user add root:other
user add anna:secret
user add bot --no-password
user add bot2: --no-password
user get nobody
user get anna
user list
role add ''
role add reader
role add reader
role add writer
role add both
role list
role get nobody
role get reader
role grant-permission nobody read a
role grant-permission reader read a/ --prefix
role grant-permission reader read b c
role grant-permission reader read b c
role grant-permission reader write b c
role grant-permission reader readwrite b
role grant-permission reader read x --from-key
role get reader
role revoke-permission reader b c
role revoke-permission reader b c
role revoke-permission reader b
role revoke-permission nobody b
role revoke-permission reader x --from-key
role get reader
role grant-permission writer write a/ --prefix
role grant-permission both readwrite '' --prefix
role get both
user grant-role nobody reader
user grant-role anna nobody
user grant-role anna writer
user grant-role anna reader
user grant-role anna reader
user get anna
user get anna --detail
user revoke-role anna both
user revoke-role nobody both
user grant-role root root
user get root
user delete nobody
anna:secret> get a/1
auth enable
auth enable
get a/1
user list
anna:secret> put a/1 1
anna:secret> get a/1
anna:secret> get a/ --prefix
anna:secret> get a
anna:secret> put b 1
anna:wrong> get a/1
nobody:secret> get a/1
anna:secret> user get anna
anna:secret> user get root
anna:secret> role get reader
anna:secret> role get both
anna:secret> user list
anna:secret> role list
anna:secret> user add eve:secret
anna:secret> user delete bot
anna:secret> user grant-role anna root
anna:secret> role add eve
anna:secret> role delete both
anna:secret> auth disable
root:secret> get '' --prefix
root:secret> user delete root
root:secret> user revoke-role root root
root:secret> role delete root
root:secret> user revoke-role anna writer
anna:secret> put a/1 2
root:secret> role delete reader
root:secret> user get anna
anna:secret> get a/1
root:secret> user grant-role anna root
anna:secret> put anything 1
anna:secret> user delete bot
anna:secret> user list
root:secret> user delete anna
anna:secret> get a/1
root:secret> auth disable
put a/1 3
auth disable
user revoke-role root root
user delete root
auth enable
";

#[test]
fn etcdctl_administers_users_as_at_etcd() {
    in_time(|| {
        let (ours, etcd) = (ServerProcess::start(PROGRAM, &[]), EtcdProcess::start());
        let servers = [ours.address(), etcd.address()].map(Etcdctl::new);
        compare(&servers, ADMINISTRATION);
    });
}

#[test]
fn users_outlive_a_killed_server() {
    in_time(|| {
        let mut server = ServerProcess::start(PROGRAM, &[]);
        let etcdctl = Etcdctl::new(server.address());
        let run = |line: &str| {
            let (is_done, output, errors) = outcome(&etcdctl, line);
            assert!(is_done, "{line}: {errors:?}");
            output
        };
        for line in "user add root:secret
user grant-role root root
user add anna:secret
role add reader
role grant-permission reader read a
user grant-role anna reader
auth enable"
            .lines()
        {
            run(line);
            server.kill();
            server.restart();
        }
        assert_eq!(run("root:secret> put a 1"), "OK\n");
        assert_eq!(run("anna:secret> get a"), "a\n1\n");
        let (is_done, _, errors) = outcome(&etcdctl, "get a");
        assert!(
            !is_done && errors[0].contains("user name is empty"),
            "{errors:?}"
        );
        run("root:secret> auth disable");
        server.kill();
        server.restart();
        assert_eq!(run("get a"), "a\n1\n");
    });
}
