//! `cargo bench -p ordain-bench -- NAME`: every benchmark but `budget`. Without a name, it lists them.

fn main() -> std::process::ExitCode {
    ordain_bench::main()
}
