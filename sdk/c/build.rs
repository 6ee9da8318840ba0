//! Records the ABI version in the shared library's name, and keeps an ELF library loaded.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let flag = match std::env::var("CARGO_CFG_TARGET_OS").as_deref() {
        Ok("windows") => return,
        Ok("macos") => "-install_name,@rpath/libtrine.0.dylib",
        // Rust's standard library runs code at the exit of every thread that has called it, which
        // can crash after `dlclose`.
        _ => "-soname,libtrine.so.0,-z,nodelete",
    };
    println!("cargo::rustc-link-arg-cdylib=-Wl,{flag}");
}
