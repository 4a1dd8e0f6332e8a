//! The services of the operating system that several commands need.

pub(crate) mod allocator;
pub(crate) mod listen;
pub(crate) mod lookup;
pub(crate) mod procfs;
pub(crate) mod sharing;
pub(crate) mod stop;
pub(crate) mod systemd;
