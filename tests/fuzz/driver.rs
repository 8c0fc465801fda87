//! Gives libFuzzer the target that `ORDAIN_FUZZ_TARGET` names, and writes its seeds to `./seeds`. `.ci/fuzz` runs it.
#![no_main]

use std::sync::LazyLock;

use ordain_fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("ORDAIN_FUZZ_TARGET").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name);
    target.unwrap_or_else(|| panic!("{name:?} is none of the targets {:?}", TARGETS.map(|target| target.name)))
});

/// libFuzzer gets a list, because the order of a directory differs between file systems.
fn write_seeds() -> std::io::Result<()> {
    std::fs::create_dir_all("seeds")?;
    let mut paths = Vec::new();
    for (number, seed) in (TARGET.seeds)().into_iter().chain(TARGET.found()).enumerate() {
        paths.push(format!("seeds/{number}"));
        std::fs::write(&paths[number], seed)?;
    }
    std::fs::write("seeds/list", paths.join(","))
}

libfuzzer_sys::fuzz_target!(init: write_seeds().expect("a writable directory"), |input: &[u8]| {
    (TARGET.read)(input);
});
