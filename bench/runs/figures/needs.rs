//! The tools, rights and builds that sections need. All are checked or made before anything is measured.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use super::Section;
use crate::runs::bindings::ROOT;
use crate::runs::calls;
use crate::runs::corosync::Corosync;
use crate::support::{Failure, apart};
use ordain_support::network_namespace::Links;
use ordain_support::wan::Wan;

pub(super) enum Need {
    /// A program in `PATH`, and Debian's package of it.
    Program(&'static str, &'static str),
    /// Network namespaces and the emulated network.
    Root,
    Postgres,
    /// corosync must run, and its client must build.
    Corosync,
    /// The Python package and psycopg, in a virtual environment.
    Python,
    /// An example of this workspace: its package and its name.
    Example(&'static str, &'static str),
}

/// Checks what all sections need, and names all that is missing. Only then makes the builds, which take minutes.
pub(super) fn provide(sections: &[&Section], python: &Path, wheel: Option<&Path>) -> Result<(), Failure> {
    let needs = || sections.iter().flat_map(|section| section.needs.iter().map(|need| (section.name, need)));
    let missing: Vec<_> = needs().filter_map(|(name, need)| Some(format!("{name}: {}", need.check().err()?))).collect();
    if !missing.is_empty() {
        return Err(
            format!("nothing was measured; fix this, or choose sections with --cases\n{}", missing.join("\n")).into()
        );
    }
    needs().try_for_each(|(name, need)| need.build(python, wheel).map_err(|why| format!("{name}: {why}").into()))
}

impl Need {
    fn check(&self) -> Result<(), Failure> {
        match *self {
            Self::Program(program, _) if is_in_path(program) => Ok(()),
            Self::Program(program, package) => {
                Err(format!("{program} is not in PATH: apt-get install {package}").into())
            }
            Self::Root => apart(|| Ok(Wan::make(&Links::make()?, 0).map(drop)?))
                .map_err(|why| format!("run it as root, with iproute2 and nftables installed: {why}").into()),
            Self::Postgres => {
                let mut versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
                let is_there = is_in_path("initdb") || versions.any(|it| it.path().join("bin/initdb").exists());
                if is_there { Ok(()) } else { Err("initdb is not installed: apt-get install postgresql".into()) }
            }
            Self::Corosync => Corosync::start().map(drop),
            Self::Python | Self::Example(..) => Ok(()),
        }
    }

    fn build(&self, python: &Path, wheel: Option<&Path>) -> Result<(), Failure> {
        match *self {
            // Several sections share it.
            Self::Python if !python.join("bin").exists() => {
                writeln!(io::stderr(), "installing the Python package")?;
                calls::install_python(python, wheel)
            }
            Self::Example(package, name) if !example("build", package, name)?.status()?.success() => {
                Err(format!("the example {name} does not build").into())
            }
            _ => Ok(()),
        }
    }
}

fn is_in_path(program: &str) -> bool {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file())
}

/// `cargo build` or `cargo run` of an example as it ships, in the target directory of this program.
pub(super) fn example(verb: &str, package: &str, name: &str) -> Result<Command, Failure> {
    let program = env::current_exe()?;
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args([verb, "--locked", "--profile", "dist", "--package", package, "--example", name, "--target-dir"]);
    cargo.arg(program.ancestors().nth(3).ok_or("this program is not in a target directory")?);
    cargo.current_dir(ROOT).stdin(Stdio::null());
    Ok(cargo)
}
