//! The stages of tuning. Each checks one thing and reports the current value, the desired one, the effect and the fix.
//!
//! **Why one list.** `check`, `apply` and `revert` all derive from it: each finding carries its knob and the name of
//! its stage.
//! **Invariants**: a setting that the host does not support is reported with the reason, and has no knob.
//! **Not here**: changing anything ([`super::record`]).
use std::collections::BTreeSet;

use super::device;
use super::host::{Host, Knob};
use super::processors::Processors;
use super::profile::{Profile, ProfileError, show_list};

mod interrupts;
mod realtime;
mod service;

pub use interrupts::IRQBALANCE;
pub use service::{DROP_IN, RIGHTS_DROP_IN};

/// The stages, in the order they are applied.
pub const STAGES: [&str; 14] = [
    "buffers",
    "pages",
    "clock",
    "realtime",
    "governor",
    "idle",
    "haltpoll",
    "rings",
    "coalescing",
    "stamps",
    "interrupts",
    "service",
    "af_xdp",
    "boot",
];

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    /// As wanted.
    Good,
    /// Not as wanted: `apply` sets this knob to this value.
    Short(Knob, String),
    /// Not as wanted, and must be fixed by hand.
    ByHand,
    /// This host does not support it, for this reason.
    Impossible(String),
}

/// The result of checking one setting.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Its stage.
    pub stage: &'static str,
    /// What it is about.
    pub subject: String,
    /// The current value.
    pub is: String,
    /// The desired value.
    pub want: String,
    /// The outcome.
    pub verdict: CheckOutcome,
    /// What the shortfall costs, measured or documented.
    pub effect: String,
    /// The command that fixes it by hand.
    pub mend: String,
    /// Whether it takes effect only after a reboot.
    pub reboot: bool,
}

/// Checks a host against a profile.
struct Checker<'a> {
    host: &'a Host,
    profile: &'a Profile,
    cpus: BTreeSet<usize>,
    processors: Processors,
    found: Vec<Finding>,
}

/// Checks everything that the profile asks for on the host.
///
/// # Errors
/// If the profile names processors that are not there.
pub fn look(host: &Host, profile: &Profile) -> Result<Vec<Finding>, ProfileError> {
    let processors = Processors::choose(host, profile)?;
    let mut checker = Checker { host, profile, cpus: host.cpus(), processors, found: Vec::new() };
    checker.check_buffers();
    checker.check_pages();
    checker.check_clock();
    checker.check_realtime();
    checker.check_governor();
    checker.check_idle();
    checker.check_haltpoll();
    checker.check_devices();
    checker.check_interrupts();
    checker.check_service();
    checker.check_af_xdp();
    checker.check_boot();
    Ok(checker.found)
}

/// What a setting is, and what it should be.
struct Values {
    is: String,
    want: String,
}

