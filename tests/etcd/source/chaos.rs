//! A source at three members that fail in every way that a machine or a network can.

use std::time::{Duration, Instant};

use kvwatch::{Builder, Hub, Selector};
use kvwatch_etcd::source::{EtcdSource, SourceEnd, SourceHandle, SourceState};
use kvwatch_tests::etcd::{Client, Cluster, Writer};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, Rng};
use tokio::task::JoinHandle;

use super::{address, connect_to_cluster, receive_up_to, replay};

/// The longest silence and backoff that the source is set to.
const SILENCE: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_secs(2);

/// The time between two writes. A cluster under full load would fail by itself.
const PACE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// `kill -9` of a member.
    Kill,
    /// A member stands still for seconds.
    Pause,
    /// A member stands still for a moment.
    Blink,
    /// The source's connections to a member are cut.
    Cut,
    /// The source's connections to all members are cut.
    CutAll,
    /// The source's connection to a member stays open, and carries nothing.
    Deaf,
    /// A member is defragmented.
    Defragment,
    /// Another member becomes the leader.
    MoveLeader,
}

const FAULTS: [Fault; 8] = [
    Fault::Kill,
    Fault::Cut,
    Fault::Pause,
    Fault::MoveLeader,
    Fault::Deaf,
    Fault::Blink,
    Fault::CutAll,
    Fault::Defragment,
];

impl Fault {
    fn lasts(self, rng: &mut Rng) -> Duration {
        Duration::from_millis(match self {
            Self::Kill => 1_000,
            Self::Pause => 2_000 + rng.next_below(7_000),
            Self::Blink => 100 + rng.next_below(400),
            _ => 0,
        })
    }
}

/// Three members, and the links over which the source reaches them.
struct Chaos {
    cluster: Cluster,
    links: Vec<Link>,
    writer: Writer,
    rng: Rng,
}

impl Chaos {
    async fn start(seed: u64) -> Self {
        let cluster = Cluster::start(3);
        let mut links = Vec::new();
        for endpoint in cluster.endpoints() {
            links.push(Link::to(address(&endpoint)).await);
        }
        Self {
            writer: Writer::new(cluster.endpoints(), seed),
            cluster,
            links,
            rng: Rng::new(seed),
        }
    }

    /// In half of the cases the member that the source watches, else any.
    fn choose_member(&mut self, source: &SourceHandle) -> usize {
        let any = self.rng.next_below(3) as usize;
        let is_aimed = self.rng.next_below(2) == 0;
        let watched = match source.status().state {
            SourceState::Live { endpoint } => {
                self.links.iter().position(|link| link.url() == endpoint)
            }
            _ => None,
        };
        watched.filter(|_| is_aimed).unwrap_or(any)
    }

    async fn begin(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::Kill => self.cluster.kill(member),
            Fault::Pause | Fault::Blink => self.cluster.signal(member, "STOP"),
            Fault::Cut => self.links[member].cut().await,
            Fault::CutAll => {
                for link in &mut self.links {
                    link.cut().await;
                }
            }
            Fault::Deaf => self.links[member].set_deaf(true),
            Fault::Defragment => self.cluster.defragment(member),
            Fault::MoveLeader => self.cluster.move_leader().await,
        }
    }

    fn end(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::Kill => self.cluster.restart(member),
            Fault::Pause | Fault::Blink => self.cluster.signal(member, "CONT"),
            Fault::Deaf => self.links[member].set_deaf(false),
            _ => {}
        }
    }

    /// Lets a member fail while clients write. Returns how long the first write after the fault took to
    /// reach the hub.
    async fn inflict(&mut self, fault: Fault, member: usize, hub: &Hub) -> Duration {
        self.begin(fault, member).await;
        let until = Instant::now() + fault.lasts(&mut self.rng);
        let reached = reach(hub, self.writer.write().await);
        // A deaf link stays so until the source has noticed by itself.
        while Instant::now() < until || fault == Fault::Deaf && !reached.is_finished() {
            self.writer.write().await;
            tokio::time::sleep(PACE).await;
        }
        self.end(fault, member);
        reached.await.expect("the source comes back")
    }
}

/// Measures how long the hub takes to reach a revision.
fn reach(hub: &Hub, revision: u64) -> JoinHandle<Duration> {
    let (hub, written) = (hub.clone(), Instant::now());
    tokio::spawn(async move {
        let reached = tokio::time::timeout(HANG, hub.wait_for_async(revision)).await;
        reached.expect("the source comes back").unwrap();
        written.elapsed()
    })
}

/// Prints how long the source was behind, and returns the 99th percentile.
fn report(mut behind: Vec<(Duration, Fault)>) -> Duration {
    behind.sort_unstable_by_key(|(time, _)| *time);
    let p99 = behind[behind.len() * 99 / 100];
    let slowest = &behind[behind.len().saturating_sub(3)..];
    println!(
        "{} faults; behind after one: p99 {p99:?}, slowest {slowest:?}",
        behind.len()
    );
    p99.0
}

/// `CHAOS_SECONDS` sets another time, and then the source must also be quick: `make chaos`.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_a_hub_delivers_what_etcd_replays_when_members_fail() {
    let seconds = std::env::var("CHAOS_SECONDS").map(|text| text.parse().expect("a number"));
    let mut chaos = Chaos::start(5).await;
    chaos.writer.write().await;
    let source = || {
        EtcdSource::to(chaos.links.iter().map(Link::url))
            .everything()
            // The watcher is read at the end.
            .builder(|| Builder::new().history_events(100_000_000))
            .silence(SILENCE)
            .backoff(Duration::from_millis(100), BACKOFF)
    };
    let (hub, handle, driver) = connect_to_cluster(source).await;
    let first = hub.revision() + 1;
    let driving = tokio::spawn(driver.run());
    let watcher = hub.watch(Selector::all()).unwrap();
    let until = Instant::now() + Duration::from_secs(*seconds.as_ref().unwrap_or(&50));
    let mut behind = Vec::new();
    for fault in FAULTS.into_iter().cycle() {
        let member = chaos.choose_member(&handle);
        behind.push((chaos.inflict(fault, member, &hub).await, fault));
        if Instant::now() > until {
            break;
        }
    }
    let p99 = report(behind);
    let last = chaos.writer.put("last").await;
    let seen = receive_up_to(watcher, last).await;
    let client = Client::connect(address(&chaos.cluster.endpoints()[0])).await;
    let replayed = replay(&client, first, last).await;
    let difference = seen.iter().zip(&replayed).find(|(seen, etcd)| seen != etcd);
    assert_eq!((difference, seen.len()), (None, replayed.len()));
    let status = handle.status();
    println!("{} events, {status:?}", seen.len());
    assert_eq!((status.resets, status.resyncs), (0, 0));
    let limit = SILENCE + BACKOFF + Duration::from_secs(3);
    assert!(seconds.is_err() || p99 < limit, "p99 {p99:?}");
    handle.close();
    assert_eq!(driving.await.unwrap(), SourceEnd::Closed);
    assert_eq!(handle.status().state, SourceState::Ended(SourceEnd::Closed));
}
