//! A random schedule: writes, cuts, leader changes, snapshots, restarts, and clients that move.

use futures::future::join_all;
use kvwatch::mirror::View;
use kvwatch::{Builder, Change, Mirror, Selector};
use kvwatch_examples::raft_cluster::cluster::{Cluster, Node};
use kvwatch_tests::Rng;
use kvwatch_tests::selector::NaiveSelector;
use tokio::task::JoinHandle;

use super::client::Client;
use super::history::{History, State};

/// The epoch of every node.
const CLUSTER: u64 = 1;
const NODES: u64 = 3;
const CLIENTS: u64 = 4;
const KEYS: u64 = 6;

/// How often things happened.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Figures {
    pub(crate) entries: usize,
    pub(crate) cuts: usize,
    pub(crate) leaders_cut_off: usize,
    pub(crate) snapshots_installed: usize,
    pub(crate) restarts: usize,
    pub(crate) moves: usize,
}

impl Figures {
    pub(crate) fn add(&mut self, other: &Self) {
        self.entries += other.entries;
        self.cuts += other.cuts;
        self.leaders_cut_off += other.leaders_cut_off;
        self.snapshots_installed += other.snapshots_installed;
        self.restarts += other.restarts;
        self.moves += other.moves;
    }
}

struct Schedule {
    rng: Rng,
    cluster: Cluster,
    clients: Vec<Client>,
    /// One for each node.
    mirrors: Vec<Mirror>,
    /// What readers of the mirrors saw.
    views: Vec<View>,
    cut_off: Option<u64>,
    /// Writes to leaders that were cut off.
    left_behind: Vec<JoinHandle<()>>,
    figures: Figures,
}

/// Runs the schedule of this seed, and checks what watchers and mirrors got.
pub(crate) async fn run(seed: u64) -> Figures {
    let mut rng = Rng::new(seed);
    let history = [1, 8, 1024, 1024][rng.next_below(4) as usize];
    let ingress = [1, 64][rng.next_below(2) as usize];
    let options = move || {
        Builder::new()
            .epoch(CLUSTER)
            .history_events(history)
            .ingress_capacity(ingress)
    };
    let cluster = Cluster::start(NODES, Cluster::config(), options)
        .await
        .unwrap();
    let mut schedule = Schedule {
        mirrors: cluster.nodes().map(|(_, node)| mirror(node)).collect(),
        clients: Vec::new(),
        rng,
        cluster,
        views: Vec::new(),
        cut_off: None,
        left_behind: Vec::new(),
        figures: Figures::default(),
    };
    for number in 0..CLIENTS {
        schedule.connect(number);
    }
    for _ in 0..10 + schedule.rng.next_below(20) {
        schedule.step().await;
    }
    schedule.finish().await
}

fn mirror(node: &Node) -> Mirror {
    let store = node.store.clone();
    let read = move |request| store.read(request);
    let (mirror, mut driver) = Mirror::watch(&node.hub, Selector::all(), read).unwrap();
    tokio::spawn(async move { driver.run_async().await.map_err(|error| error.to_string()) });
    mirror
}

impl Schedule {
    fn random_node(&mut self) -> u64 {
        1 + self.rng.next_below(NODES)
    }

    fn random_change(&mut self) -> Change {
        let key = format!("k{}", self.rng.next_below(KEYS));
        match self.rng.next_below(4) {
            0 => Change::delete(key),
            // Few values, so that a key often gets an earlier value back.
            value => Change::put(key, value.to_string()),
        }
    }

    fn random_entry(&mut self) -> Vec<Change> {
        let changes = self.rng.next_below(4);
        (0..changes).map(|_| self.random_change()).collect()
    }

    fn connect(&mut self, number: u64) {
        let selector = match self.rng.next_below(3) {
            0 => NaiveSelector::All,
            1 => NaiveSelector::Exact(b"k1".to_vec()),
            _ => NaiveSelector::Range(b"k1".to_vec(), b"k4".to_vec()),
        };
        let queue = [1, 4, 256][self.rng.next_below(3) as usize];
        let id = self.random_node();
        let node = (id, self.cluster.node(id));
        let client = Client::connect(format!("client {number}"), selector, queue, node);
        self.clients.push(client);
    }

