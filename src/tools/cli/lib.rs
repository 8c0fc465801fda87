//! The command line: a file or folder for each subcommand, named after it, and the table of commands below.
//!
//! Shared by the commands: [`flags`] (those that select a cluster, and value parsers), [`out`] (printing),
//! [`error`] (exit statuses), [`signals`] and `core_dumps` (keeps keys out of them).
//!
//! A command is a file with `pub struct Args` (a [`clap::Args`]) and
//! `pub fn run(args: &Args) -> Result<ExitCode, Error>`. To add one, write two lines here: its `pub mod`, and its row
//! in the table, whose comment is its help.
//!
//! **Why a table.** Help, dispatch and the list of commands follow from it, so none can be forgotten.
//! **Invariants.** Results go to stdout, all else to stderr, both through [`out`]; a closed pipe is no error. The exit
//! statuses are [`Status`]; every error is one line: what, where, and how to fix it.
//! **Not here**: what the commands do.

use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use ordain_stats::commit::Commit;

use self::flags::config::NoConfig;
use self::restore::install as install_successor;
use ordain_server::config::choices::Unchosen;

mod backup;
mod call;
pub mod config;
mod core_dumps;
pub mod demo;
pub mod dev;
pub mod error;
mod export;
pub mod flags;
mod gateway;
pub mod hist;
pub mod init;
mod journal;
pub mod key;
pub mod keygen;
pub mod load;
pub mod manual;
pub mod new_instance;
pub mod order;
pub mod out;
mod participant;
pub mod query;
mod restore;
pub mod serve;
pub mod signals;
pub mod sim;
pub mod status;
pub mod stop;
pub mod top;
pub mod tune;
pub mod verify;

pub use error::{Error, Status};