impl Checker<'_> {
    /// Adds a finding for a value of the running kernel, which should be `want` unless `is_good` accepts it.
    /// Returns false, and adds nothing, if the kernel has no such value.
    fn check_kernel(
        &mut self,
        stage: &'static str,
        path: &str,
        want: &str,
        is_good: impl Fn(&str) -> bool,
        effect: &str,
    ) -> bool {
        let Some(value) = self.host.read(path) else { return false };
        let verdict = if is_good(&value) {
            CheckOutcome::Good
        } else {
            CheckOutcome::Short(Knob::Kernel(path.to_owned()), want.to_owned())
        };
        let values = Values { is: value, want: want.to_owned() };
        self.add_finding(stage, path, values, verdict, effect, format!("echo {want} > {path}"));
        true
    }

    /// Adds a finding. Only those of the stage `boot` need a reboot.
    fn add_finding(
        &mut self,
        stage: &'static str,
        subject: &str,
        Values { is, want }: Values,
        verdict: CheckOutcome,
        effect: &str,
        fix: String,
    ) {
        let subject = subject.to_owned();
        let effect = effect.to_owned();
        self.found.push(Finding { stage, subject, is, want, verdict, effect, mend: fix, reboot: stage == "boot" });
    }

    fn note_impossible(&mut self, stage: &'static str, subject: &str, why: &str) {
        let values = Values { is: "missing".to_owned(), want: "present".to_owned() };
        self.add_finding(stage, subject, values, CheckOutcome::Impossible(why.to_owned()), "", String::new());
    }

    fn check_buffers(&mut self) {
        let Some(want) = self.profile.socket_buffer else { return };
        let enough = |value: &str| value.parse::<u64>().is_ok_and(|value| value >= want);
        let effect = "without this tuning, socket buffers are capped at the current value. If a burst overflows them \
            while the server is busy, packets are dropped and must be retransmitted";
        for path in ["/proc/sys/net/core/rmem_max", "/proc/sys/net/core/wmem_max"] {
            let is_supported = self.check_kernel("buffers", path, &want.to_string(), enough, effect);
            if !is_supported {
                self.note_impossible("buffers", path, "not visible in this container; set it on the host");
            }
        }
    }

    fn check_pages(&mut self) {
        let Some(want) = self.profile.large_pages.clone() else { return };
        let path = "/sys/kernel/mm/transparent_hugepage/enabled";
        let effect = "without this tuning, the server's tables use 4 KiB pages, which causes more TLB misses";
        let is_supported = self.check_kernel("pages", path, &want, |value| value == want || value == "always", effect);
        if !is_supported {
            self.note_impossible("pages", path, "this kernel has no transparent huge pages");
        }
    }

    fn check_clock(&mut self) {
        if !self.profile.fast_clock {
            return;
        }
        let dir = "/sys/devices/system/clocksource/clocksource0";
        let fast = ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter"];
        let offered = self.host.read(&format!("{dir}/available_clocksource")).unwrap_or_default();
        let path = format!("{dir}/current_clocksource");
        match fast.iter().find(|name| offered.split_whitespace().any(|offered| offered == **name)) {
            Some(best) => {
                let effect = "without this tuning, every clock read is a system call, and a server reads the \
                    clock several times per pass of its event loop";
                self.check_kernel("clock", &path, best, |value| fast.contains(&value), effect);
            }
            None => self.note_impossible(
                "clock",
                &path,
                "the kernel offers no clock source that can be read without a system call",
            ),
        }
    }

    fn check_governor(&mut self) {
        let Some(want) = self.profile.governor.clone() else { return };
        let effect = "without this tuning, an idle processor wakes up at a low clock speed, so requests \
            that arrive after a pause are slower";
        let mut is_supported = false;
        for cpu in self.cpus.clone() {
            let path = format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor");
            is_supported |= self.check_kernel("governor", &path, &want, |value| value == want, effect);
        }
        if !is_supported {
            self.note_impossible(
                "governor",
                "processor frequency",
                "the firmware or the hypervisor controls the frequency, so this kernel cannot set it",
            );
        }
    }

    fn check_idle(&mut self) {
        let Some(most) = self.profile.idle_exit_us else { return };
        let mut is_supported = false;
        for cpu in self.cpus.clone() {
            let dir = format!("/sys/devices/system/cpu/cpu{cpu}/cpuidle");
            for state in self.host.list(&dir) {
                let about = |what: &str| self.host.read(&format!("{dir}/{state}/{what}"));
                let Some(latency) = about("latency").and_then(|text| text.parse::<u64>().ok()) else { continue };
                is_supported = true;
                if latency > most {
                    let name = about("name").unwrap_or_default();
                    let effect = format!(
                        "without this tuning, an idle processor may enter sleep state {name}, from which it takes \
                         {latency} us to wake up, according to the kernel"
                    );
                    self.check_kernel("idle", &format!("{dir}/{state}/disable"), "1", |value| value == "1", &effect);
                }
            }
        }
        if !is_supported {
            let why = "this kernel does not manage idle states; in a virtual machine, the hypervisor does";
            self.note_impossible("idle", "idle states", why);
        }
    }

    fn is_guest(&self) -> bool {
        self.host.text("/proc/cpuinfo").contains(" hypervisor")
    }

    /// In a guest, waking a halted processor involves the hypervisor. Polling for a while before halting avoids that.
    fn check_haltpoll(&mut self) {
        let Some(want) = self.profile.halt_poll_ns else { return };
        if !self.is_guest() {
            return;
        }
        let path = "/sys/module/haltpoll/parameters/guest_halt_poll_ns";
        let effect = "idle processors wake up faster with halt polling. In our test on a KVM guest, it cut the round \
            trip between two idle processors from 75 us to 15 us";
        let enough = |value: &str| value.parse::<u64>().is_ok_and(|value| value >= want);
        let is_supported = self.check_kernel("haltpoll", path, &want.to_string(), enough, effect);
        if !is_supported {
            self.note_impossible("haltpoll", path, "this kernel was built without CPU_IDLE_GOV_HALTPOLL");
        }
    }

    /// Whether this guest lacks the driver that reads the setting, so that idle processors halt at once regardless.
    fn lacks_haltpoll_driver(&self) -> bool {
        self.profile.halt_poll_ns.is_some()
            && self.is_guest()
            && self.host.has("/sys/module/cpuidle_haltpoll")
            && self.host.read("/sys/devices/system/cpu/cpuidle/current_driver").is_none_or(|driver| driver == "none")
    }

    fn check_devices(&mut self) {
        let names = self.host.devices();
        let Profile { largest_rings, coalesce_us, hardware_stamps, .. } = *self.profile;
        for (stage, wanted) in
            [("rings", largest_rings), ("coalescing", coalesce_us.is_some()), ("stamps", hardware_stamps)]
        {
            if wanted && names.is_empty() {
                self.note_impossible(
                    stage,
                    "network devices",
                    "no device is up; bring a device up, and apply the profile again",
                );
            }
        }
        for name in &names {
            if self.profile.largest_rings {
                self.check_rings(name);
            }
            if let Some(us) = self.profile.coalesce_us {
                self.check_coalescing(name, us);
            }
            if self.profile.hardware_stamps {
                self.check_hardware_stamps(name);
            }
        }
    }

    fn check_rings(&mut self, name: &str) {
        let read = device::rings(name).map(|rings| (rings.now, rings.most));
        let effect = "without this tuning, the device drops packets when a burst overflows its ring buffer";
        let fix = |[receive, send]: [u32; 2]| format!("ethtool -G {name} rx {receive} tx {send}");
        self.check_device("rings", name, Knob::Rings(name.to_owned()), read, effect, fix);
    }

    fn check_coalescing(&mut self, name: &str, us: u32) {
        // The wanted pair is: adaptive coalescing off, and this delay.
        let read = device::coalescing(name).map(|now| (now, [0, us]));
        let effect = "without this tuning, the device delays received packets to coalesce interrupts";
        let fix = |[_, us]: [u32; 2]| format!("ethtool -C {name} adaptive-rx off; ethtool -C {name} rx-usecs {us}");
        self.check_device("coalescing", name, Knob::Coalescing(name.to_owned()), read, effect, fix);
    }

    fn check_hardware_stamps(&mut self, name: &str) {
        if !device::can_stamp(name) {
            let why = "the device cannot timestamp every received packet, so the server uses the kernel's timestamps";
            self.note_impossible("stamps", name, why);
            return;
        }
        let read = device::stamps(name).map(|now| (now, stamping(now)));
        let effect = "without this tuning, receive timestamps include the interrupt latency, which widens \
            the clock error bound";
        let fix = |_| format!("hwstamp_ctl -i {name} -r 1");
        self.check_device("stamps", name, Knob::Stamps(name.to_owned()), read, effect, fix);
    }

    /// Adds a finding for a setting of a network device. `read` has its current value, and then the wanted one.
    fn check_device(
        &mut self,
        stage: &'static str,
        name: &str,
        knob: Knob,
        read: std::io::Result<([u32; 2], [u32; 2])>,
        effect: &str,
        fix: impl Fn([u32; 2]) -> String,
    ) {
        let (value, want) = match read {
            Ok(read) => read,
            Err(error) => {
                return self.note_impossible(stage, name, &format!("its driver has no such setting ({error})"));
            }
        };
        let show = |[a, b]: [u32; 2]| format!("{a} {b}");
        let verdict = if value == want { CheckOutcome::Good } else { CheckOutcome::Short(knob, show(want)) };
        let values = Values { is: show(value), want: show(want) };
        self.add_finding(stage, name, values, verdict, effect, fix(want));
    }

    /// Adds a finding for a drop-in that gives `unit` these lines.
    fn check_drop_in(&mut self, stage: &'static str, path: &str, lines: &[String], effect: &str, unit: &str) {
        let text = format!(
            "# Written by `ordain tune apply`; `ordain tune revert` removes it.\n[Service]\n{}\n",
            lines.join("\n")
        );
        self.check_file(stage, path, &text, &lines.join("; "), effect, &format!("systemctl edit {unit}"));
    }

    /// Adds a finding for a file that should hold `text`.
    fn check_file(&mut self, stage: &'static str, path: &str, text: &str, want: &str, effect: &str, fix: &str) {
        let knob = Knob::File(path.to_owned());
        let value = self.host.get(&knob).ok().flatten();
        let verdict = if value.as_deref() == Some(text) {
            CheckOutcome::Good
        } else {
            CheckOutcome::Short(knob, text.to_owned())
        };
        let value = match (value, &verdict) {
            (None, _) => "missing",
            (_, CheckOutcome::Good) => "present",
            _ => "different",
        };
        let values = Values { is: value.to_owned(), want: want.to_owned() };
        self.add_finding(stage, path, values, verdict, effect, fix.to_owned());
    }

    /// The parameters that the kernel's command line should have, each with the effect of its absence.
    fn boot_parameters(&self) -> Vec<(String, &'static str)> {
        let mut wanted = Vec::new();
        if self.profile.isolate && !self.processors.reserved.is_empty() {
            let list = show_list(&self.processors.reserved);
            let effect = "without this tuning, other threads and the kernel's own work are scheduled on \
                the server's processors";
            wanted.push((format!("isolcpus=managed_irq,domain,{list}"), effect));
            wanted.push((
                format!("nohz_full={list}"),
                "without this tuning, the timer interrupts the server 100 to 1,000 times per second",
            ));
            wanted.push((
                format!("rcu_nocbs={list}"),
                "without this tuning, the kernel's cleanup work (RCU callbacks) runs on the server's processors",
            ));
        }
        if self.lacks_haltpoll_driver() {
            let effect = "without this tuning, idle processors wake up more slowly, because the kernel does not load \
                its halt polling driver";
            wanted.push(("cpuidle_haltpoll.force=1".to_owned(), effect));
        }
        if self.profile.fifo && self.can_disable_realtime_groups() {
            let effect = "without this tuning, the server may be denied real-time priority, because this kernel \
                (built with RT_GROUP_SCHED) denies it to services that have their own cgroup";
            wanted.push(("rt_group_sched=0".to_owned(), effect));
        }
        wanted
    }

    /// Checks the settings that need the kernel's command line.
    fn check_boot(&mut self) {
        if self.profile.isolate && self.processors.reserved.is_empty() {
            let why = format!(
                "this host has {} processors, and at least four are needed to reserve two for the server",
                self.cpus.len()
            );
            self.note_impossible("boot", "isolated processors", &why);
        }
        let wanted = self.boot_parameters();
        let command_line = self.host.text("/proc/cmdline");
        let parameters: Vec<&str> = wanted.iter().map(|(parameter, _)| parameter.as_str()).collect();
        let has_grub = self.host.has("/etc/default/grub.d") || self.host.has("/etc/default/grub");
        let fix = if has_grub { "update-grub, then reboot" } else { "add this kernel boot parameter, then reboot" };
        for (parameter, effect) in &wanted {
            let is_given = command_line.split_whitespace().any(|word| word == parameter);
            let (value, verdict) =
                if is_given { ("present", CheckOutcome::Good) } else { ("missing", CheckOutcome::ByHand) };
            let values = Values { is: value.to_owned(), want: "present".to_owned() };
            self.add_finding("boot", parameter, values, verdict, effect, fix.to_owned());
        }
        if has_grub && !parameters.is_empty() {
            let text = format!(
                "# Written by `ordain tune apply`; `ordain tune revert` removes it. Run update-grub after either.\n\
                 GRUB_CMDLINE_LINUX=\"$GRUB_CMDLINE_LINUX {}\"\n",
                parameters.join(" ")
            );
            let effect = "without this file, the kernel will not get the parameters above at the next boot";
            self.check_file(
                "boot",
                "/etc/default/grub.d/50-ordain-tune.cfg",
                &text,
                &parameters.join(" "),
                effect,
                "update-grub, then reboot",
            );
        }
    }
}

