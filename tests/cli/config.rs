//! The commands that make and check configurations and keys, run as users run them: texts and exit statuses.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use ordain_server::launch::Ports;

/// The result of one run of the binary.
pub(super) struct Run {
    pub(super) status: i32,
    pub(super) out: String,
    err: String,
}

pub(super) fn ordain(dir: &Path, args: &[&str]) -> Run {
    run_of(Command::new(env!("CARGO_BIN_EXE_ordain")).current_dir(dir).args(args))
}

fn run_of(command: &mut Command) -> Run {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Run { status: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
}

/// Runs a command that must fail with `status`, an empty stdout, and one line that contains all of `parts`.
#[track_caller]
pub(super) fn refused(dir: &Path, args: &[&str], status: i32, parts: &[&str]) {
    let run = ordain(dir, args);
    assert_eq!((run.status, run.out.as_str()), (status, ""), "{args:?}: {}", run.err);
    assert_eq!(run.err.lines().count(), 1, "{args:?}: not one line: {}", run.err);
    for part in parts {
        assert!(run.err.contains(part), "{args:?}: `{part}` is not in: {}", run.err);
    }
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

/// A fresh cluster in `d`.
fn cluster() -> tempfile::TempDir {
    let dir = scratch();
    assert_eq!(ordain(dir.path(), &["init", "d"]).status, 0);
    dir
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn init_writes_a_cluster_that_checks_out() {
    let dir = scratch();
    let run = ordain(dir.path(), &["init", "a/d", "--servers", "5", "--base-port", "7300"]);
    assert_eq!((run.status, run.out.as_str()), (0, "a/d/ordain.toml\na/d/cluster.key\n"), "{}", run.err);
    assert_eq!(mode(&dir.path().join("a/d/cluster.key")), 0o600);
    let check = ordain(dir.path(), &["config", "check", "a/d/ordain.toml"]);
    assert_eq!(
        (check.status, check.out.as_str()),
        (0, "a/d/ordain.toml: ok: 5 servers, auth keyed, journal on\n"),
        "{}",
        check.err
    );
    let text = fs::read_to_string(dir.path().join("a/d/ordain.toml")).unwrap();
    for port in 7300..7310 {
        assert!(text.contains(&format!("_port = {port}\n")), "{port}");
    }
}

#[test]
fn init_over_hosts_gives_each_the_same_ports() {
    let dir = scratch();
    assert_eq!(ordain(dir.path(), &["init", "d", "--hosts", "10.0.0.1,10.0.0.2,db-3"]).status, 0);
    let text = fs::read_to_string(dir.path().join("d/ordain.toml")).unwrap();
    assert_eq!(text.matches("peer_port = 7100\nclient_port = 7101\n").count(), 3);
    assert!(text.contains("host = \"db-3\"") && text.contains("# profile = \"standard\""));
}

#[test]
fn init_turns_the_journal_on_unless_told_otherwise_and_says_so() {
    for (flags, is_on) in [
        ("--servers 3", true),
        ("--servers 3 --no-journal", false),
        ("--hosts ::1", true),
        ("--hosts 10.0.0.1,10.0.0.2,10.0.0.3 --development", true),
        ("--hosts 10.0.0.1,10.0.0.2,10.0.0.3", true),
        ("--hosts 10.0.0.1,10.0.0.2,10.0.0.3 --no-journal", false),
        ("--journal", true),
    ] {
        let dir = scratch();
        let run = ordain(dir.path(), &["init", "d"].into_iter().chain(flags.split(' ')).collect::<Vec<_>>());
        let said = if is_on { "The journal is on: " } else { "The journal is off: " };
        assert!(run.status == 0 && run.err.contains(said), "{flags}: {}", run.err);
        let check = |more: &[&str]| ordain(dir.path(), &[&["config", "check", "d/ordain.toml"], more].concat()).out;
        assert_eq!(check(&[]).ends_with(", journal on\n"), is_on, "{flags}");
        assert!(check(&["--set", "journal.on=false"]).ends_with("auth keyed\n"), "{flags}");
    }
    refused(scratch().path(), &["init", "d", "--journal", "--no-journal"], 2, &["cannot be used with"]);
}

#[test]
fn init_gives_real_hosts_the_production_settings_unless_it_is_asked_for_development() {
    let keys = ["encryption", "bootstrap", "read.allowed", "write.allowed", "act.allowed", "admin.allowed"];
    let safe = ["required", "manual", "none", "none", "none", "none"];
    let open = ["off", "auto", "all", "all", "inherit", "inherit"];
    for (flags, values, metrics_port) in [
        ("--hosts 10.0.0.1", safe, 9464),
        ("--hosts db-1,db-2,db-3 --production", safe, 9464),
        ("--hosts 10.0.0.1 --development", open, 9464),
        ("--production", safe, 0),
        ("--hosts localhost,127.0.0.2,127.0.0.3", open, 0),
    ] {
        let dir = scratch();
        assert_eq!(
            ordain(dir.path(), &["init", "d"].into_iter().chain(flags.split(' ')).collect::<Vec<_>>()).status,
            0
        );
        let shown = ordain(dir.path(), &["config", "show", "d/ordain.toml"]).out;
        let lines = keys.iter().zip(values).map(|(key, value)| format!("{key} = \"{value}\""));
        for line in lines.chain([format!("metrics.port = {metrics_port} "), "metrics.listen = \"loopback\"".to_owned()])
        {
            assert!(shown.contains(&line), "{flags}: {line} is not in {shown}");
        }
        assert_eq!(ordain(dir.path(), &["config", "check", "d/ordain.toml"]).status, 0, "{flags}");
    }
    refused(scratch().path(), &["init", "d", "--production", "--development"], 2, &["cannot be used with"]);
}

#[test]
fn keygen_refuses_the_names_that_have_rights_of_their_own() {
    let dir = cluster();
    for (name, fix) in [("local", "choose another name"), ("monitor:nagios", "--monitor nagios")] {
        refused(dir.path(), &["keygen", "--config", "d/ordain.toml", "--client", name, "a.key"], 2, &[fix]);
        assert!(!dir.path().join("a.key").exists());
    }
}

#[test]
fn check_covers_the_journal() {
    let dir = cluster();
    let check = ["config", "check", "d/ordain.toml"];
    for (setting, part) in [
        ("journal.size=4KiB", "expected 1MiB to"),
        ("journal.patience=forever", "expected never, or"),
        ("journal.dir=j", "would share this directory"),
        ("journal.dir=ordain.toml/{id}", "d/ordain.toml is a file"),
    ] {
        refused(dir.path(), &[&check[..], &["--set", setting]].concat(), 2, &[part]);
    }
    let small = ["--set", "journal.size=10", "--set", "ledger.profile=laptop"];
    refused(dir.path(), &[&check[..], &small].concat(), 2, &["the default is \"16MiB\""]);
    let file = dir.path().join("d/ordain.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("# on = true", "on = true")).unwrap();
    refused(dir.path(), &check, 2, &["the nearest known key is `journal.on`"]);
    fs::write(&file, text + "[journal]\ndir = \"/mnt/j\"\n").unwrap();
    refused(
        dir.path(),
        &check,
        2,
        &["servers 1 and 2 are on the same host and would share this directory", "journal-{id}"],
    );
}

#[test]
fn init_refuses_what_cannot_be() {
    let dir = cluster();
    refused(dir.path(), &["init", "d"], 2, &["d/ordain.toml: already exists and was not overwritten"]);
    fs::remove_file(dir.path().join("d/ordain.toml")).unwrap();
    let key = fs::read(dir.path().join("d/cluster.key")).unwrap();
    refused(dir.path(), &["init", "d"], 2, &["d/cluster.key: already exists"]);
    assert_eq!(fs::read(dir.path().join("d/cluster.key")).unwrap(), key);
    assert!(!dir.path().join("d/ordain.toml").exists());
    refused(dir.path(), &["init", "e", "--servers", "2"], 2, &["must have 1, 3, 5 or 7 servers, not 2"]);
    refused(dir.path(), &["init", "e", "--hosts", "a,b"], 2, &["servers, not 2"]);
    refused(dir.path(), &["init", "e", "--hosts", "a,,b"], 2, &["--hosts: ''"]);
    refused(
        dir.path(),
        &["init", "e", "--base-port", "65531"],
        2,
        &["ports up to 65536; choose a base port from 1 to 65530"],
    );
    refused(dir.path(), &["init", "e", "--base-port", "70000"], 2, &["--base-port", "--help"]);
    refused(dir.path(), &["init", "e", "--servers", "3", "--hosts", "a"], 2, &["cannot be used with"]);
    refused(dir.path(), &["init"], 2, &["<DIR>", "`ordain init --help`"]);
    assert!(!dir.path().join("e").exists());
    fs::write(dir.path().join("file"), "").unwrap();
    refused(dir.path(), &["init", "file/d"], 2, &["file/d: "]);
}

#[test]
fn check_tells_every_fault_with_file_line_range_and_fix() {
    let dir = cluster();
    let file = dir.path().join("d/ordain.toml");
    let text = fs::read_to_string(&file).unwrap();
    let text = text.replace("# payload = 1472", "payload = 9000") + "[broadcast]\nbeet = \"10ms\"\n";
    fs::write(&file, &text).unwrap();
    let line = |part: &str| text.lines().position(|line| line.contains(part)).unwrap() + 1;
    let run = ordain(dir.path(), &["config", "check", "d/ordain.toml"]);
    assert_eq!((run.status, run.out.as_str(), run.err.lines().count()), (2, "", 2), "{}", run.err);
    let payload = format!("d/ordain.toml:{}: wire.payload = 9000: expected 592 to 8972", line("payload = 9000"));
    let beat = format!(
        "d/ordain.toml:{}: unknown key `broadcast.beet`; the nearest known key is `broadcast.beat`",
        line("beet")
    );
    assert!(run.err.contains(&payload) && run.err.contains("the default is 1472"), "{}", run.err);
    assert!(run.err.contains(&beat), "{}", run.err);
    refused(
        dir.path(),
        &["config", "show", "d/ordain.toml"],
        2,
        &["(and 1 more; `ordain config check FILE` lists all errors)"],
    );
}

/// If each key cost a pass over the file or over the known keys, this would take many minutes.
#[test]
fn check_of_a_file_full_of_unknown_keys_names_the_first_ones() {
    let dir = scratch();
    let many: String = (0..90_000).map(|number| format!("k{number}=1\n")).collect();
    fs::write(dir.path().join("many.toml"), format!("{}=1\n{many}", "k".repeat(100_000))).unwrap();
    let run = ordain(dir.path(), &["config", "check", "many.toml"]);
    assert!(run.status == 2 && run.err.contains("many.toml:50: unknown key `k48`") && !run.err.contains("`k49`"));
}

#[test]
fn frames_that_are_too_small_for_the_longest_data_are_enlarged() {
    let dir = cluster();
    let run = ordain(dir.path(), &["config", "check", "d/ordain.toml", "--set", "ledger.frames=1MiB"]);
    assert_eq!(run.status, 0, "{}", run.err);
    let frames_kib = |set: &[&str]| {
        let set: Vec<_> = set.iter().map(|setting| (*setting).to_owned()).collect();
        let config = ordain_config::Config::load(&dir.path().join("d/ordain.toml"), &set).unwrap();
        config.frame_memory().div_ceil(1 << 10)
    };
    assert_eq!(frames_kib(&["ledger.frames=1MiB"]), 1097);
    assert_eq!(frames_kib(&["ledger.frames=1MiB", "write.data_max=32000"]), 1024);
    assert_eq!(frames_kib(&["ledger.frames=2MiB"]), 2048);
}

/// Any unambiguous spelling of a value is accepted; otherwise the error explains the format, not the range.
#[test]
fn values_are_read_as_people_write_them() {
    let dir = cluster();
    let set = |setting: &str| ordain(dir.path(), &["config", "show", "d/ordain.toml", "--set", setting]);
    for (setting, shown) in [
        ("bound.ceil=0.5s", "bound.ceil = \"500ms\""),
        ("broadcast.omega=5µs", "broadcast.omega = \"5us\""),
        ("broadcast.beat=20MS", "broadcast.beat = \"20ms\""),
        ("ledger.frames=1GB", "ledger.frames = 1000000000"),
        ("ledger.sessions=20k", "ledger.sessions = 20000"),
        ("ledger.profile=Standard", "ledger.profile = \"standard\""),
        ("engine.fifo=yes", "engine.fifo = true"),
        ("Engine.FIFO='1'", "engine.fifo = true"),
        ("read.allowed=ALL", "read.allowed = \"all\""),
    ] {
        let run = set(setting);
        assert_eq!(run.status, 0, "{setting}: {}", run.err);
        assert!(run.out.contains(shown), "{setting}: no `{shown}` in {}", run.out);
    }
    for (setting, part) in [
        ("bound.ceil=5", "the unit is missing: write 5s or 5ms"),
        ("ledger.frames=64M", "write MiB (1024 KiB) or MB (1000 kB)"),
        ("ledger.sessions=16,384", "comma"),
        ("server.1.host=10.0.0.1:7100", "the host must not include a port"),
    ] {
        refused(dir.path(), &["config", "check", "d/ordain.toml", "--set", setting], 2, &[part]);
    }
    assert_eq!(ordain(dir.path(), &["init", "e", "--hosts", "a, b,  c"]).status, 0);
    assert_eq!(ordain(dir.path(), &["init", "g", "--hosts", "a, b,  c,"]).status, 0);
    refused(
        dir.path(),
        &["init", "f", "--hosts", "127.0.0.1,10.0.0.2,10.0.0.3"],
        2,
        &["127.0.0.1 is a loopback address"],
    );
    assert_eq!(ordain(dir.path(), &["init", "v6", "--hosts", "fd00::1,fd00::2,fd00::3"]).status, 0);
    assert!(fs::read_to_string(dir.path().join("v6/ordain.toml")).unwrap().contains("\npayload = 1452"));
    refused(
        dir.path(),
        &["init", "f", "--hosts", "a,", "b,", "c"],
        2,
        &["a list must be a single argument, so write a,b,c"],
    );
}

#[test]
fn a_right_is_written_into_a_file_in_utf_16_but_not_beneath_a_variable() {
    let dir = scratch();
    assert_eq!(ordain(dir.path(), &["init", "d", "--production"]).status, 0);
    let path = dir.path().join("d/ordain.toml");
    let text = format!("\u{feff}{}", fs::read_to_string(&path).unwrap().replace('\n', "\r\n"));
    fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let keygen = || {
        let mut keygen = Command::new(env!("CARGO_BIN_EXE_ordain"));
        keygen.current_dir(&dir).env("ORDAIN_CONFIG", "\"d/ordain.toml\"");
        keygen.args(["keygen", "--client", "app", "--write", "7,8,", "--read", "ALL", "app.key"]);
        keygen
    };
    let overridden = run_of(keygen().env("ORDAIN_SET_WRITE_ALLOWED", "none"));
    assert!(overridden.status == 2 && overridden.err.contains("by ORDAIN_SET_WRITE_ALLOWED"), "{}", overridden.err);
    assert_eq!(run_of(&mut keygen()).status, 0);
    let shown = ordain(dir.path(), &["config", "show", "d/ordain.toml"]).out;
    assert!(shown.contains("write.allowed = \"app=7+8\"") && shown.contains("read.allowed = \"app=all\""), "{shown}");
}

/// Control characters in names, files or arguments never reach the terminal.
#[test]
fn control_characters_are_shown_and_not_sent() {
    let dir = cluster();
    let mut text = fs::read_to_string(dir.path().join("d/ordain.toml")).unwrap();
    text.push_str("\"\\u001b[31mred\\nline\" = 1\n");
    fs::write(dir.path().join("d/odd.toml"), text).unwrap();
    fs::copy(dir.path().join("d/ordain.toml"), dir.path().join("\u{1b}[31m.toml")).unwrap();
    for args in [
        &["config", "check", "d/odd.toml"][..],
        &["config", "check", "d/ordain.toml", "--set", "\u{1b}[31mx=1"],
        &["config", "show", "\u{1b}[31m.toml", "--json"],
        &["init", "\u{1b}[31m"],
        &["init", "x", "--hosts", "\u{1b}[31mx,b,c"],
        &["init", "x", "--\u{1b}[31m"],
        &["\u{9b}31m"],
        &["verify", "\u{1b}[31mx"],
    ] {
        let run = ordain(dir.path(), args);
        let both = run.out + &run.err;
        assert!(!both.contains(|c: char| c.is_control() && c != '\n'), "{args:?}: {both:?}");
        // The command-line parser strips them; everything else escapes them.
        let is_parsers = args.len() == 1 || args[args.len() - 1].starts_with("--\u{1b}");
        assert!(is_parsers || both.contains("\\u001b[31m"), "{args:?}: {both:?}");
    }
}

/// A size that is allowed but too large for this host is refused with the setting's name.
#[test]
fn sizes_that_a_host_cannot_have_are_refused_by_their_settings() {
    let dir = scratch();
    let _ports = init_on_free_ports(dir.path());
    let serve = |set| ["serve", "--config", "d/ordain.toml", "--id", "1", "--set=journal.on=false", "--set", set];
    refused(dir.path(), &serve("engine.send_buffers=32768"), 2, &["engine.send_buffers = 32768"]);
    let text = "ulimit -v 2000000; exec \"$0\" \"$@\"";
    let program = env!("CARGO_BIN_EXE_ordain");
    let more = serve("ledger.retain_parts=1073741824");
    let output = run_of(Command::new("sh").current_dir(dir.path()).args(["-c", text, program]).args(more));
    assert_eq!(output.status, 2, "{}", output.err);
    let told = output.err.lines().last().unwrap_or_default();
    assert!(told.contains("ledger.retain_parts alone needs") && told.contains("ulimit -v"), "{told}");
}

/// Configures one server in `d`. No other test gets its ports until the result is dropped.
fn init_on_free_ports(dir: &Path) -> Ports {
    let ports = Ports::reserve().unwrap();
    let first = ports.first().to_string();
    assert_eq!(ordain(dir, &["init", "d", "--servers", "1", "--base-port", &first]).status, 0);
    ports
}

/// The log is written to a terminal as to a file: `script` gives it one.
#[test]
fn server_logs_to_a_terminal() {
    let dir = scratch();
    let _ports = init_on_free_ports(dir.path());
    let serve = "serve --config d/ordain.toml --id 1 --set engine.send_buffers=32768";
    let command = format!("{} {serve}", env!("CARGO_BIN_EXE_ordain"));
    let output = run_of(Command::new("script").current_dir(dir.path()).args(["-qec", &command, "/dev/null"]));
    assert_eq!(output.status, 2, "{}{}", output.out, output.err);
    assert!(output.out.contains("engine.send_buffers = 32768") && !output.out.contains("panicked"), "{}", output.out);
}

#[test]
fn check_refuses_files_that_are_no_configuration() {
    let dir = cluster();
    refused(
        dir.path(),
        &["config", "check", "none.toml"],
        2,
        &["none.toml: no such configuration", "`ordain init DIR`"],
    );
    refused(dir.path(), &["config", "check", "d"], 2, &["d: cannot be read: it is a directory", "d/ordain.toml"]);
    pipe(&dir.path().join("pipe"));
    refused(
        dir.path(),
        &["config", "check", "pipe"],
        2,
        &["pipe: this is a pipe, but a regular file is needed; specify the"],
    );
    refused(dir.path(), &["config", "check", "/dev/zero"], 2, &["/dev/zero: this is a device, but"]);
    refused(dir.path(), &["config", "check", "d/cluster.key"], 2, &["d/cluster.key:1: not valid TOML"]);
    fs::write(dir.path().join("bytes"), [0xff, 0xfe, 0]).unwrap();
    refused(dir.path(), &["config", "check", "bytes"], 2, &["bytes: cannot be read: it is not text"]);
    fs::write(dir.path().join("empty"), "").unwrap();
    refused(dir.path(), &["config", "check", "empty"], 2, &["must have 1, 3, 5 or 7 servers, not 0"]);
    fs::write(dir.path().join("long"), "# ".repeat(600_000)).unwrap();
    refused(dir.path(), &["config", "check", "long"], 2, &["larger than 1048576 bytes"]);
}

#[test]
fn check_looks_at_the_key() {
    let dir = cluster();
    let key = dir.path().join("d/cluster.key");
    let check = |status, parts: &[&str]| refused(dir.path(), &["config", "check", "d/ordain.toml"], status, parts);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    check(2, &["d/cluster.key: mode 0644 gives other users access", "`chmod 600 d/cluster.key`"]);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(&key, "abc\n").unwrap();
    check(2, &["d/cluster.key: the key has 3 characters, but must have 64"]);
    fs::write(&key, "abxy\n").unwrap();
    check(2, &["d/cluster.key: character 3 is not a hexadecimal digit"]);
    fs::write(&key, [0xff; 32]).unwrap();
    check(2, &["d/cluster.key: not a key file"]);
    fs::write(&key, "").unwrap();
    check(2, &["0 characters"]);
    fs::remove_file(&key).unwrap();
    check(2, &["d/cluster.key: no such key file", "`ordain keygen d/cluster.key`"]);
}

#[test]
fn auth_none_is_warned_about() {
    let dir = cluster();
    let run = ordain(dir.path(), &["config", "check", "d/ordain.toml", "--set", "auth=none"]);
    assert_eq!((run.status, run.out.as_str()), (0, "d/ordain.toml: ok: 3 servers, auth none, journal on\n"));
    assert!(run.err.contains("warning") && run.err.contains("forge"), "{}", run.err);
    refused(
        dir.path(),
        &["config", "check", "d/ordain.toml", "--set", "auth=no"],
        2,
        &["--set: auth = \"no\": expected keyed or none"],
    );
}

#[test]
fn show_is_a_configuration_with_origins() {
    let dir = cluster();
    let run = ordain(
        dir.path(),
        &["config", "show", "d/ordain.toml", "--set", "broadcast.beat=5ms", "--set", "server.2.client_port=7200"],
    );
    assert_eq!((run.status, run.err.as_str()), (0, ""));
    let has = |key: &str, rest: &str| {
        let line = run.out.lines().find(|line| line.starts_with(key)).unwrap();
        assert!(line.ends_with(rest), "{line}");
    };
    has("broadcast.beat = \"5ms\"", "# time; --set");
    has("broadcast.omega = \"100us\"", "# time; default");
    has("ledger.retain_entries = 200000", "# entries; profile");
    assert!(run.out.contains("client_port = 7200\n"));
    fs::write(dir.path().join("d/shown.toml"), &run.out).unwrap();
    let check = ordain(dir.path(), &["config", "check", "d/shown.toml"]);
    assert_eq!(check.status, 0, "{}", check.err);
}

#[test]
fn show_json_is_one_object() {
    let dir = cluster();
    let run = ordain(dir.path(), &["config", "show", "d/ordain.toml", "--json"]);
    let shown: serde_json::Value = serde_json::from_str(&run.out).unwrap();
    assert_eq!(shown["settings"]["wire.payload"]["value"], "1472");
    assert_eq!(shown["settings"]["wire.payload"]["origin"], "default");
    assert_eq!(shown["servers"][2]["client_port"], 7105);
    assert_eq!(run.out.lines().count(), 1);
}

#[test]
fn keygen_makes_private_keys_and_overwrites_none() {
    let dir = scratch();
    assert_eq!(ordain(dir.path(), &["keygen", "k"]).status, 0);
    assert_eq!(mode(&dir.path().join("k")), 0o600);
    let key = fs::read_to_string(dir.path().join("k")).unwrap();
    assert!(key.len() == 65 && key.trim_end().bytes().all(|byte| byte.is_ascii_hexdigit()), "{}", key.len());
    assert_eq!(ordain(dir.path(), &["keygen", "k2"]).status, 0);
    assert_ne!(fs::read_to_string(dir.path().join("k2")).unwrap(), key);
    refused(dir.path(), &["keygen", "k"], 2, &["k: already exists and was not overwritten"]);
    refused(dir.path(), &["keygen", "none/k"], 2, &["none/k: "]);
}

#[test]
fn mistakes_on_the_command_line_are_one_line() {
    let dir = scratch();
    refused(dir.path(), &["inti", "d"], 2, &["unrecognized subcommand 'inti'", "'init'", "--help"]);
    refused(dir.path(), &["init", "d", "--serves", "3"], 2, &["'--serves'", "'--servers'"]);
    refused(dir.path(), &["config", "show"], 2, &["<FILE>", "`ordain config show --help`"]);
    refused(dir.path(), &["config", "check", "x", "--set"], 2, &["--set"]);
}

#[test]
fn help_and_version_are_results() {
    let dir = scratch();
    let version = ordain(dir.path(), &["--version"]);
    assert_eq!(version.status, 0);
    assert!(version.out.starts_with(concat!("ordain ", env!("CARGO_PKG_VERSION"), " (wire ")), "{}", version.out);
    for args in [
        &["--help"][..],
        &["init", "--help"],
        &["config", "--help"],
        &["config", "show", "--help"],
        &["keygen", "--help"],
    ] {
        let help = ordain(dir.path(), args);
        assert_eq!((help.status, help.err.as_str()), (0, ""), "{args:?}");
        assert!(help.out.contains("Example"), "{args:?}");
    }
    assert_eq!(ordain(dir.path(), &[]).status, 2);
}

#[test]
fn closed_pipe_is_no_error() {
    let dir = cluster();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ordain"));
    command.current_dir(dir.path()).args(["config", "show", "d/ordain.toml"]).stdout(writer).stderr(Stdio::piped());
    let output = command.spawn().unwrap().wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr), (Some(0), Vec::new()));
    let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_ordain"));
    command.current_dir(dir.path()).args(["config", "show", "d/ordain.toml"]).stdout(full).stderr(Stdio::piped());
    let output = command.spawn().unwrap().wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("stdout: "));
}

#[test]
fn principals_get_keys_of_their_own() {
    let dir = cluster();
    let derive = |name: &str, out: &str| {
        let run = ordain(dir.path(), &["keygen", "--client", name, "--config", "d/ordain.toml", out]);
        assert_eq!((run.status, run.out.as_str()), (0, ""), "{}", run.err);
        assert_eq!(mode(&dir.path().join(out)), 0o600);
        fs::read_to_string(dir.path().join(out)).unwrap()
    };
    let key = |text: &str| text.lines().find_map(|line| line.strip_prefix("key = ").map(str::to_owned)).unwrap();
    let a = derive("a", "a.key");
    let again = derive("a", "a2.key");
    let b = derive("b", "b.key");
    assert!(a.contains("name = a\n") && b.contains("name = b\n"));
    assert_eq!(key(&a), key(&again));
    assert_ne!(key(&a), key(&b));
    assert!(!fs::read_to_string(dir.path().join("d/cluster.key")).unwrap().contains(&key(&a)));
}

#[test]
fn participants_get_a_key_with_each_principal() {
    let dir = cluster();
    let derive = |name: &str, participant: &str, out: &str| {
        let who = ["keygen", "--client", name, "--participant", participant];
        let run = ordain(dir.path(), &[&who[..], &["--config", "d/ordain.toml", out]].concat());
        assert_eq!((run.status, run.out.as_str()), (0, ""), "{}", run.err);
        assert_eq!(mode(&dir.path().join(out)), 0o600);
        fs::read_to_string(dir.path().join(out)).unwrap()
    };
    let texts = [derive("a", "12", "1"), derive("a", "13", "2"), derive("b", "12", "3"), derive("a", "12", "4")];
    assert!(texts[0].contains("name = a\nparticipant = 12\nkey = "), "{}", texts[0]);
    assert!(texts[0] != texts[1] && texts[0].replace("= a", "= b") != texts[2] && texts[0] == texts[3]);
    let key = |text: &str| text.lines().find_map(|line| line.strip_prefix("key = ").map(str::to_owned)).unwrap();
    assert!(key(&texts[0]) != key(&texts[1]) && key(&texts[0]) != key(&texts[2]));
    refused(dir.path(), &["keygen", "--participant", "12", "out.key"], 2, &["--client"]);
    let target = ["order", "--servers", "127.0.0.1:7", "--participants", "1", "--key", "1"];
    refused(dir.path(), &target, 2, &["only verifies forwarded transactions, and cannot be used to connect"]);
}

/// Makes a named pipe without a writer, so that an ordinary open for reading blocks for ever.
fn pipe(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().unwrap().success());
}

