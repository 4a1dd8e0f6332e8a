//! Limits on what clients may request.

use std::time::{Duration, Instant};

const MIB: usize = 1024 * 1024;

/// Bytes that the key and the range end of a watch may have, however many watches there are.
pub(crate) const KEYS_ALWAYS_TAKEN: usize = 1024;

/// Limits on what clients may request. Start from [`Limits::default`] and override fields.
///
/// Each field names the [`RequestError`](crate::RequestError) of requests beyond it.
///
/// ```
/// use kvwatch_etcd::wire::etcdserverpb::{PutRequest, kv_server::Kv};
/// use kvwatch_etcd::{Etcd, Limits, RequestError};
/// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
/// # struct NoStore;
/// # impl Store for NoStore {
/// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
/// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> {
/// #         Err(StoreError::Unsupported)
/// #     }
/// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
/// #         Err(StoreError::Unsupported)
/// #     }
/// # }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_publisher, hub) = kvwatch::Builder::new().spawn()?;
/// # let store = std::sync::Arc::new(NoStore);
/// let mut limits = Limits::default();
/// limits.message_bytes = 64 * 1024;
/// let etcd = Etcd::builder(hub, store).limits(limits).build();
///
/// let put = PutRequest {
///     key: "a".into(),
///     value: vec![0; 65 * 1024].into(),
///     ..PutRequest::default()
/// };
/// let refused = etcd.put(tonic::Request::new(put)).await.unwrap_err();
/// assert_eq!(refused.message(), RequestError::RequestTooLarge.message());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Bytes of one encoded request: [`RequestTooLarge`](crate::RequestError::RequestTooLarge). tonic itself
    /// refuses a request that is more than 512 KiB beyond the limit, unread, with OUT_OF_RANGE. A watch's
    /// response with more bytes of events is split: between revisions, and within a revision if the client
    /// accepts fragments. Default: 1.5 MiB.
    pub message_bytes: usize,
    /// Conditions of a transaction, and operations in each of its branches:
    /// [`TooManyOperations`](crate::RequestError::TooManyOperations). Default: 128.
    pub txn_operations: usize,
    /// Conditions and operations of a transaction and of all that are nested in it, in both of their
    /// branches: [`TooManyOperations`](crate::RequestError::TooManyOperations). Other writes wait while they
    /// run. A transaction without nested ones is bounded by [`txn_operations`](Self::txn_operations) alone.
    /// Default: 16,384.
    pub txn_operations_in_total: usize,
    /// How long after its arrival a transaction may read before it writes: its conditions, its ranges, and
    /// the keys that it deletes. Other writes wait meanwhile, so the time that it has waited for others
    /// counts, too. This is checked before each read, and the last one may take longer:
    /// [`TxnTooSlow`](crate::RequestError::TxnTooSlow). Default: 10 seconds. etcd answers a write that takes
    /// more than 7 with a timeout.
    pub txn_read_time: Duration,
    /// Watches on one stream: [`TooManyWatches`](crate::RequestError::TooManyWatches). Default: 4096.
    pub watches_per_stream: usize,
    /// Watches in total: [`ServerFull`](crate::RequestError::ServerFull). Default: 100,000.
    pub watches: usize,
    /// Watches beyond [`watches`](Self::watches), for connections that have fewer than this many themselves. One client
    /// that leaks watches then locks no other out. Without addresses, as on a Unix socket, each stream counts as a
    /// connection. Default: 0.
    pub watches_in_reserve: usize,
    /// Watch streams on one connection: [`TooManyStreams`](crate::RequestError::TooManyStreams). Default:
    /// 10,000.
    pub streams_per_connection: usize,
    /// Watch streams in total: [`TooManyStreams`](crate::RequestError::TooManyStreams). Default: 50,000.
    pub streams: usize,
    /// Bytes of events that wait on one stream for a client that does not read, over all its watches. A watch
    /// beyond its part reads on from the history once the client reads again, so nothing is refused. Watches
    /// that are created earlier get larger parts. Default: 64 MiB, of which the first watch gets 504 KiB, the
    /// hundredth 51 KiB and the last 8 KiB.
    ///
    /// The key and the range end of a watch may have as many bytes as its part, and always 1 KiB:
    /// [`RequestTooLarge`](crate::RequestError::RequestTooLarge).
    pub waiting_bytes: usize,
    /// The same for all streams of one connection. Default: 256 MiB, of which the first watch gets 423 KB,
    /// the hundredth 42 KB and the thousandth 13 KB.
    pub waiting_bytes_per_connection: usize,
    /// The same for all connections. Default: 512 MiB.
    pub waiting_bytes_in_total: usize,
    /// Bytes of requests of one connection that arrived in part:
    /// [`TooManyRequests`](crate::RequestError::TooManyRequests). A request of 16 KiB or more also
    /// counts once it is whole: the longest request of a stream until the stream ends, and any other but a
    /// write or a login until its response begins. Held by [`Etcd::layer`]. Default: 64 MiB.
    ///
    /// [`Etcd::layer`]: crate::Etcd::layer
    pub partial_bytes_per_connection: usize,
    /// The same for all connections. Default: 128 MiB. What the HTTP/2 server has received, and no call has
    /// read yet, comes on top: up to its window for each connection.
    pub partial_bytes_in_total: usize,
    /// Bytes that one transaction returns: keys and values, previous ones too, and about 100 for each key and
    /// each operation. A transaction can read a key many times:
    /// [`AnswerTooLarge`](crate::RequestError::AnswerTooLarge). Default: 64 MiB.
    pub txn_answer_bytes: usize,
    /// The same for all answers that are being read, or that clients have not received. Answers of up to 20 KiB
    /// are always given, and do not count. While an answer is encoded it takes this memory twice.
    ///
    /// A read that does not fit waits for the others. It gets [`TooManyRequests`](crate::RequestError::TooManyRequests)
    /// if it is too large by itself, or beside the answers whose clients have taken less than 64 KiB in 5 seconds.
    /// A write gets that error without a wait. Default: 256 MiB.
    pub answer_bytes_in_total: usize,
    /// Bytes that one answer at a time may have, if it does not fit
    /// [`answer_bytes_in_total`](Self::answer_bytes_in_total). They come on top. Default: 0.
    pub answer_bytes_alone: usize,
    /// Bytes beyond [`answer_bytes_in_total`](Self::answer_bytes_in_total) that only the answers to writes may take, so
    /// that large reads refuse none of them. Default: 0.
    pub answer_bytes_for_writes: usize,
    /// Bytes that the store may use. The NOSPACE alarm is raised by the first write whose data exceeds them, or
    /// that finds the store's [disk space](crate::Size::allocated) grown beyond them. Until it is
    /// disarmed, everything that makes the store larger is refused: [`NoSpace`](crate::RequestError::NoSpace).
    /// Default: no limit.
    pub store_bytes: u64,
    /// Open HTTP/1.1 requests to the JSON gateway from one IP address. Further ones wait. For HTTP/2 the
    /// server's limit on the streams of a connection applies instead. Default: no limit.
    pub json_calls_per_address: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes: 1536 * 1024,
            txn_operations: 128,
            txn_operations_in_total: 128 * 128,
            txn_read_time: Duration::from_secs(10),
            watches_per_stream: 4096,
            watches: 100_000,
            watches_in_reserve: 0,
            streams_per_connection: 10_000,
            streams: 50_000,
            waiting_bytes: 64 * MIB,
            waiting_bytes_per_connection: 256 * MIB,
            waiting_bytes_in_total: 512 * MIB,
            partial_bytes_per_connection: 64 * MIB,
            partial_bytes_in_total: 128 * MIB,
            txn_answer_bytes: 64 * MIB,
            answer_bytes_in_total: 256 * MIB,
            answer_bytes_alone: 0,
            answer_bytes_for_writes: 0,
            store_bytes: u64::MAX,
            json_calls_per_address: usize::MAX,
        }
    }
}

