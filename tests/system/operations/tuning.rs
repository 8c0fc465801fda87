//! `ordain tune` on a mock host: a directory whose /proc, /sys, /etc, /run and /var/lib hide the real ones.
use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;

use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};

use crate::support::Run;
use crate::untested::not_tested;

const DROP_IN: &str = "etc/systemd/system/ordain@.service.d/50-tune.conf";
const IRQBALANCE: &str = "etc/systemd/system/irqbalance.service.d/50-ordain-tune.conf";
/// In a user namespace, root has no say over the real host. `systemctl` only notes what it is asked.
const ENTER: &str = "mount --rbind /proc real-proc || exit 9
    for dir in sys etc run var/lib proc; do mount -n --bind $dir /$dir || exit 9; done
    PATH=$PWD/bin exec \"$@\"";

struct Mock(tempfile::TempDir);

impl Mock {
    /// A host whose cores have these threads; `None` where namespaces cannot be made.
    fn with_cores(cores: &[&[usize]]) -> Option<Self> {
        if !Command::new("unshare").args(["-rmn", "true"]).status().is_ok_and(|status| status.success()) {
            not_tested("`unshare -rmn` is refused: allow user namespaces, or run as root");
            return None;
        }
        let mock = Self(tempfile::tempdir().unwrap());
        for dir in ["real-proc", "proc", "etc", "var/lib", "run/systemd/system"] {
            fs::create_dir_all(mock.path(dir)).unwrap();
        }
        mock.write("bin/systemctl", "#!/bin/sh\necho \"$*\" >>asked\n");
        mock.chmod("bin/systemctl", 0o755);
        mock.write("sys/devices/system/cpu/online", &format!("0-{}\n", cores.concat().len() - 1));
        for core in cores {
            let list = core.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
            for cpu in *core {
                mock.write(&format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list"), &list);
            }
        }
        Some(mock)
    }

    fn with_four_cores() -> Option<Self> {
        Self::with_cores(&[&[0], &[1], &[2], &[3]])
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn chmod(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Adds an interrupt that may go to any of four processors; returns the file that says so.
    fn interrupt(&self, number: u32, handler: &str) -> String {
        fs::create_dir_all(self.path(&format!("proc/irq/{number}/{handler}"))).unwrap();
        let file = format!("proc/irq/{number}/smp_affinity_list");
        self.write(&file, "0-3");
        file
    }

    /// Runs `ordain tune`, checks its exit status, and returns what it printed.
    #[track_caller]
    fn tune(&self, arguments: &str, status: i32) -> String {
        let mut command = Command::new("unshare");
        command.args(["-rmn", "sh", "-c", ENTER, "sh", env!("CARGO_BIN_EXE_ordain"), "tune"]);
        Run::of(command.args(arguments.split(' ')).current_dir(self.0.path())).expect(status, "")
    }
}

/// A file that every child process can read as "0-3", and whose writing fails with EPERM.
fn sealed() -> fs::File {
    let mut file = fs::File::from(memfd_create(c"affinity", MFdFlags::MFD_ALLOW_SEALING).unwrap());
    std::io::Write::write_all(&mut file, b"0-3").unwrap();
    fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_WRITE | SealFlag::F_SEAL_SHRINK)).unwrap();
    file
}

#[test]
fn interrupts_that_the_kernel_manages_fail_neither_apply_nor_check() {
    let Some(mock) = Mock::with_four_cores() else { return };
    let movable = mock.interrupt(24, "eth0");
    let read_only = mock.interrupt(25, "nvme0q1");
    mock.chmod(&read_only, 0o444);
    // Older kernels show a writable file.
    let refusing = mock.path(&mock.interrupt(26, "nvme0q2"));
    let file = sealed();
    fs::remove_file(&refusing).unwrap();
    symlink(mock.path(&format!("real-proc/self/fd/{}", file.as_raw_fd())), &refusing).unwrap();
    mock.write("proc/irq/default_smp_affinity", "f");

    for apply in ["apply dedicated --stage interrupts", "apply"] {
        assert!(mock.tune(apply, 0).contains("26/smp_affinity_list is still 0-3"));
        let reported = mock.tune("check --stage interrupts", 0);
        assert!(reported.contains("interrupt of nvme0q1") && reported.contains("interrupt of nvme0q2"), "{reported}");
    }
    assert_eq!(
        [&movable, &read_only, "proc/irq/default_smp_affinity"].map(|name| mock.read(name)),
        ["0-1", "0-3", "00000003"]
    );

    // After a boot the number belongs to another device.
    fs::remove_file(&refusing).unwrap();
    let other = mock.interrupt(26, "eth1");
    mock.tune("apply", 0);
    assert_eq!(mock.read(&other), "0-1");
    mock.tune("revert", 0);
    assert_eq!([&movable, &other, "proc/irq/default_smp_affinity"].map(|name| mock.read(name)), ["0-3", "0-3", "f"]);
    assert!(!mock.path("var/lib/ordain-tune").exists());
}

#[test]
fn irqbalance_is_kept_off_the_servers_processors() {
    let Some(mock) = Mock::with_four_cores() else { return };
    mock.write("run/irqbalance/socket", "");
    mock.write("etc/default/irqbalance", "#IRQBALANCE_BANNED_CPULIST=\n");
    mock.write("sys/devices/system/cpu/isolated", "1\n");
    assert!(mock.tune("check --stage interrupts", 1).contains("irqbalance moves interrupts back"));
    let restarted = "daemon-reload\ntry-restart --no-block irqbalance.service\n";
    for apply in ["apply dedicated --stage interrupts", "apply"] {
        mock.tune(apply, 0);
        assert!(mock.read(IRQBALANCE).ends_with("[Service]\nEnvironment=IRQBALANCE_BANNED_CPULIST=1-3\n"));
        assert_eq!(mock.read("asked"), restarted);
    }
    // Its own file goes before the drop-in.
    for (line, status) in [("CPULIST=\"1\"", 1), ("CPULIST=2-3", 0), ("CPUS=4", 1), ("CPUS=00000001,0000000c", 0)] {
        mock.write("etc/default/irqbalance", &format!("IRQBALANCE_BANNED_{line}\n"));
        assert_eq!(mock.tune("check --stage interrupts", status).contains("/etc/default/irqbalance"), status == 1);
    }
    mock.tune("revert", 0);
    assert!(!mock.path(IRQBALANCE).parent().unwrap().exists());
    assert_eq!(mock.read("asked"), restarted.repeat(2));
}

#[test]
fn each_worker_gets_a_whole_core() {
    let apart: &[&[usize]] = &[&[0, 4], &[1, 5], &[2, 6], &[3, 7]];
    let adjacent: &[&[usize]] = &[&[0, 1], &[2, 3], &[4, 5], &[6, 7], &[8, 9], &[10, 11]];
    for (cores, processors, map, isolated) in [
        (apart, "auto", "order@6|ingress@7|egress", "2-3,6-7"),
        (adjacent, "auto", "order@7|ingress@9|egress@11", "6-11"),
        (&adjacent[..2], "auto", "order+ingress@3", "2-3"),
        (apart, "2-3", "order@2|ingress@3|egress", "2-3,6-7"),
        (adjacent, "2-5", "order@3|ingress@5|egress", "2-5"),
        (apart, "4-7", "order@4|ingress@5|ingress@7|egress@6", "4-7"),
    ] {
        let Some(mock) = Mock::with_cores(cores) else { return };
        mock.write("etc/default/grub", "");
        mock.write("mine.toml", &format!("processors = \"{processors}\"\nisolate = true\n"));
        mock.tune("apply ./mine.toml", 0);
        let unit = mock.read(DROP_IN);
        let boot = mock.read("etc/default/grub.d/50-ordain-tune.cfg");
        assert!(unit.contains(&format!("engine.map={map}\"")), "{processors}: {unit}");
        assert!(boot.contains(&format!("domain,{isolated} ")), "{processors}: {boot}");
        assert_eq!(mock.tune("check --stage service", 0).contains("share its cores"), processors == "4-7");
    }
}

/// A stored drop-in may have a map without `egress`.
#[test]
fn the_drop_in_of_an_earlier_release_is_reverted_whether_or_not_it_was_renewed() {
    for is_renewed in [false, true] {
        let Some(mock) = Mock::with_cores(&[&[0], &[1], &[2], &[3], &[4], &[5], &[6], &[7]]) else { return };
        mock.write("mine.toml", "processors = \"auto\"\n");
        mock.tune("apply ./mine.toml", 0);
        for file in [DROP_IN, "var/lib/ordain-tune/applied.json"] {
            assert!(mock.read(file).contains("order@5|ingress@6|egress@7"));
            mock.write(file, &mock.read(file).replace("egress@7", "ingress@7"));
        }
        mock.tune("check --stage service", 1);
        if is_renewed {
            mock.tune("apply", 0);
            assert!(mock.read(DROP_IN).contains("egress@7"));
        }
        mock.tune("revert", 0);
        assert!(!mock.path(DROP_IN).exists());
    }
}

#[test]
fn however_many_processors_are_kept_the_server_accepts_the_map() {
    let cores: Vec<[usize; 1]> = (0..40).map(|cpu| [cpu]).collect();
    let Some(mock) = Mock::with_cores(&cores.iter().map(|core| &core[..]).collect::<Vec<_>>()) else { return };
    mock.write("proc/irq/default_smp_affinity", "ff,ffffffff");
    mock.write("mine.toml", "processors = \"4-35\"\ninterrupts_away = true\n");
    mock.tune("apply ./mine.toml", 0);
    let unit = mock.read(DROP_IN);
    let map = ordain_server::config::thread_map::Map::parse(
        unit.split_once("engine.map=").unwrap().1.trim_end_matches(['"', '\n']),
    );
    assert_eq!(map.map(|map| map.ingresses()), Some(ordain_server::config::thread_map::INGRESS_MAX), "{unit}");
    assert_eq!(mock.read("proc/irq/default_smp_affinity"), "000000f0,0000000f");
}

#[test]
fn a_unit_that_would_drop_the_tuning_is_named() {
    let Some(mock) = Mock::with_four_cores() else { return };
    let unit = "etc/systemd/system/ordain@.service";
    let own = "etc/systemd/system/ordain@1.service.d/override.conf";
    mock.write(unit, include_str!("../../../systemd/ordain@.service"));
    mock.write(own, "[Service]\nEnvironment=\"ORDAIN_OPTIONS=--set hist.disk=0\"\n");
    mock.tune("apply dedicated --stage service", 0);
    assert!(!mock.read(DROP_IN).contains("ORDAIN_OPTIONS"));
    mock.tune("check --stage service", 0);
    mock.write(own, "[Service]\nExecStart=\nExecStart=/opt/ordain serve --id 1 $ORDAIN_OPTIONS\n");
    assert!(mock.tune("check --stage service", 1).contains("override.conf: ExecStart= without $ORDAIN_TUNING"));
}

#[test]
fn a_device_counts_while_its_link_comes_up_and_having_none_is_reported() {
    let Some(mock) = Mock::with_four_cores() else { return };
    mock.write("sys/class/net/mock0/device/vendor", "");
    mock.write("sys/class/net/mock0/operstate", "down\n");
    for (flags, reported) in [("0x1002\n", "no device is up"), ("0x1003\n", "mock0")] {
        mock.write("sys/class/net/mock0/flags", flags);
        assert!(mock.tune("check --stage rings", 0).contains(reported), "{flags}");
    }
}

#[test]
fn a_value_that_is_accepted_but_not_kept_counts_as_failed() {
    let Some(mock) = Mock::with_four_cores() else { return };
    mock.write("proc/sys/net/core/wmem_max", "212992");
    symlink("/dev/null", mock.path("proc/sys/net/core/rmem_max")).unwrap();
    let said = mock.tune("apply dedicated --stage buffers", 1);
    assert!(said.contains("rmem_max accepted the value `16777216`, but reports"), "{said}");
    assert!(said.contains("1 settings changed, 1 failed"), "{said}");
}

#[test]
fn the_suggested_command_takes_the_name_of_a_profile_as_one_word() {
    let Some(mock) = Mock::with_four_cores() else { return };
    mock.write("proc/sys/net/core/wmem_max", "212992");
    mock.write("a;$(b).toml", "socket_buffer = 16777216\n");
    let said = mock.tune("check ./a;$(b).toml --stage buffers", 1);
    assert!(said.contains("ordain tune apply './a;$(b).toml' --stage buffers"), "{said}");
}
