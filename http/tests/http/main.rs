//! Tests of the router and the client, over loopback.

mod client;
mod faults;
mod guards;
mod server;
mod stream;
