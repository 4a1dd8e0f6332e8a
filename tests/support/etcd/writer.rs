//! A client that writes to a cluster whose members fail.

use std::time::{Duration, Instant};

use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use tokio::time::timeout;

use super::Client;
use crate::Rng;

/// The number of keys that it writes.
const KEYS: u64 = 20;

/// A member that has not answered in this time is given up.
const LIMIT: Duration = Duration::from_secs(1);

/// Puts, deletes and transactions of a few keys, at any member that answers.
#[derive(Debug)]
pub struct Writer {
    endpoints: Vec<String>,
    client: Option<Client>,
    rng: Rng,
}

impl Writer {
    /// A writer at the members with these URLs. The seed decides what it writes.
    #[must_use]
    pub fn new(endpoints: Vec<String>, seed: u64) -> Self {
        Self {
            endpoints,
            client: None,
            rng: Rng::new(seed),
        }
    }

    /// Writes a random transaction, when a member answers. Returns the revision.
    ///
    /// # Panics
    /// If no member ever does.
    pub async fn write(&mut self) -> u64 {
        let key = self.rng.next_below(KEYS);
        let changes = match self.rng.next_below(8) {
            0 => vec![delete(key)],
            1 => (key..key + 3).map(|key| self.put_any(key)).collect(),
            _ => vec![self.put_any(key)],
        };
        self.send(changes).await
    }

    /// Puts this key, when a member answers. Returns the revision, which has no other event.
    ///
    /// # Panics
    /// If no member ever does.
    pub async fn put(&mut self, key: &str) -> u64 {
        self.send(vec![put(key.to_owned(), 0)]).await
    }

    fn put_any(&mut self, key: u64) -> RequestOp {
        put(name(key), self.rng.next_below(1_000))
    }

    async fn send(&mut self, changes: Vec<RequestOp>) -> u64 {
        let transaction = TxnRequest {
            success: changes,
            ..TxnRequest::default()
        };
        let deadline = Instant::now() + crate::HANG;
        loop {
            assert!(Instant::now() < deadline, "no member takes writes");
            let Some(client) = self.client.take() else {
                self.connect().await;
                continue;
            };
            let mut kv = client.kv();
            if let Ok(Ok(answer)) = timeout(LIMIT, kv.txn(transaction.clone())).await {
                self.client = Some(client);
                let header = answer.into_inner().header;
                return header.map_or(0, |header| header.revision.cast_unsigned());
            }
        }
    }

    async fn connect(&mut self) {
        let member = self.rng.next_below(self.endpoints.len() as u64) as usize;
        let address = self.endpoints[member].trim_start_matches("http://");
        self.client = timeout(LIMIT, Client::connect(address)).await.ok();
    }
}

fn name(key: u64) -> String {
    format!("k/{}", key % KEYS)
}

fn put(key: String, value: u64) -> RequestOp {
    let put = PutRequest {
        key: key.into(),
        value: value.to_string().into(),
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn delete(key: u64) -> RequestOp {
    let delete = DeleteRangeRequest {
        key: name(key).into(),
        ..DeleteRangeRequest::default()
    };
    RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}