    async fn step(&mut self) {
        match self.rng.next_below(14) {
            0..4 => self.write().await,
            4 | 5 => self.cut_or_mend().await,
            6 | 7 => self.compact().await,
            8 => self.restart().await,
            9 | 10 => self.move_client(),
            _ => self.receive(),
        }
    }

    /// Writes several entries at once, so that nodes apply them in chunks.
    async fn write(&mut self) {
        let entries: Vec<_> = (0..=self.rng.next_below(8))
            .map(|_| self.random_entry())
            .collect();
        let writes = entries.into_iter().map(|entry| self.cluster.write(entry));
        for written in join_all(writes).await {
            written.unwrap();
        }
    }

    /// Cuts a node off, or mends the links of the one that is. A leader is left with writes that
    /// its cluster does not know.
    async fn cut_or_mend(&mut self) {
        if let Some(id) = self.cut_off.take() {
            self.cluster.network.mend(id);
            return;
        }
        let id = self.random_node();
        let leader = self.cluster.leader().await;
        self.cluster.network.cut_off(id);
        self.cut_off = Some(id);
        self.figures.cuts += 1;
        if id == leader {
            self.figures.leaders_cut_off += 1;
            for _ in 0..self.rng.next_below(3) {
                let raft = self.cluster.node(id).raft.clone();
                let entry = self.random_entry();
                let write = async move { drop(raft.client_write(entry).await) };
                self.left_behind.push(tokio::spawn(write));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Purges the logs of all nodes that are connected: a node that is cut off then needs a
    /// snapshot.
    async fn compact(&mut self) {
        for id in 1..=NODES {
            if self.cut_off != Some(id) {
                self.cluster.compact(id).await.unwrap();
            }
        }
    }

    async fn restart(&mut self) {
        let id = self.random_node();
        self.figures.restarts += 1;
        self.figures.snapshots_installed += self.cluster.node(id).store.installed().len();
        self.cluster.restart(id).await.unwrap();
        let node = self.cluster.node(id);
        let mirror = std::mem::replace(&mut self.mirrors[id as usize - 1], mirror(node));
        self.views.extend(mirror.view());
        for client in self.clients.iter_mut().filter(|client| client.node == id) {
            let to = 1 + self.rng.next_below(NODES);
            client.move_to((to, self.cluster.node(to)), true);
        }
    }

    fn move_client(&mut self) {
        let client = self.rng.next_below(CLIENTS) as usize;
        let to = self.clients[client].node % NODES + 1;
        self.clients[client].move_to((to, self.cluster.node(to)), false);
        self.figures.moves += 1;
    }

    fn receive(&mut self) {
        for client in &mut self.clients {
            // Few, so that clients move between a lag and what heals it.
            client.receive([1, 2, 16][self.rng.next_below(3) as usize]);
        }
        self.views
            .extend(self.mirrors.iter().filter_map(Mirror::view));
    }

    async fn finish(mut self) -> Figures {
        if let Some(id) = self.cut_off.take() {
            self.cluster.network.mend(id);
        }
        let last = self.cluster.write(Vec::new()).await.unwrap();
        for (id, _) in self.cluster.nodes() {
            self.cluster.wait_for(id, last).await;
        }
        for mirror in &self.mirrors {
            self.views.push(mirror.wait_for_async(last).await.unwrap());
        }
        for write in self.left_behind {
            write.abort();
        }
        let nodes = self.cluster.nodes();
        let (stores, logs): (Vec<_>, Vec<_>) = nodes
            .map(|(_, node)| (node.store.clone(), node.log.clone()))
            .unzip();
        self.cluster.stop().await.unwrap();

        // A new leader may have begun its term with one more entry, which not every node has applied.
        let last = stores.iter().map(|store| store.state().revision()).max();
        let history = History::of(&logs, last.unwrap());
        for view in &self.views {
            let state: State = view
                .iter()
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
            assert_eq!(
                state,
                history.states[view.revision() as usize],
                "the mirror at {}",
                view.revision()
            );
        }
        for store in &stores {
            assert_eq!(Some(&store.state().data), history.states.last());
            self.figures.snapshots_installed += store.installed().len();
        }
        for client in self.clients {
            client.finish(&history);
        }
        self.figures.entries = history.states.len();
        self.figures
    }
}
