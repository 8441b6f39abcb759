//! The launcher and the program of this package's tests. It prints one line for each operation and its result.

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod linux;

fn main() {
    #[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
    linux::main();
}
