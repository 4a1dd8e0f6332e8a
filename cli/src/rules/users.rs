//! The groups of each user on one hub.
//!
//! ```text
//!   leases     the grant of each open stream, and its revocation
//!     horizon    how far back a visitor may resume
//!     report     what a user would get
//!     reasons    why a rule gives a user nothing
//!     holding    the groups of one user
//!       ended      the links that have ended recently
//!       links      which values the memberships and roles connect, and since when
//!       claims     what rules read of a token
//! ```
//!
//! Only tokens, memberships and roles change the groups of a user.
//!
//! A stream has one fixed set of prefixes, one per group. It is safe for three reasons:
//!
//! - **Its end.** [`Grants::observe`] sees each transaction before the hub and its mirror do, and revokes the leases
//!   whose prefixes it changes. The stream checks its lease between encoding a chunk and sending it.
//! - **Its beginning.** A lease knows since which revision its user has had exactly these prefixes. The
//!   stream neither starts nor resumes before that.
//! - **Its bookmarks.** Their epoch is a hash of the prefixes, so a client with the rows of other prefixes gets a reset.

pub(crate) mod claims;
mod ended;
mod holding;
mod horizon;
mod leases;
mod links;
mod reasons;
mod report;

pub(crate) use self::holding::LeaseError;
pub(crate) use self::leases::Grants;
pub(super) use self::links::{Gains, Link};