#[test]
fn key_that_is_no_regular_file_or_has_a_second_line_is_refused() {
    let dir = cluster();
    pipe(&dir.path().join("pipe"));
    fs::create_dir(dir.path().join("dir")).unwrap();
    let order = ["order", "--servers", "127.0.0.1:7101", "--participants", "1", "--key"];
    for (name, what) in [("pipe", "a pipe"), ("dir", "a directory"), ("/dev/zero", "a device")] {
        let part = format!("{name}: this is {what}, but a regular file is needed");
        refused(dir.path(), &[&order[..], &[name]].concat(), 2, &[&part]);
        let set = format!("key=../{name}");
        let set = if name.starts_with('/') { format!("key={name}") } else { set };
        let serve = ["serve", "--config", "d/ordain.toml", "--id", "1", "--set", &set];
        refused(dir.path(), &serve, 2, &[&format!("{what}, but a regular file is needed")]);
        let order = ["order", "--participants", "1", "--config", name];
        refused(dir.path(), &order, 2, &[&format!("{name}: "), what]);
    }
    let file = dir.path().join("d/cluster.key");
    let key = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("{key}{key}")).unwrap();
    let order = ["order", "--participants", "1", "--config", "d/ordain.toml"];
    refused(
        dir.path(),
        &order,
        2,
        &["d/cluster.key:2: unexpected line: a cluster key must be a single line; remove the line"],
    );
}

