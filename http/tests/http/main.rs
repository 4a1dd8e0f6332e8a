//! Tests of the router and the client, over loopback.
