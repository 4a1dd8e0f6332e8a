//! Scripts that use the JavaScript module as a page does.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use serde_json::json;

use super::directory::Directory;
use super::process::Running;
use super::users::token;

/// Runs a script as user 7, if Node is installed.
pub(crate) fn client(directory: &Directory, arguments: &str, address: &str) -> Option<Running> {
    let mut node = directory.node()?;
    node.args(arguments.split(' '));
    node.args([format!("http://{address}"), token(&json!({"sub": "7"}))]);
    Some(Running::start(node.stdin(Stdio::piped())))
}

/// Writes a line to the input of a script.
pub(crate) fn tell(client: &mut Running, line: &str) {
    writeln!(client.process.stdin.as_mut().unwrap(), "{line}").unwrap();
}

/// Sends the requests of a script that runs with `--import ./balancer.mjs`. Without an address, they fail.
pub(crate) fn route_to(directory: &Directory, address: Option<&str>) {
    if let Some(address) = address {
        // A request must not read half of the address.
        directory.write("next", address);
        fs::rename(directory.path("next"), directory.path("address")).unwrap();
    } else {
        fs::remove_file(directory.path("address")).unwrap();
    }
}

/// Saves `balancer.mjs`, and routes its requests to `address`.
pub(crate) fn add_balancer(directory: &Directory, address: &str) {
    let script = include_str!("balancer.mjs");
    directory.write("balancer.mjs", script);
    route_to(directory, Some(address));
}
