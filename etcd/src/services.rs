//! The gRPC services.
//!
//! ```text
//!   serve          a server with all services
//!     http2          one connection
//!       activity       when its client last showed progress
//!   builder        EtcdBuilder: options in, services out
//!     layer          bounds on what is on its way, for every service
//!     kv, lease, maintenance, cluster, auth, watch
//!       member_urls  what clients are told of the server's addresses
//!       etcd         Etcd: a store and what all services share
//!       barrier      the wait before a linearizable read, and before a node serves
//!       leader       whether the node has one
//!       stop         the signal that ends one server's streams
//!       followed     the histories of a source, one after the other
//!       context        the history that is served, and its bounds
//!         node         the server's identity, and the members of its cluster
//!         waiters      requests that wait for a lock or an election
//!         claims       requests that share the key of a lock
//!         quota        how many streams and watches are open
//!           partial_requests  how much of requests has arrived
//!         event_cache  events encoded once for equal watches
//!         response_part which events of a batch become one response
//!         large_events  large events, held once for all streams
//!   any_authority  connections as etcd's clients begin their requests
//! ```

mod activity;
mod alarms;
mod any_authority;
mod auth;
mod authorize;
mod barrier;
mod builder;
mod claims;
mod cluster;
mod context;
mod election;
mod etcd;
mod event_cache;
mod followed;
mod http2;
mod kv;
mod large_events;
mod layer;
mod leader;
mod lease;
mod lock;
mod logins;
mod maintenance;
mod member_urls;
mod node;
mod partial_requests;
mod quota;
mod range_stream;
mod response_part;
mod serve;
mod snapshots;
mod space;
mod stop;
mod users;
mod waiters;
mod watch;

pub use self::any_authority::AnyAuthority;
pub use self::builder::EtcdBuilder;
#[cfg(feature = "proxy")]
pub(crate) use self::context::{Bounds, History};
pub use self::etcd::Etcd;
pub(crate) use self::etcd::Serves;
#[cfg(feature = "proxy")]
pub(crate) use self::followed::{Followed, until_leaderless};
pub use self::http2::serve_http2;
#[cfg(any(feature = "gateway", feature = "proxy"))]
pub(crate) use self::layer::peer;
pub use self::layer::{Bounded, BoundsLayer};
#[cfg(feature = "gateway")]
pub(crate) use self::layer::{Deadline, Timer};
pub use self::lease::KeepAlive;
#[cfg(feature = "proxy")]
pub(crate) use self::node::Node;
#[cfg(feature = "gateway")]
pub(crate) use self::partial_requests::PartialRequest;
#[cfg(feature = "proxy")]
pub(crate) use self::users::Token;
pub use self::users::{Access, ClientInfo, SignedTokens, TokenClaims, User};
pub use self::watch::WatchServer;
#[cfg(feature = "proxy")]
pub(crate) use self::watch::{
    Admission, BoxFuture, Earlier, EarlierStep, Host, Verdict, answer, open_stream,
};