/// The place of a new watch among those that exist, from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchNumber {
    pub(crate) on_stream: usize,
    pub(crate) on_connection: usize,
    pub(crate) in_total: usize,
}

impl Limits {
    /// The end of the reads of a transaction that begins now.
    pub(crate) fn txn_deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(self.txn_read_time)
    }

    /// The most bytes of a request that tonic decodes. The margin lets requests that are a little too large
    /// fail with etcd's error instead of tonic's.
    pub(crate) fn decoded_bytes(&self) -> usize {
        self.message_bytes.saturating_add(512 * 1024)
    }

    /// The most conditions and operations that any valid transaction has.
    pub(crate) fn decoded_operations(&self) -> usize {
        let without_nesting = self.txn_operations.saturating_mul(3);
        self.txn_operations_in_total.max(without_nesting)
    }

    /// The bytes that may wait for a new watch: its part of each of the three limits. Its keys may have as
    /// many, or [`KEYS_ALWAYS_TAKEN`].
    pub(crate) fn watch_bytes(&self, number: WatchNumber) -> usize {
        part(
            self.waiting_bytes,
            self.watches_per_stream,
            number.on_stream,
        )
        .min(part(
            self.waiting_bytes_per_connection,
            self.watches,
            number.on_connection,
        ))
        .min(part(
            self.waiting_bytes_in_total,
            self.watches.saturating_add(self.watches_in_reserve),
            number.in_total,
        ))
    }
}

/// The part of a total for the `nth` of at most `most` watches, from 1: proportional to 1/√n. Most streams
/// have few watches, and events beyond a watch's part have to be read again.
///
/// The parts of the watches that exist at one time never exceed the total, in whatever order watches come and
/// go: at most m of them were created as one of the first m, since the others existed when the last of these
/// was created.
fn part(total: usize, most: usize, nth: usize) -> usize {
    let most = most.max(1);
    // The sum of 1/√n up to `most` is below 2√most.
    let root = most.saturating_mul(nth.clamp(1, most)).isqrt() + 1;
    (total / 2 / root).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_share_the_waiting_bytes() {
        for (total, most) in [
            (64 * MIB, 4096),
            (512 * MIB, 100_000),
            (MIB, 100),
            (9000, 1),
        ] {
            let parts: Vec<usize> = (1..=most).map(|nth| part(total, most, nth)).collect();
            assert!(parts.is_sorted_by(|a, b| a >= b));
            let sum: usize = parts.iter().sum();
            assert!(sum <= total && sum >= total / 4, "{sum} of {total}");
        }
    }

    #[test]
    fn a_watch_gets_the_least_of_its_parts() {
        let limits = Limits::default();
        let bytes = |on_stream, on_connection, in_total| {
            limits.watch_bytes(WatchNumber {
                on_stream,
                on_connection,
                in_total,
            })
        };
        assert!(bytes(1, 1, 1) > 400_000);
        let least = [bytes(4096, 1, 1), bytes(1, 10_000, 1), bytes(1, 1, 50_000)];
        assert!(
            least.iter().all(|bytes| (1000..10_000).contains(bytes)),
            "{least:?}"
        );
    }
}
