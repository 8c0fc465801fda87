//! A server's files when others touch them: cleaners of old files, logrotate, and root with a strict umask.
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::Span;
use ordain_hist::series::Log;

use crate::support::status::wait_status;
use crate::support::{Cluster, keep_checking, printed, wait_for};
use crate::untested::not_tested;

/// The user of the service.
const SERVICE: u32 = 64_321;
const RESTORED: &str = "removed or damaged, and have been rewritten";

fn state(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.file("state-1").join(name)
}

#[track_caller]
fn order(cluster: &Cluster) {
    cluster.run("order --participants 1").printed();
}

fn truncate(path: &Path) {
    fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
    File::create(path).unwrap();
}

#[ignore = "long"]
#[test]
fn removed_or_emptied_files_are_written_again_with_one_warning_each_time() {
    let mut cluster = Cluster::start(1);
    order(&cluster);
    let [dir, instance, lock, stats] = ["", "instance", "lock", "server-1.stats"].map(|name| state(&cluster, name));
    let whole = fs::read(&instance).unwrap();
    let harms: [(&dyn Fn(), &str); 7] = [
        (&|| fs::remove_file(&instance).unwrap(), ": instance."),
        (&|| truncate(&instance), ": instance."),
        (&|| fs::remove_file(&lock).unwrap(), ": lock."),
        (&|| fs::remove_file(&stats).unwrap(), ": the stats file."),
        (&|| truncate(&stats), ": the stats file."),
        (&|| truncate(&stats), ": the stats file."),
        (&|| fs::remove_dir_all(&dir).unwrap(), ": lock, instance, the stats file."),
    ];
    let warnings =
        || cluster.log(1).lines().filter(|line| line.contains(RESTORED)).map(str::to_owned).collect::<Vec<_>>();
    for (before, (harm, named)) in harms.into_iter().enumerate() {
        cluster.stop(1);
        harm();
        cluster.signal(1, "-CONT");
        let warning = wait_for("a warning", || warnings().get(before).cloned());
        assert!(warning.contains("WARN") && warning.contains(named), "{warning}");
        assert_eq!(fs::read(&instance).unwrap(), whole);
        assert!(File::open(&lock).unwrap().try_lock().is_err());
        order(&cluster);
        wait_status(&cluster, 1, |server| server["n_ordered"] == before + 2);
    }
    keep_checking(Span::millis(1_200), || assert_eq!(warnings().len(), 7));
    assert!(!cluster.log(1).contains("ERROR") && state(&cluster, "server-1.hlog").exists(), "{}", cluster.log(1));
    // A server that stops checks once more.
    fs::remove_file(&instance).unwrap();
    assert!(cluster.terminate(1).success());
    // Without the state that it has saved, only the instance file keeps it from beginning anew.
    fs::remove_dir_all(dir.join("journal")).unwrap();
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "is lost");
}

#[ignore = "long"]
#[test]
fn a_server_that_cannot_write_its_files_again_goes_on_and_retries() {
    let cluster = Cluster::start(1);
    let dir = cluster.file("state-1");
    cluster.stop(1);
    fs::remove_dir_all(&dir).unwrap();
    fs::write(&dir, "in the way").unwrap();
    cluster.signal(1, "-CONT");
    cluster.wait_log(1, "cannot rewrite a missing or damaged file");
    keep_checking(Span::millis(1_200), || order(&cluster));
    fs::remove_file(&dir).unwrap();
    cluster.wait_log(1, RESTORED);
    assert_eq!(cluster.log(1).matches("cannot rewrite a missing or damaged file").count(), 1);
}

/// What logrotate does with `copytruncate`, with `create`, and with `nocreate`.
#[ignore = "long"]
#[test]
fn both_logs_go_on_under_their_names_after_every_kind_of_rotation() {
    let cluster = Cluster::start(1);
    let logs = [state(&cluster, "server-1.hlog"), fs::read_link(format!("/proc/{}/fd/2", cluster.pid(1))).unwrap()];
    let rename = |path: &Path| fs::rename(path, path.with_added_extension("old")).unwrap();
    let create = |path: &Path| {
        rename(path);
        File::create(path).unwrap();
    };
    let rotations: [&dyn Fn(&Path); 3] = [&truncate, &create, &rename];
    for rotate in rotations {
        cluster.stop(1);
        for log in logs.iter() {
            rotate(log);
        }
        // This makes the server log a line.
        fs::remove_file(state(&cluster, "lock")).unwrap();
        cluster.signal(1, "-CONT");
        cluster.wait_log(1, RESTORED);
        assert!(cluster.log(1).starts_with("20") && !cluster.log(1).contains("ready"), "{:?}", cluster.log(1));
        wait_for("a row", || {
            order(&cluster);
            Log::read(&logs[0]).ok().filter(|log| !log.series.is_empty())
        });
        assert!(fs::read_to_string(&logs[0]).unwrap().starts_with("#[Histogram log format"));
    }
}

fn under_umask_077() -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 077; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_ordain")]);
    command
}