/// Declares the commands in groups: `Name(module)`, the comment above being the help; makes the parser and the
/// dispatch. `Name(module, value)` also passes the value to the command.
macro_rules! commands {
    ($($heading:literal { $($(#[doc = $help:literal])+ $name:ident($module:ident $(, $more:expr)?),)+ })*) => {
        /// The headings of `--help`, and how many commands stand under each.
        const GROUPS: &[(&str, usize)] = &[$(($heading, [$(stringify!($name)),+].len())),*];

        #[derive(Debug, clap::Subcommand)]
        enum Command {
            $($($(#[doc = $help])+ $name($module::Args),)+)*
        }

        impl Command {
            fn run(&self) -> Result<ExitCode, Error> {
                match self {
                    $($(Self::$name(args) => $module::run(args $(, $more)?),)+)*
                }
            }
        }
    };
}

commands! {
    "For developers" {
        /// Run a cluster on this machine, put it under load, and verify the order
        Demo(demo),
        /// Run a temporary cluster on this machine, for developing and testing clients
        Dev(dev),
        /// Send one transaction to a service, and print its result
        Call(call),
        /// Send one transaction, and print its position in the order
        Order(order),
        /// Read ordered transactions: a single one, those of one participant, or all
        Query(query),
        /// Register participants, so that the cluster keeps their transactions until they acknowledge them
        Participant(participant),
    }
    "For operators" {
        /// Write the configuration and the key of a new cluster
        Init(init),
        /// Check a configuration, or show the settings in effect
        Config(config),
        /// Run one server
        Serve(serve),
        /// Run an HTTP gateway, so that programs in any language can use the cluster
        Gateway(gateway),
        /// Show whether the cluster is ordering transactions, and the state of each server
        Status(status),
        /// Show a live view of the cluster's status
        Top(top),
        /// Stop all servers gracefully, saving their state for the next start
        Stop(stop),
        /// Create a cluster key, or the key of one principal (a named client)
        Keygen(keygen),
        /// Change the cluster key while the cluster runs, or revoke a principal
        Key(key),
        /// Check, export or copy a journal, an archive or a backup
        Journal(journal),
        /// Write a backup of a running cluster
        Backup(backup),
        /// Restore a cluster from a backup or a surviving journal, or change the number of servers
        Restore(restore),
        /// Install the output of `ordain restore --out` on this host's server
        InstallSuccessor(install_successor),
        /// Prepare this host's server to form a new, empty cluster, at the first install or after the cluster's state
        /// was lost
        NewInstance(new_instance),
        /// Tune this host for low latency, check its tuning, or undo it
        Tune(tune),
    }
    "For testers" {
        /// Generate load, and report throughput and latency
        Load(load),
        /// Show, merge, compare and plot latency logs (HdrHistogram interval logs)
        Hist(hist),
        /// Check client traces for violations of the order's guarantees
        Verify(verify),
        /// Test the real server and client code under simulated faults
        Sim(sim),
    }
    "For packagers" {
        /// Write man pages, and completions for bash, zsh and fish
        Manual(manual, definition()),
    }
}

/// Ordain puts transactions into one total order without gaps. It has no leader, and loses nothing while a majority of
/// its servers is up.
#[derive(Debug, clap::Parser)]
#[command(name = "ordain", version = VERSION.as_str(), arg_required_else_help = true, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The definition of all commands. The parser has no headings for commands, so their list is laid out here.
fn definition() -> clap::Command {
    fn in_any_case(command: clap::Command) -> clap::Command {
        let takes_words = |arg: &clap::Arg| arg.get_action().takes_values();
        command.mut_args(|arg| if takes_words(&arg) { arg.ignore_case(true) } else { arg }).mut_subcommands(in_any_case)
    }
    let all = in_any_case(Cli::command());
    let groups = commands_by_group(&all);
    all.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}{{after-help}}"
    ))
}

/// The list of commands for the help. Each heading of `GROUPS` takes its number of commands, in their order.
fn commands_by_group(all: &clap::Command) -> String {
    let width = all.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut rows = all.get_subcommands().map(|command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        // Of 80 columns, the name takes `width`, with two spaces on each side.
        let lines = out::wrap(&about, 80 - (width + 4));
        format!("  {:width$}  {}\n", command.get_name(), lines.join(&format!("\n{:width$}    ", "")))
    });
    let mut groups = String::new();
    for (heading, count) in GROUPS {
        let commands: String = rows.by_ref().take(*count).collect();
        groups += &format!("{heading}:\n{commands}\n");
    }
    groups
}

fn parse_arguments() -> Result<Cli, clap::Error> {
    // Laying out the examples costs more than most commands, and only help shows them. Help comes as an error.
    let with_examples = |_| manual::examples::for_pasting(definition()).try_get_matches();
    let matches = definition().try_get_matches().or_else(with_examples)?;
    Cli::from_arg_matches(&matches)
}

/// What `ordain --version` says after the name.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let wire = ordain_wire::VERSION;
    let stats = ordain_stats::LAYOUT_VERSION;
    let commit = Commit::own().hash().unwrap_or_else(|| "unknown".to_owned());
    format!("{} (wire {wire}, stats file {stats}), commit {commit}", env!("CARGO_PKG_VERSION"))
});

const AFTER_HELP: &str = "Example:
  ordain init d && ordain config check d/ordain.toml

The help of each command refers to pages of the manual under docs/. The package installs these pages in \
/usr/share/doc/ordain.

Exit status: 0 success; 1 a check failed, or a request was refused; 2 invalid usage or configuration; 69 no quorum, no \
answer in time, or another temporary failure; 77 permission denied.";

/// Like [`main`], for a program that was built from the commit with this hash. Any other text means that it is unknown.
pub fn main_at(commit: &str) -> ExitCode {
    signals::survive_file_size_limit();
    Commit::set(commit);
    main()
}

/// Runs the command line of this process; returns its exit status.
pub fn main() -> ExitCode {
    // Before all else, so that SIGHUP does not end a server that is starting.
    if std::env::args_os().nth(1).is_some_and(|command| command == "serve") {
        // If this fails, `serve` tries again and reports it.
        let _ = ordain_server::supervisor::sighup::catch();
    }
    let cli = match parse_arguments() {
        Ok(cli) => cli,
        Err(error) => {
            let (name, _) = command(std::env::args_os().skip(1));
            return refused(&guided(error), &name);
        }
    };
    core_dumps::forbid();
    match cli.command.run() {
        Ok(code) => code,
        Err(error) => {
            if error.cause::<NoConfig>().is_some() {
                let (name, takes_key) = command(std::env::args_os().skip(1));
                let or = if takes_key {
                    ". To connect without a configuration file, pass --servers <HOST:PORT,...> and --key <FILE>, or \
                     set ORDAIN_SERVERS and ORDAIN_KEY"
                } else {
                    ""
                };
                out::error(format_args!("ordain: {error}{or}; see `{name} --help`"));
            } else if error.cause::<Unchosen>().is_some() {
                out::error_lines(format_args!("ordain: {error}"));
            } else if !error.is_silent() {
                out::error(format_args!("ordain: {error}"));
            }
            error.status().into()
        }
    }
}

/// Suggests our name for a command that other programs have; the parser's own suggestions go by spelling and miss it.
fn guided(mut error: clap::Error) -> clap::Error {
    let tried = error.get(ContextKind::InvalidSubcommand);
    let meant = match tried.map(ToString::to_string).as_deref() {
        Some("start" | "run") => "serve",
        Some("version") => "--version",
        Some("completion" | "completions") => "manual",
        _ => return error,
    };
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(vec![meant.to_owned()]));
    error
}