#[test]
fn principals_keys_need_a_good_name_and_a_cluster_key() {
    let dir = cluster();
    let config = ["--config", "d/ordain.toml", "out.key"];
    let refuse = |name: &str, parts: &[&str]| {
        refused(dir.path(), &[&["keygen", "--client", name][..], &config].concat(), 2, parts)
    };
    refuse("a b", &["position 1", "A-Z a-z 0-9 . _ -"]);
    refuse("", &["1 to 32 characters"]);
    refuse(&"x".repeat(33), &["1 to 32 characters, but it has 33"]);
    refused(dir.path(), &["keygen", "--client", "a", "out.key"], 2, &["--config"]);
    refused(
        dir.path(),
        &["keygen", "--client", "a", "--config", "none.toml", "out.key"],
        2,
        &["none.toml: no such configuration"],
    );
    fs::remove_file(dir.path().join("d/cluster.key")).unwrap();
    refuse("a", &["d/cluster.key: no such key file"]);
    assert!(!dir.path().join("out.key").exists());
}

#[test]
fn load_with_more_clients_than_a_key_may_have_is_warned_at_once() {
    let dir = cluster();
    let load = ["load", "--config", "d/ordain.toml", "--rate", "10", "--duration", "100ms", "--timeout", "100ms"];
    let run = ordain(dir.path(), &[&load[..], &["--clients", "20", "--set", "ledger.sessions_per_key=10"]].concat());
    assert!(run.err.contains("--clients 20 is more than ledger.sessions_per_key = 10"), "{}", run.err);
    assert_eq!(run.status, 69, "nobody is there: {}", run.err);
    let run = ordain(dir.path(), &load);
    assert!(!run.err.contains("warning"), "{}", run.err);
}

