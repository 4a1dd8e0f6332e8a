//! A cluster of etcds, whose members are killed, paused and started again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, StatusResponse};
use tempfile::TempDir;

use super::Client;
use super::process::{Etcdctl, free_port, metric, scratch};

/// etcd 3.5, as `make python` installs it.
const ETCD_3_5: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/python/bin/etcd");

/// Members on loopback, with their data in memory.
#[derive(Debug)]
pub struct Cluster {
    program: &'static str,
    folder: TempDir,
    members: Vec<Member>,
    /// The flag `--initial-cluster`.
    peers: String,
}

#[derive(Debug)]
struct Member {
    client: u16,
    peer: u16,
    /// Beside those that all members have.
    arguments: Vec<String>,
    process: Option<Child>,
}

impl Cluster {
    /// Starts this many members.
    ///
    /// # Panics
    /// If etcd is not installed. Debian's package is `etcd-server`.
    #[must_use]
    pub fn start(size: usize) -> Self {
        Self::start_with(&vec![&[][..]; size])
    }

    /// Starts a member for each of these lists of further arguments.
    ///
    /// # Panics
    /// If etcd is not installed.
    #[must_use]
    pub fn start_with(arguments: &[&[&str]]) -> Self {
        Self::start_program("etcd", arguments)
    }

    /// A cluster of one member for each version of etcd that the tests have: Debian's 3.4, and 3.5. Each is
    /// started when it is its turn.
    ///
    /// # Panics
    /// If one of them is not installed.
    pub fn of_each_version() -> impl Iterator<Item = Self> {
        let programs = ["etcd", ETCD_3_5].into_iter();
        programs.map(|program| Self::start_program(program, &[&[]]))
    }

    fn start_program(program: &'static str, arguments: &[&[&str]]) -> Self {
        let member = |arguments: &&[&str]| Member {
            client: free_port(),
            peer: free_port(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            process: None,
        };
        let members: Vec<Member> = arguments.iter().map(member).collect();
        let peer = |(number, member): (usize, &Member)| {
            format!("m{number}=http://127.0.0.1:{}", member.peer)
        };
        let peers: Vec<String> = members.iter().enumerate().map(peer).collect();
        let mut cluster = Self {
            program,
            folder: scratch(),
            members,
            peers: peers.join(","),
        };
        (0..arguments.len()).for_each(|member| cluster.restart(member));
        cluster
    }

    /// The clients' URLs of the members.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        let url = |member: &Member| format!("http://127.0.0.1:{}", member.client);
        self.members.iter().map(url).collect()
    }

    /// A metric of one member.
    ///
    /// # Panics
    /// If the member does not answer, or has no such metric.
    #[must_use]
    pub fn metric(&self, member: usize, name: &str) -> u64 {
        metric(&format!("127.0.0.1:{}", self.members[member].client), name)
    }