/// The modes in which a device stamps all that it receives. The mode for sending stays: some devices have none, and a
/// time daemon may depend on it.
const fn stamping([sent, _]: [u32; 2]) -> [u32; 2] {
    // 1 is `HWTSTAMP_FILTER_ALL`.
    [sent, 1]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::record::{Change, Record, Undone};

    /// A host with four processors, as files.
    fn host(dir: &Path, more: &[(&str, &str)]) -> Host {
        let mut files = vec![
            ("proc/sys/net/core/rmem_max".to_owned(), "212992\n"),
            ("proc/sys/net/core/wmem_max".to_owned(), "212992\n"),
            ("proc/sys/kernel/osrelease".to_owned(), "6.1.0-13-amd64\n"),
            ("proc/sys/kernel/sched_rt_runtime_us".to_owned(), "950000\n"),
            ("proc/cmdline".to_owned(), "quiet ivrs_ioapic[4]=00:14.0 nohz_full=2-3\n"),
            ("proc/cpuinfo".to_owned(), "flags : fpu hypervisor\n"),
            ("proc/irq/24/smp_affinity_list".to_owned(), "0-3\n"),
            ("proc/irq/24/virtio0/x".to_owned(), ""),
            ("proc/irq/25/smp_affinity_list".to_owned(), "0-3\n"),
            ("sys/devices/system/cpu/online".to_owned(), "0-3\n"),
            ("sys/devices/system/clocksource/clocksource0/available_clocksource".to_owned(), "hpet tsc acpi_pm\n"),
            ("sys/devices/system/clocksource/clocksource0/current_clocksource".to_owned(), "hpet\n"),
            ("sys/kernel/mm/transparent_hugepage/enabled".to_owned(), "never\n"),
            ("sys/module/haltpoll/parameters/guest_halt_poll_ns".to_owned(), "0\n"),
            ("etc/default/grub".to_owned(), "\n"),
        ];
        for cpu in 0..4 {
            let of = |name: &str| format!("sys/devices/system/cpu/cpu{cpu}/{name}");
            files.push((of("cpufreq/scaling_governor"), "powersave\n"));
            files.push((of("cpuidle/state0/latency"), "0\n"));
            files.push((of("cpuidle/state1/latency"), "170\n"));
            files.push((of("cpuidle/state1/disable"), "0\n"));
        }
        files.extend(more.iter().map(|(name, text)| ((*name).to_owned(), *text)));
        for (name, text) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Host::at(dir)
    }

    fn files(dir: &Path, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(dir).unwrap().flatten() {
            match entry.file_type().unwrap().is_dir() {
                true => files(&entry.path(), found),
                // The kernel ends every value with a newline, whoever wrote it.
                false => drop(found.insert(
                    entry.path().display().to_string(),
                    fs::read_to_string(entry.path()).unwrap().trim_end().to_owned(),
                )),
            }
        }
    }

    fn all(dir: &Path) -> BTreeMap<String, String> {
        let mut found = BTreeMap::new();
        files(dir, &mut found);
        found
    }

    fn apply(host: &Host, profile: &Profile) -> Record {
        let mut record = Record::load(host).unwrap().unwrap_or_else(|| Record::new(&profile.name));
        for finding in look(host, profile).unwrap() {
            if let CheckOutcome::Short(knob, value) = &finding.verdict {
                record.change(host, finding.stage, knob, value).unwrap().unwrap();
            }
        }
        record
    }

    #[test]
    fn what_is_applied_is_good_then_and_reverting_leaves_no_trace() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path(), &[]);
        let before = all(dir.path());
        let profile = Profile::find("dedicated").unwrap();
        apply(&host, &profile);
        let found = look(&host, &profile).unwrap();
        assert!(!found.iter().any(|finding| matches!(finding.verdict, CheckOutcome::Short(..))), "{found:?}");
        let changed = all(dir.path());
        let of = |name: &str| changed[&dir.path().join(name).display().to_string()].as_str();
        assert_eq!(of("sys/devices/system/cpu/cpu3/cpufreq/scaling_governor"), "performance");
        assert_eq!((of("proc/irq/24/smp_affinity_list"), of("proc/irq/25/smp_affinity_list")), ("0-1", "0-3"));
        assert!(of("etc/systemd/system/ordain@.service.d/50-tune.conf").contains("engine.map=order@2|ingress@3"));
        assert!(of("etc/default/grub.d/50-ordain-tune.cfg").contains("isolcpus=managed_irq,domain,2-3"));
        let by_hand: Vec<_> = found.iter().filter(|finding| finding.verdict == CheckOutcome::ByHand).collect();
        assert!(
            by_hand.iter().all(|finding| finding.reboot && !finding.subject.starts_with("nohz_full")),
            "{by_hand:?}"
        );
        // Simulate a reboot that resets a value. The record must still hold the original value.
        host.set(&Knob::Kernel("/proc/sys/net/core/rmem_max".to_owned()), Some("212992")).unwrap();
        let mut record = apply(&host, &profile);
        record
            .revert(&host, |_| true, |change, undone| assert!(matches!(undone, Undone::Restored), "{change:?}"))
            .unwrap();
        assert_eq!(all(dir.path()), before);
        assert_eq!(Record::load(&host).unwrap(), None);
    }

    #[test]
    fn a_revert_forgets_an_interrupt_that_no_longer_exists() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path(), &[]);
        let mut record = apply(&host, &Profile::find("dedicated").unwrap());
        fs::remove_dir_all(dir.path().join("proc/irq/24")).unwrap();
        let mut absent = 0;
        record
            .revert(&host, |_| true, |_, undone| absent += u32::from(matches!(undone, Undone::Foreign(None))))
            .unwrap();
        assert_eq!(absent, 1);
        assert_eq!(Record::load(&host).unwrap(), None);
    }

    #[test]
    fn each_kernel_is_asked_only_for_the_realtime_settings_that_it_has() {
        const GROUPS: &str = "CONFIG_RT_GROUP_SCHED=y\n";
        const GROUPS_OFF: &str = "CONFIG_RT_GROUP_SCHED=y\nCONFIG_RT_GROUP_SCHED_DEFAULT_DISABLED=y\n";
        const LIMIT: &str = "/proc/sys/kernel/sched_rt_runtime_us";
        const FAIR: [&str; 2] =
            ["/sys/kernel/debug/sched/fair_server/cpu2/runtime", "/sys/kernel/debug/sched/fair_server/cpu3/runtime"];
        for (release, config, has_debugfs, expected) in [
            ("6.1.0", GROUPS, false, &[LIMIT][..]),
            ("6.12.3", GROUPS, true, &[LIMIT, FAIR[0], FAIR[1]]),
            ("6.12.3", "# no groups\n", true, &FAIR),
            ("6.12.3", "", false, &[LIMIT, "the fair server"]),
            ("6.16.0", GROUPS, true, &[LIMIT, FAIR[0], FAIR[1], "rt_group_sched=0"]),
            ("6.16.0", GROUPS_OFF, true, &[LIMIT, FAIR[0], FAIR[1]]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let config_path = format!("boot/config-{release}");
            let mut files = vec![("proc/sys/kernel/osrelease", release), (&config_path, config)];
            if has_debugfs {
                files.extend(FAIR.map(|path| (&path[1..], "50000000\n")));
            }
            let found = look(&host(dir.path(), &files), &Profile::find("dedicated").unwrap()).unwrap();
            let about_realtime =
                found.iter().filter(|finding| finding.stage == "realtime" || finding.subject.starts_with("rt_"));
            let subjects: Vec<&str> = about_realtime.map(|finding| finding.subject.as_str()).collect();
            assert_eq!(subjects, expected, "{release} {config}");
        }
    }

    #[test]
    fn a_device_is_asked_to_stamp_only_what_it_receives() {
        assert_eq!([[0, 0], [0, 1], [1, 12], [2, 0]].map(stamping), [[0, 1], [0, 1], [1, 1], [2, 1]]);
    }

    #[test]
    fn one_stage_is_undone_alone_and_a_foreign_value_stays() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path(), &[]);
        let mut record = apply(&host, &Profile::find("dedicated").unwrap());
        let send = "/proc/sys/net/core/wmem_max";
        let clock = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
        host.set(&Knob::Kernel(send.to_owned()), Some("7777")).unwrap();
        let mut seen = Vec::new();
        let mut report =
            |change: &Change, undone: &Undone| seen.push((change.knob.clone(), matches!(undone, Undone::Foreign(_))));
        record.revert(&host, |stage| stage == "buffers", &mut report).unwrap();
        let receive = "/proc/sys/net/core/rmem_max";
        assert_eq!(seen, [(Knob::Kernel(send.to_owned()), true), (Knob::Kernel(receive.to_owned()), false)]);
        let read = |path: &str| host.read(path).unwrap();
        assert_eq!(
            (read(send), read(receive), read(clock)),
            ("7777".to_owned(), "212992".to_owned(), "tsc".to_owned())
        );
    }

    #[test]
    fn what_a_host_cannot_have_is_said_with_its_reason() {
        let dir = tempfile::tempdir().unwrap();
        let host =
            host(dir.path(), &[("sys/devices/system/cpu/online", "0-1"), ("proc/sys/kernel/osrelease", "6.12.3")]);
        fs::remove_dir_all(dir.path().join("sys/devices/system/cpu/cpu0/cpufreq")).unwrap();
        fs::remove_dir_all(dir.path().join("sys/devices/system/cpu/cpu1/cpufreq")).unwrap();
        let found = look(&host, &Profile::find("dedicated").unwrap()).unwrap();
        let reason = |stage: &str| {
            let found = found.iter().find(|finding| finding.stage == stage).map(|finding| finding.verdict.clone());
            if let Some(CheckOutcome::Impossible(why)) = found { why } else { String::new() }
        };
        assert!(reason("governor").contains("hypervisor") && reason("boot").contains("2 processors"), "{found:?}");
        assert!(!found.iter().any(|finding| finding.stage == "interrupts"), "no processor is kept free of them");
    }
}