#[test]
fn values_that_are_not_allowed_are_answered_with_what_is() {
    let dir = cluster();
    let order = ["order", "--config", "d/ordain.toml", "--participants"];
    let ordering = |ids: &str, parts: &[&str]| refused(dir.path(), &[&order[..], &[ids]].concat(), 2, parts);
    ordering("", &["whole numbers from 0 to 4294967295", "`ordain order --help`"]);
    ordering("1,1", &["--participants: 1 is named twice"]);
    let many: Vec<String> = (0..65).map(|id: u32| id.to_string()).collect();
    ordering(&many.join(","), &["--participants: 65 ids", "64 at most"]);
    refused(
        dir.path(),
        &["serve", "--config", "d/ordain.toml", "--id", "x"],
        2,
        &["a whole number from 1 to 7", "`ordain serve --help`"],
    );
    refused(dir.path(), &["serve", "--config", "d", "--id", "1"], 2, &["it is a directory"]);
    refused(dir.path(), &["sim", "--schedules", "0"], 2, &["a whole number from 1 to", "`ordain sim --help`"]);
}

#[test]
fn files_that_cannot_be_are_named_with_their_flag_and_a_fix() {
    let dir = cluster();
    let load = ["load", "--config", "d/ordain.toml", "--rate", "10", "--duration", "1s"];
    let fix = "no such file or directory; check the path, and create its directory if necessary";
    for flag in ["--trace", "--hist"] {
        refused(dir.path(), &[&load[..], &[flag, "none/x"]].concat(), 2, &[flag, "none/x: ", fix]);
    }
    refused(dir.path(), &["demo", "--trace", "none/x"], 2, &["--trace none/x: ", fix]);
    refused(dir.path(), &["keygen", "none/k"], 2, &["FILE none/k: ", fix]);
    refused(dir.path(), &["init", "d/ordain.toml/e"], 2, &["DIR d/ordain.toml/e: ", "choose another path"]);
    refused(dir.path(), &["verify", "none"], 2, &["TRACE none: ", "check the path"]);
    refused(dir.path(), &["verify", "d"], 2, &["TRACE d: is a directory"]);
    fs::write(dir.path().join("trace"), "").unwrap();
    refused(dir.path(), &["verify", "trace", "./trace"], 2, &["trace: given twice"]);
}

