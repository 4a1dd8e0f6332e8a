//! What the command gained at 49348804. Never change an expectation: a failure is a break for users.

mod resets;
mod serve;

const RELEASE: &str = "49348804";
