//! Clients that read and write a few keys of a server that is killed, and a verdict on its answers.
//!
//! ```text
//!   8 clients ─▶ server ─▶ record: calls and answers in order ─▶ checker of the crate todc-utils
//!              kill -9                                            with the store of `specification`
//! ```
//!
//! A record is linearizable if each call can be given one moment between its start and its answer, so
//! that a store that runs the calls in the order of these moments gives the same answers. A call that a
//! kill leaves unanswered is done before the server starts again, or never.

mod call;
mod specification;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, PoisonError};

use futures::future::join_all;
use todc_utils::{Action, History, WGLChecker};
use tokio::sync::Notify;
use tonic::{Code, Status};

pub use self::call::{Answer, Call, Entry};
use self::specification::{Operation, Specified};
use super::{Client, ServerProcess};
use crate::Rng;

/// The number of clients at a time.
const CLIENTS: usize = 8;

/// The number of actions that a verdict shows.
const SHOWN: usize = 40;

/// A client, and the start or the end of its call.
type ClientAction = (usize, Action<Operation>);

/// The calls to one server and its answers, in the order of time.
///
/// A client has a number, and one call at a time. After a kill, new clients have new numbers.
#[derive(Debug, Default)]
pub struct Record {
    actions: Mutex<Vec<ClientAction>>,
    answered: Notify,
}

impl Record {
    /// Records the calls of random clients to a new server, which is killed `kills` times, each time
    /// that they have made `calls` more. The server runs again when this returns.
    ///
    /// # Panics
    /// If the server refuses a call.
    pub async fn random(server: &mut ServerProcess, seed: u64, kills: usize, calls: usize) -> Self {
        let record = Self::default();
        for life in 0..kills {
            let first = life * CLIENTS;
            let address = server.address().to_owned();
            let clients = (first..first + CLIENTS).map(|number| record.run(&address, seed, number));
            let kill = async {
                record.wait_for_calls(calls * (life + 1)).await;
                server.kill();
            };
            let (unanswered, ()) = tokio::join!(join_all(clients), kill);
            // The server has ended, and does nothing more.
            for (number, call) in (first..).zip(unanswered) {
                record.end(number, call, None);
            }
            server.restart();
        }
        let client = Client::connect(server.address()).await;
        let last = record.make(&client, kills * CLIENTS, Call::GetAll).await;
        last.expect("the server runs");
        record
    }

    /// Makes a call in the name of the client `number`, and records it. Without an answer, it stays open.
    ///
    /// # Errors
    /// The status of a call that was not answered.
    pub async fn make(&self, client: &Client, number: usize, call: Call) -> Result<Answer, Status> {
        self.start(number, call.clone());
        let answer = call.send(client).await?;
        self.end(number, call, Some(answer.clone()));
        Ok(answer)
    }

    /// Records the start of a call.
    pub fn start(&self, number: usize, call: Call) {
        self.push((number, Action::Call(Operation::new(number, call, None))));
    }

    /// Records the answer to the client's call, or that the server has ended without one.
    pub fn end(&self, number: usize, call: Call, answer: Option<Answer>) {
        let operation = Operation::new(number, call, answer);
        self.push((number, Action::Response(operation)));
        self.answered.notify_one();
    }

    /// The numbers of calls, and of those without an answer.
    #[must_use]
    pub fn calls(&self) -> (usize, usize) {
        let actions = self.actions.lock().unwrap_or_else(PoisonError::into_inner);
        let ends = actions.iter().filter_map(|(_, action)| match action {
            Action::Call(_) => None,
            Action::Response(operation) => Some(operation.answer.is_none()),
        });
        ends.fold((0, 0), |(calls, lost), is_lost| {
            (calls + 1, lost + usize::from(is_lost))
        })
    }

    /// Looks for an order of the calls that explains every answer.
    ///
    /// # Errors
    /// The first answer that no order explains, with the actions before it.
    pub fn check(&self) -> Result<(), String> {
        let actions = self.actions.lock().unwrap_or_else(PoisonError::into_inner);
        if is_linearizable(&actions) {
            return Ok(());
        }
        // Every start of a linearizable record is linearizable.
        let (mut good, mut bad) = (0, actions.len());
        while bad - good > 1 {
            let middle = usize::midpoint(good, bad);
            match is_linearizable(&actions[..middle]) {
                true => good = middle,
                false => bad = middle,
            }
        }
        let mut verdict = format!("no order of the calls explains answer {bad}:");
        for (number, action) in &actions[bad.saturating_sub(SHOWN)..bad] {
            write!(verdict, "\n  client {number}: {action:?}").expect("memory");
        }
        Err(verdict)
    }

    fn push(&self, action: ClientAction) {
        let mut actions = self.actions.lock().unwrap_or_else(PoisonError::into_inner);
        actions.push(action);
    }

    async fn wait_for_calls(&self, count: usize) {
        let made = async {
            while self.calls().0 < count {
                self.answered.notified().await;
            }
        };
        let made = tokio::time::timeout(crate::HANG, made).await;
        made.expect("the server answers");
    }

    /// Makes random calls until the server is killed, and returns the one without an answer.
    async fn run(&self, address: &str, seed: u64, number: usize) -> Call {
        let client = Client::connect(address).await;
        let mut rng = Rng::new(seed << 32 | number as u64);
        // This tells at once which unanswered calls were done, so the checker has less to try.
        let mut call = Call::GetAll;
        let mut seen = 0;
        for count in 0.. {
            match self.make(&client, number, call.clone()).await {
                Ok(answer) => seen = answer.modified().unwrap_or(seen),
                Err(status) => {
                    assert!(is_lost(&status), "refused: {status}");
                    return call;
                }
            }
            call = Call::random(&mut rng, format!("{number}.{count}"), seen);
        }
        unreachable!("the server is killed")
    }
}

impl Operation {
    fn new(client: usize, call: Call, answer: Option<Answer>) -> Self {
        Self {
            life: client / CLIENTS,
            call,
            answer,
        }
    }
}

/// Whether a status says that the connection ended.
fn is_lost(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled
    )
}

/// Whether these actions are linearizable. Calls without an end may have been done.
fn is_linearizable(actions: &[ClientAction]) -> bool {
    let mut open = BTreeMap::new();
    for (number, action) in actions {
        match action {
            Action::Call(operation) => drop(open.insert(*number, operation.clone())),
            Action::Response(_) => drop(open.remove(number)),
        }
    }
    let ends = open.into_iter();
    let ends = ends.map(|(number, operation)| (number, Action::Response(operation)));
    let actions: Vec<_> = actions.iter().cloned().chain(ends).collect();
    actions.is_empty() || WGLChecker::<Specified>::is_linearizable(History::from_actions(actions))
}