    /// Starts a member, on the data that it left.
    ///
    /// # Panics
    /// If etcd is not installed.
    pub fn restart(&mut self, number: usize) {
        let member = &self.members[number];
        let client = format!("http://127.0.0.1:{}", member.client);
        let peer = format!("http://127.0.0.1:{}", member.peer);
        let mut arguments = vec![
            "--heartbeat-interval=50",
            "--election-timeout=500",
            // Members that were away get a snapshot.
            "--snapshot-count=500",
            // Tokens run out, and transactions are larger than a message.
            "--auth-token-ttl=1",
            "--max-request-bytes=16777216",
        ];
        arguments.extend(member.arguments.iter().map(String::as_str));
        let name = format!("m{number}");
        let log = File::create(self.folder.path().join(format!("{name}.log"))).expect("a file");
        let started = Command::new(self.program)
            .arg("--data-dir")
            .arg(self.data(number))
            .args(["--name", &name])
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &self.peers])
            .args(["--logger", "zap", "--log-level", "error"])
            .args(arguments)
            .stdout(log.try_clone().expect("a file"))
            .stderr(log)
            .spawn();
        let started = started.unwrap_or_else(|error| {
            let program = self.program;
            panic!("this test needs {program}: run `make packages python` ({error})")
        });
        self.members[number].process = Some(started);
    }

    fn data(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("m{number}"))
    }

    /// Sends SIGKILL to a member.
    ///
    /// # Panics
    /// If it cannot be killed.
    pub fn kill(&mut self, number: usize) {
        if let Some(mut process) = self.members[number].process.take() {
            process.kill().expect("it was started here");
            process.wait().expect("it was started here");
        }
    }

    /// Sends a signal to a member: `STOP` or `CONT`.
    ///
    /// # Panics
    /// If there is no `kill`.
    pub fn signal(&self, number: usize, signal: &str) {
        if let Some(process) = &self.members[number].process {
            let pid = process.id().to_string();
            let sent = Command::new("kill").args(["-s", signal, &pid]).status();
            assert!(sent.expect("there is a kill").success());
        }
    }

    /// The number of the leader, as soon as there is one.
    ///
    /// # Panics
    /// If there never is.
    pub async fn leader(&self) -> usize {
        let deadline = Instant::now() + crate::HANG;
        loop {
            for (number, member) in self.members.iter().enumerate() {
                if member.is_leader().await {
                    return number;
                }
            }
            assert!(Instant::now() < deadline, "there is no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Makes the member after the leader the new leader.
    ///
    /// # Panics
    /// If etcdctl is not installed, or the leader never gives way.
    pub async fn move_leader(&self) {
        let deadline = Instant::now() + crate::HANG;
        loop {
            let leader = self.leader().await;
            let next = &self.members[(leader + 1) % self.members.len()];
            if let Some(status) = next.status().await {
                let id = format!("{:x}", status.header.map_or(0, |header| header.member_id));
                let etcdctl = Etcdctl::new(&self.endpoints()[leader]);
                if etcdctl.output(&["move-leader", &id]).status.success() {
                    return;
                }
            }
            assert!(Instant::now() < deadline, "the leader never gives way");
        }
    }

    /// Defragments a member, as soon as it serves.
    ///
    /// # Panics
    /// If etcdctl is not installed, or the member never serves.
    pub fn defragment(&self, number: usize) {
        let etcdctl = Etcdctl::new(&self.endpoints()[number]);
        let deadline = Instant::now() + crate::HANG;
        while !etcdctl.output(&["defrag"]).status.success() {
            assert!(Instant::now() < deadline, "the member never serves");
        }
    }

    /// Saves a backup of the cluster as it is now, to [`restore`](Self::restore) it.
    ///
    /// # Panics
    /// If etcdctl is not installed.
    #[must_use]
    pub fn save(&self) -> PathBuf {
        let backup = self.folder.path().join("backup");
        let path = backup.to_str().expect("a plain path");
        let _saved = Etcdctl::new(&self.endpoints()[0]).run(&["snapshot", "save", path]);
        backup
    }

    /// Deletes the data of a member, and starts it again. The cluster's id stays.
    ///
    /// # Panics
    /// If etcd is not installed.
    pub fn wipe(&mut self, number: usize) {
        self.kill(number);
        std::fs::remove_dir_all(self.data(number)).expect("it is ours");
        self.restart(number);
    }

    /// Replaces the data of the only member by a backup, and starts it. The cluster's id stays.
    ///
    /// # Panics
    /// If etcdctl is not installed, or the cluster has more members.
    pub fn restore(&mut self, backup: &Path) {
        assert_eq!(self.members.len(), 1);
        self.kill(0);
        std::fs::remove_dir_all(self.data(0)).expect("it is ours");
        let peer = format!("http://127.0.0.1:{}", self.members[0].peer);
        let restored = Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore"])
            .arg(backup)
            .arg("--data-dir")
            .arg(self.data(0))
            .args(["--name", "m0", "--initial-cluster", &self.peers])
            .args(["--initial-advertise-peer-urls", &peer])
            .output();
        let restored = restored.expect("this test needs etcdctl: apt-get install etcd-client");
        let errors = String::from_utf8_lossy(&restored.stderr);
        assert!(restored.status.success(), "{errors}");
        self.restart(0);
    }
}

impl Member {
    /// What the member says of itself, if it answers soon.
    async fn status(&self) -> Option<StatusResponse> {
        let address = format!("127.0.0.1:{}", self.client);
        let asking = async {
            let client = Client::connect(&address).await;
            client.maintenance().status(StatusRequest {}).await.ok()
        };
        let answer = tokio::time::timeout(Duration::from_secs(1), asking).await;
        answer.ok().flatten().map(tonic::Response::into_inner)
    }

    async fn is_leader(&self) -> bool {
        let status = self.status().await;
        status.is_some_and(|status| {
            let id = status.header.map(|header| header.member_id);
            id == Some(status.leader)
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(process) = &mut member.process {
                drop(process.kill());
                drop(process.wait());
            }
        }
    }
}
