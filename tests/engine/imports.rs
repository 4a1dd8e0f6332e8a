//! The import paths that released docs have shown. This file stops compiling if one of them breaks.
//!
//! The API docs hide most re-exports at the root, so they no longer show such a break.
#![allow(unused_imports, reason = "the imports are the test")]

mod front_page {
    use kvwatch::{
        BStr, Backoff, Batch, Bookmark, Builder, Bytes, Change, Committer, Dispatcher, Draft,
        Event, EventKind, Hub, Latest, Mirror, Publisher, Revision, Selector, Subscription,
        WatchOptions, Watcher, WatcherExt, WorkQueue,
    };
}

/// Imports each name from its module, and from the root.
macro_rules! also_at_root {
    ($($module:ident: [$($name:ident),+])+) => {$(
        mod $module {
            use kvwatch::$module::{$($name),+};

            mod root {
                use kvwatch::{$($name),+};
            }
        }
    )+};
}

also_at_root! {
    errors: [
        BookmarkError, BuildError, CommitError, CompactError, EndReason, LagReason, Lagged, LineageError,
        PublishError, PublishErrorKind, RecvError, RecvTimeoutError, ReplayError, ReserveError, TryRecvError,
        WaitError, WatchError
    ]
    latest: [Latest]
    mirror: [Mirror]
    publishing: [Committer, Dispatcher, Draft, Entries, Lossy, MAX_REVISION, Permit, PublisherBy, Writer]
    resuming: [Lineage, Replay, ReplayRequest, Replayed]
    stats: [HistoryStats, Stats, WatcherCounts, WatcherStats]
    stream: [WatcherExt]
    subscription: [Subscription]
    watching: [
        BStr, Backoff, Batch, Bytes, EventKind, Revision, WorkQueue,
        BatchIter, Closer, EventRef, Filter, Items, Iter, Overflow, PrevValue, Reached, SelectorPart, Transaction,
        TryIter, Unwatched, Waited, WatcherId
    ]
}

mod only_in_modules {
    use kvwatch::async_std::WatchStream as _;
    use kvwatch::decoded::{DecodedEvent, DecodedWatcher};
    use kvwatch::flume::{Forward, Item, Parts, Undelivered, forward, forward_async};
    use kvwatch::latest::{ChangedKeys, LatestEvent};
    use kvwatch::metrics::{describe, record, record_mirror, record_subscription};
    use kvwatch::mirror::{
        Applied, Difference, Entry, Health, MirrorCloser, MirrorDriver, MirrorEnd, MirrorError,
        MirrorOptions, MirrorWaitError, Raw, ReadAsync, Snapshot, SnapshotReader, SnapshotRequest,
        StateEvent, StateWatcher, Step, View, ViewIter, WatchStateError, read_async,
    };
    use kvwatch::progress::{EventOrProgress, ProgressWatcher};
    use kvwatch::source::{
        Behind, Freshness, Probes, Sink, Source, SourceError, SourceMirror, SourceMirrorDriver,
        SourceReader, SourceStateWatcher, Status, Update,
    };
    use kvwatch::stream::BatchStream;
    use kvwatch::subscription::{FilePositions, Positions, RedbPositions, SubscribeError};
    use kvwatch::tokio::WatchStream;
    use kvwatch::tower::{ReadYourWrites, ReadYourWritesLayer, TOKEN};
}
