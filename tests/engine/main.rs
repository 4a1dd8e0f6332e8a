//! The engine and its adapters, through the public face.
//!
//! One binary for all of them: it links once, and tests that wait run beside tests that work.

mod accounts;
mod apply_task;
mod cancellation;
mod cases;
mod checker;
mod closes;
mod commit;
mod committer;
mod corpus;
mod decoded;
mod dispatcher_task;
mod doubt;
mod draft;
mod empty_tasks;
mod exactly_once;
#[cfg(feature = "sources")]
mod flags_store;
mod flume;
mod gaps;
mod input;
mod interest;
mod isolation;
mod latest;
mod lineage;
mod long_poll;
mod messages;
mod metrics;
mod migrating;
mod mirror;
mod mirror_cancelled;
mod mirror_ends;
mod mirror_gaps;
mod mirror_numbering;
mod mirror_random;
mod mirror_views;
mod mirror_without_revisions;
mod model;
mod numbers;
mod orderings;
mod own_store;
mod progress;
mod promises;
#[cfg(feature = "sources")]
mod receivers;
mod repeated_lags;
mod replay;
mod resuming;
mod runtimes;
mod skips;
mod state_watcher;
mod subscription;
mod tasks;
mod threads;
mod tokio;
mod tower;
mod unpublished;
mod visible;
mod volume;
mod wait_for_change;
mod waiting;
mod wakers;
mod workers;
mod writers;
