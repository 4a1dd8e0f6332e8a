//! The packages that users depend on, and the layers of their top-level modules.

/// A module may import the modules of its own line and of the lines below it.
pub(crate) type Layers = &'static [&'static str];

/// The modules within the engine: catching up, the scheduler, and the data path.
pub(crate) const ENGINE: Layers = &[
    "catch_up",
    "log_reads",
    "scheduler",
    "dispatch",
    "pipeline",
    "deferred",
    "ingress",
    "chunk config matcher message_batch revisions sequencer spares waiters",
];

/// The directory of each package, with its layers.
pub(crate) const PACKAGES: &[(&str, Layers)] = &[
    (
        "core",
        &[
            "hidden",
            "publisher hub watcher batch reached unwatched builder dispatcher",
            "engine",
            "event replay serialize",
            "registry",
            "log",
            "bookmark change selector options error end lagged stats id",
            "sync",
        ],
    ),
    (
        "adapters",
        &[
            "tokio async_std flume tower metrics publishing watching work_queue guide",
            "source stream subscription",
            "committer decoded latest mirror progress timed",
            "receives",
            "backoff lock_file log_pause thread_waker",
        ],
    ),
    (
        "databases/log",
        &[
            "log",
            "epochs worker replay options",
            "positions",
            "commits",
            "entry",
            "limits lineage publishing syncs unsynced",
            "retain source",
            "rows",
            "error",
            "transaction",
            "record",
            "change database key retention",
        ],
    ),
    (
        "databases/postgres",
        &[
            "watched",
            "constants driver report script slot",
            "follow table_watcher upkeep",
            "copy encode plan",
            "catalog pgoutput",
            "connection thread",
            "error warning",
        ],
    ),
    (
        "databases/redb",
        &[
            "database",
            "transaction watcher",
            "content table",
            "entry",
            "guards",
            "recorder registry",
            "error key",
            "store stored",
        ],
    ),
    (
        "databases/rows",
        &[
            "order rekey",
            "key row",
            "decode schema",
            "array cell error",
        ],
    ),
    (
        "databases/sqlite",
        &[
            "status",
            "read_only",
            "follow",
            "upkeep",
            "history",
            "capture",
            "file row",
            "error",
        ],
    ),
    (
        "etcd",
        &[
            "gateway hub_store proxy",
            "services source",
            "store",
            "rules",
            "clock error header identity keys leases limits random record refusal refusal_log system transaction wire",
        ],
    ),
    (
        "http",
        &[
            "server client",
            "admission page protocol trust",
            "systemd text_file",
        ],
    ),
    (
        "cli",
        &[
            "install migrate run serve tail",
            "follow",
            "source",
            "rules",
            "database",
            "args os",
            "terminal",
            "error",
        ],
    ),
    (
        "server",
        &[
            "cli",
            "serve",
            "ui metrics",
            "net",
            "auth",
            "config",
            "snapshot",
            "store",
            "bolt",
            "error progress",
        ],
    ),
];
