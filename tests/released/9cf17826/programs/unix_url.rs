//! A server's command line that advertises a unix socket.

use clap::Parser;
use kvwatch_server::Args;

pub fn main() {
    let line = "kvwatch-server --data d --advertise-client-urls unix:///run/kv.sock,http://a:1";
    println!("{:?}", Args::parse_from(line.split(' ')).advertise_client_urls);
}
