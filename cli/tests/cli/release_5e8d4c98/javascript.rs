//! The module's new members.

use super::digests::sample;
use super::mixed_versions::{client, serve};

#[test]
fn served_module_keeps_keys_and_entries() {
    let (directory, expected) = sample();
    let (_server, address) = serve(&directory, &expected);
    directory.write("client.mjs", include_str!("client.mjs"));
    let Some(mut client) = client(&directory, "client.mjs ./served.mjs", &address) else {
        return;
    };
    client.prints("passed");
}
