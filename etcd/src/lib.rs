//! etcd's v3 API for a store of your own, and watchers for an existing etcd cluster.
//!
//! | to | use |
//! | --- | --- |
//! | serve any hub to `etcdctl`, read-only | feature `server`: `Etcd::for_hub` and `Etcd::for_mirror` |
//! | serve your store to `etcdctl` and every client library | feature `server`: implement [`Store`], and build an [`Etcd`] |
//! | follow an etcd cluster with many watchers | feature `source`: `source::EtcdSource` |
//! | put a watch proxy in front of a cluster | feature `proxy`: `proxy::EtcdProxy` |
//!
//! Build the hub with `Builder::last_commit`, so that its revisions do not start over at a restart. If the store keeps no revision,
//! pass `clock_revision()` to `Builder::start_revision` instead.
//!
//! `Etcd::serve` runs the gRPC services on an address, and `Etcd::serve_on` adds TLS and a stop signal. They also run in your own [`tonic`] server, with its TLS, its interceptors and its other services:
//!
#![cfg_attr(feature = "server", doc = "```no_run")]
#![cfg_attr(not(feature = "server"), doc = "```ignore")]
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use kvwatch::Hub;
//! use kvwatch_etcd::{Etcd, Store};
//!
//! async fn serve(hub: Hub, store: Arc<impl Store>) -> Result<(), Box<dyn std::error::Error>> {
//!     let etcd = Etcd::builder(hub, store).build();
//!     tonic::transport::Server::builder()
//!         .max_concurrent_streams(10_000)
//!         .http2_max_pending_accept_reset_streams(Some(10_000))
//!         .http2_keepalive_interval(Some(Duration::from_secs(30)))
//!         .layer(etcd.layer())
//!         .add_service(etcd.kv())
//!         .add_service(etcd.watch())
//!         .add_service(etcd.lease())
//!         .add_service(etcd.maintenance())
//!         .add_service(etcd.cluster())
//!         .add_service(etcd.auth())
//!         .add_service(etcd.lock())
//!         .add_service(etcd.election())
//!         .serve("127.0.0.1:2379".parse()?)
//!         .await?;
//!     Ok(())
//! }
//! ```
//!
//! # Features
//!
//! None is on by default.
//!
//! | feature | adds |
//! | --- | --- |
//! | none | the messages of the protocol ([`wire`]), ranges of keys ([`KeyRange`]) and etcd's events as published values ([`record`]). Depends on prost, not on tonic |
//! | `server` | [`Etcd`], the services; [`Store`], the trait to implement |
//! | `gateway` | [`gateway`]: etcd's JSON API over HTTP, for a router of axum |
//! | `source` | [`source`]: a hub that follows an existing etcd cluster |
//! | `proxy` | [`proxy`]: a watch proxy in front of one |
//! | `client` | the generated clients in [`wire::etcdserverpb`], over any transport |
//! | `metrics` | the metrics of a source for the crate `metrics` |
//!
//! # Services
//!
//! | service | calls |
//! | --- | --- |
//! | `KV` | Range, Put, DeleteRange, Txn, Compact |
//! | `Watch` | Watch |
//! | `Lease` | LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases |
//! | `Maintenance` | Status, Alarm. Snapshot, Hash, HashKV and Defragment if the [`Store`] implements them |
//! | `Cluster` | MemberList |
//! | `Auth` | all: logins, users, roles and permissions |
//! | `Lock` | Lock, Unlock |
//! | `Election` | Campaign, Proclaim, Leader, Observe, Resign |
//!
//! A node of a cluster calls `set_cluster` and `set_has_leader` on its [`Etcd`], and `read_barrier` on the builder. Requests that change the
//! cluster, such as MemberAdd and MoveLeader, are refused. Errors have etcd's codes and messages: [`RequestError`] lists them.
//! [The reference](https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/reference/api.md#differences-from-etcd) lists the differences from
//! etcd.
//!
//! Each watch of a client is a [`Watcher`](kvwatch::Watcher) of the hub, and keeps its promises. If it misses events, it is
//! cancelled with the compacted revision.
//!
//! # Clients
//!
//! etcd accepts two things that a tonic server refuses by default:
//!
//! | clients send | accepted by |
//! | --- | --- |
//! | an `:authority` that is not `HOST:PORT`: a URL, a path, a list | [`AnyAuthority`], around each connection |
//! | requests compressed with gzip | [`Etcd::layer`], for every service of the server |
//!
//! The crate `kvwatch-server` is a complete single-node server built on this one.
#![cfg_attr(
    not(feature = "server"),
    doc = "\n[`Etcd`]: https://docs.rs/kvwatch-etcd\n[`Etcd::layer`]: https://docs.rs/kvwatch-etcd\n\
           [`AnyAuthority`]: https://docs.rs/kvwatch-etcd\n[`Store`]: https://docs.rs/kvwatch-etcd\n\
           [`RequestError`]: https://docs.rs/kvwatch-etcd\n[`tonic`]: https://docs.rs/tonic"
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![forbid(unsafe_code)]

#[cfg(feature = "server")]
mod clock;
#[cfg(feature = "server")]
mod error;
#[cfg(feature = "gateway")]
pub mod gateway;
#[cfg(feature = "server")]
mod header;
#[cfg(feature = "server")]
mod hub_store;
#[cfg(feature = "server")]
mod identity;
mod keys;
#[cfg(feature = "server")]
mod leases;
#[cfg(feature = "server")]
mod limits;
#[cfg(feature = "proxy")]
pub mod proxy;
#[cfg(feature = "server")]
mod random;
pub mod record;
#[cfg(feature = "server")]
mod refusal;
#[cfg(feature = "server")]
mod refusal_log;
#[cfg(feature = "server")]
mod rules;
#[cfg(feature = "server")]
mod services;
#[cfg(feature = "source")]
pub mod source;
#[cfg(feature = "server")]
mod store;
#[cfg(feature = "server")]
mod system;
#[cfg(feature = "server")]
mod transaction;
pub mod wire;

#[cfg(feature = "server")]
pub use clock::clock_revision;
#[cfg(feature = "server")]
pub use error::{RequestError, StoreError};
#[cfg(feature = "server")]
pub use hub_store::HubStore;
#[cfg(feature = "server")]
pub use identity::Identity;
pub use keys::{End, KeyRange};
#[cfg(feature = "server")]
pub use leases::{LeaseTime, Leases, MAX_TTL, MIN_TTL};
#[cfg(feature = "server")]
pub use limits::Limits;
#[cfg(feature = "server")]
pub use rules::{Answer, Operation, Query};
#[cfg(feature = "server")]
pub use services::{
    Access, AnyAuthority, Bounded, BoundsLayer, ClientInfo, Etcd, EtcdBuilder, KeepAlive,
    SignedTokens, TokenClaims, User, WatchServer, serve_http2,
};
#[cfg(feature = "server")]
pub use store::{KeysHash, Size, SnapshotFile, Store};
#[cfg(feature = "server")]
pub use system::SystemRecords;
#[cfg(feature = "server")]
pub use transaction::{KeyVisitor, ReadTransaction, RecordVisitor, Visitor, WriteTransaction};