/// A cluster in a directory of the service, and a copy of the program that the service can reach.
fn of_service() -> Option<(Cluster, impl Fn() -> Command)> {
    let cluster = Cluster::prepare(1, &[]);
    let dir = cluster.dir();
    if chown(&dir, Some(SERVICE), Some(SERVICE)).is_err() {
        not_tested("files cannot be given to another user (run as root)");
        return None;
    }
    chown(dir.join("cluster.key"), Some(SERVICE), None).unwrap();
    fs::set_permissions(dir.parent().unwrap(), Permissions::from_mode(0o755)).unwrap();
    let program = dir.with_file_name("ordain");
    assert!(Command::new("install").arg(env!("CARGO_BIN_EXE_ordain")).arg(&program).status().unwrap().success());
    let service = move || {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={SERVICE}"), format!("--regid={SERVICE}")]).arg("--clear-groups").arg(&program);
        command
    };
    Some((cluster, service))
}

#[test]
fn what_root_writes_under_a_strict_umask_the_service_can_use() {
    let Some((mut cluster, service)) = of_service() else { return };
    cluster.spawn_by(under_umask_077(), 1, &[]);
    cluster.wait_log(1, "ready: instance");
    let instance = wait_status(&cluster, 1, |server| server["state"] == "member")["instance"].clone();
    assert!(cluster.terminate(1).success());
    let mut forget = under_umask_077();
    forget.args(["new-instance", "--id", "1", "--yes", instance.as_str().unwrap(), "--config"]).arg(cluster.config());
    assert!(forget.output().unwrap().status.success());
    cluster.spawn_by(service(), 1, &[]);
    cluster.wait_log(1, "ready: instance");
    assert!(!cluster.log(1).contains("denied"), "{}", cluster.log(1));

    // In root's directory only the key is private; in the service's, all is the service's.
    let own = cluster.dir();
    for (above, owner) in [(own.parent().unwrap(), 0), (&own, SERVICE)] {
        assert!(under_umask_077().arg("init").arg(above.join("a/b")).output().unwrap().status.success());
        let found =
            ["a", "a/b", "a/b/ordain.toml", "a/b/cluster.key"].map(|name| fs::metadata(above.join(name)).unwrap());
        assert_eq!(
            found.map(|found| (found.uid(), found.mode() & 0o777)),
            [0o755, 0o755, 0o644, 0o600].map(|mode| (owner, mode))
        );
    }
}

/// That is the situation after `sudo -u` in root's home directory.
#[test]
fn relative_paths_work_below_a_directory_that_the_user_may_not_enter() {
    let Some((mut cluster, _)) = of_service() else { return };
    let dir = cluster.dir();
    fs::rename(dir.with_file_name("ordain"), dir.join("ordain")).unwrap();
    fs::set_permissions(dir.parent().unwrap(), Permissions::from_mode(0o700)).unwrap();
    // The shell ignores the arguments that the cluster adds, which have absolute paths.
    let as_service = |words: &str| {
        let script = format!("exec setpriv --reuid={SERVICE} --regid={SERVICE} --clear-groups ./ordain {words}");
        let mut command = Command::new("sh");
        command.args(["-c", &script]).current_dir(&dir).env("ORDAIN_CONFIG", "ordain.toml");
        command
    };
    cluster.spawn_by(as_service("serve --id 1"), 1, &[]);
    cluster.wait_log(1, "ready: instance");
    for words in ["init other", "keygen --client app app.key", "order --participants 1", "backup first.backup"] {
        printed(&mut as_service(words));
    }
    for name in ["other/ordain.toml", "app.key", "first.backup", "state-1/instance"] {
        assert!(dir.join(name).is_file(), "{name}");
    }
}

#[test]
fn a_file_that_the_service_may_not_use_is_named_with_owner_mode_and_a_fix_that_works() {
    let Some((mut cluster, service)) = of_service() else { return };
    cluster.spawn_by(service(), 1, &[]);
    cluster.wait_log(1, "ready: instance");
    cluster.kill(1);
    let dir = cluster.file("state-1");
    let above = dir.parent().unwrap().to_owned();
    for (path, mode) in [
        (dir.join("instance"), 0o640),
        (dir.join("lock"), 0o600),
        (dir, 0o755),
        (cluster.config(), 0o600),
        (above, 0o700),
    ] {
        chown(&path, Some(0), Some(0)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        cluster.spawn_by(service(), 1, &[]);
        let status = cluster.ended(1);
        let log = cluster.log(1);
        assert_eq!(status.code(), Some(77), "{log}");
        assert!(
            log.contains(&format!("has owner root and mode 0{mode:o}, and this process runs as {SERVICE}")),
            "{log}"
        );
        let fix: Vec<&str> = log.split('`').nth(1).unwrap().split(' ').collect();
        assert_eq!(Path::new(fix[2]), path, "{log}");
        assert!(Command::new(fix[0]).args(&fix[1..]).status().unwrap().success());
    }
    cluster.spawn_by(service(), 1, &[]);
    cluster.wait_log(1, "is lost");
}
