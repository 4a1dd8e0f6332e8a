//! Code that uses every public item of each release. It compiles only while none of them breaks.
//!
//! The script `freeze` generates each file once, with the checks that no earlier file has. The programs of 99e664c
//! cover that release.

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../1d494a8/api.rs"]
#[rustfmt::skip]
mod release_1d494a8;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../6944def/api.rs"]
#[rustfmt::skip]
mod release_6944def;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../a40403bd/api.rs"]
#[rustfmt::skip]
mod release_a40403bd;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../6f0d603b/api.rs"]
#[rustfmt::skip]
mod release_6f0d603b;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../118482cb/api.rs"]
#[rustfmt::skip]
mod release_118482cb;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../5e8d4c98/api.rs"]
#[rustfmt::skip]
mod release_5e8d4c98;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../162b1c42/api.rs"]
#[rustfmt::skip]
mod release_162b1c42;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../9cf17826/api.rs"]
#[rustfmt::skip]
mod release_9cf17826;

#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]
#[path = "../49348804/api.rs"]
#[rustfmt::skip]
mod release_49348804;