#[test]
fn help_of_every_command_has_one_layout() {
    let dir = scratch();
    for command in ["demo", "init", "config", "keygen", "serve", "order", "load", "hist", "verify", "sim"] {
        let help = ordain(dir.path(), &[command, "--help"]).out;
        let options = help.split("Options:").nth(1).unwrap_or_default().trim_start_matches('\n');
        let options = options.split("\n\n").next().unwrap();
        assert!(options.contains("--help"), "{command}: options are parted by empty lines: {help}");
    }
}

/// `sim --json` tells how long it took, in simulated time, until all was well again after the faults.
#[test]
fn simulation_tells_how_recovery_times_are_distributed() {
    let dir = scratch();
    let run = ordain(dir.path(), &["sim", "--schedules", "200", "--faults", "all", "--seed", "3", "--json"]);
    let told: serde_json::Value = serde_json::from_str(&run.out).unwrap();
    let of = |key: &str| told["recovery_ms"][key].as_f64().unwrap();
    assert!(told["crashes"].as_u64() > Some(100) && told["violations"] == 0, "{told}");
    assert!(0.0 < of("p50") && of("p50") < of("p90") && of("p90") < of("p99") && of("p99") <= of("max"), "{told}");
}

#[test]
fn a_simulation_that_keeps_going_tells_its_rate() {
    let dir = scratch();
    for faults in ["loss", "services", "standby"] {
        let args = ["sim", "--schedules", "5", "--faults", faults, "--seed", "3", "--keep-going", "--json"];
        let told: serde_json::Value = serde_json::from_str(&ordain(dir.path(), &args).out).unwrap();
        let rate = serde_json::json!({"schedules": 5, "violations": 0, "text": "below 3 in 5", "groups": []});
        assert!(told["rate"] == rate && told["schedules"] == 5, "{told}");
        let run = ordain(dir.path(), &args[..args.len() - 1]);
        assert!(run.status == 0 && run.out.ends_with("\nrate: below 3 in 5 schedules\n"), "{}", run.out);
    }
}

