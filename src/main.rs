//! The `ordain` binary: it only names its commit, and dispatches; the commands are in [`ordain_cli`].

use ordain_engine::huge_pages::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// `git archive` writes the commit here (`.gitattributes`).
const ARCHIVED: &str = "$Format:%H$";
/// Empty without git or a repository.
const CHECKED_OUT: &str = git_version::git_version!(args = ["--always", "--abbrev=40", "--exclude=*"], fallback = "");

fn main() -> std::process::ExitCode {
    ordain_cli::main_at(if ARCHIVED.starts_with('$') { CHECKED_OUT } else { ARCHIVED })
}