/// Prints the parser's own output: help and version to stdout; an error as one line on stderr.
fn refused(error: &clap::Error, command: &str) -> ExitCode {
    let text = error.render().to_string();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => match out::text(text) {
            Ok(()) => ExitCode::SUCCESS,
            Err(broken) => Error::from(broken).status().into(),
        },
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            out::notes(text.trim_end());
            Status::Usage.into()
        }
        _ => {
            let list = if std::env::args_os().any(|word| word.as_encoded_bytes().ends_with(b",")) { LIST } else { "" };
            out::error(format_args!("ordain: {}{list}", one_line(&text, command)));
            Status::Usage.into()
        }
    }
}

/// Hint added to an error if an argument ends with a comma: a shell splits `--hosts a, b, c` into four words.
const LIST: &str = "; a list must be a single argument, so write a,b,c without spaces, or put quotes around it";

/// The longest command that the arguments begin with, such as `ordain config show`, and whether it takes `--key`.
fn command(words: impl Iterator<Item = OsString>) -> (String, bool) {
    let mut all = Cli::command();
    all.build();
    let mut deepest = &all;
    let mut name = "ordain".to_owned();
    for word in words {
        let Some(next) = deepest.find_subcommand(&word) else { break };
        deepest = next;
        name = format!("{name} {}", word.display());
    }
    (name, deepest.get_arguments().any(|flag| flag.get_long() == Some("key")))
}

/// The parser's message of several paragraphs as one line: the mistake, the tip, and where to read on.
fn one_line(text: &str, command: &str) -> String {
    let (message, _) = text.split_once("Usage: ").unwrap_or((text, ""));
    let message = message.split("For more information").next().unwrap_or(message);
    let words: Vec<&str> = message.split_whitespace().collect();
    let message = words.join(" ");
    let message = message.strip_prefix("error: ").unwrap_or(&message).replace(" tip: ", "; tip: ");
    format!("{message}; see `{command} --help`")
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn help_lists_every_command_once_under_its_heading() {
        let help = definition().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            assert_eq!(help.matches(&format!("\n  {} ", command.get_name())).count(), 1, "{help}");
        }
        assert!(help.contains("For operators:\n  init ") && help.contains("For testers:\n  load "), "{help}");
    }

    #[test]
    fn command_table_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_an_example() {
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Example"), "`{}` has no example in its help", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn help_names_only_pages_that_exist() {
        fn check(command: &clap::Command) {
            let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for word in help.split_whitespace().filter(|word| word.starts_with("docs/")) {
                let page = word.trim_end_matches(['.', ',', ';']);
                assert!(root.join(page).exists(), "the help of `{}` names {page}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn start_and_run_suggest_serve() {
        for word in ["start", "run"] {
            let line = guided(Cli::try_parse_from(["ordain", word]).unwrap_err()).render().to_string();
            assert!(line.contains("'serve'") && !line.contains("'status'"), "{line}");
        }
    }

    #[test]
    fn a_usage_error_is_one_line() {
        for args in [&["ordain", "keygen"][..], &["ordain", "kegen"], &["ordain", "keygen", "--bogus"]] {
            let (command, _) = command(args[1..].iter().map(OsString::from));
            let line = one_line(&Cli::try_parse_from(args).unwrap_err().render().to_string(), &command);
            assert!(!line.contains('\n') && line.contains("--help`"), "{line}");
        }
    }
}
