//! The engine and its adapters, through the public face.
//!
//! One binary for all of them: it links once, and tests that wait run beside tests that work.

mod accounts;
mod async_store;
mod cancellation;
mod cases;
mod checker;
mod closes;
mod corpus;
mod decoded;
mod dispatcher_task;
mod draft;
mod empty_tasks;
mod exactly_once;
mod flume;
mod gaps;
mod input;
mod interest;
mod isolation;
mod latest;
mod lineage;
mod long_poll;
mod memory_store;
mod messages;
mod metrics;
mod migrating;
mod mirror;
mod mirror_cancelled;
mod mirror_gaps;
mod mirror_random;
mod mirror_views;
mod model;
mod numbers;
mod orderings;
mod own_store;
mod progress;
mod promises;
#[cfg(feature = "sources")]
mod receivers;
mod replay;
mod resuming;
mod runtimes;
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
