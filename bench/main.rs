//! `cargo bench -p ordain-bench -- NAME`: every benchmark but `budget`. Without a name, it lists them.

use ordain_engine::huge_pages::Allocator;

/// That of `ordain`, whose load generator runs in this program.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> std::process::ExitCode {
    ordain_measure::main()
}