#[test]
fn commands_find_the_configuration_without_a_flag() {
    let dir = cluster();
    let with = |named: &str, args: &[&str]| {
        run_of(Command::new(env!("CARGO_BIN_EXE_ordain")).current_dir(&dir).env("ORDAIN_CONFIG", named).args(args))
    };
    assert_eq!(
        with("d/ordain.toml", &["config", "check"]).out,
        "d/ordain.toml: ok: 3 servers, auth keyed, journal on\n"
    );
    assert_eq!(with("d/ordain.toml", &["keygen", "--client", "a", "a.key"]).status, 0);
    assert_eq!(with("gone.toml", &["config", "check", "d/ordain.toml"]).status, 0, "the argument comes first");
    for command in [
        "config show",
        "keygen --client b b.key",
        "key add",
        "serve --id 1",
        "stop --all",
        "new-instance --id 1",
        "status",
        "status --check",
        "top",
        "order --participants 1",
        "query stream",
        "load --rate 1 --duration 1s",
    ] {
        let run = with("gone.toml", &command.split(' ').collect::<Vec<_>>());
        assert_eq!(run.status, 2, "{command}");
        assert!(run.err.contains("ORDAIN_CONFIG=gone.toml: there is no such file"), "{command}: {}", run.err);
    }
}
