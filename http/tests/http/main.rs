//! Tests of the router and the client, over loopback.

mod client;
mod faults;
mod guards;
mod listener;
mod server;
mod stream;
