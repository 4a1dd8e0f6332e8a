//! Gives the main thread on Windows the 8 MiB of stack that it has on Linux and macOS.
//!
//! Microsoft's linker reserves 1 MiB by default, which an unoptimized build can overflow.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_ENV").as_deref() == Ok("msvc") {
        println!("cargo::rustc-link-arg-bins=/STACK:{}", 8 << 20);
    }
}
