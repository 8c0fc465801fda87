//! The stage `realtime`: the kernel must grant the workers their real-time priority, and must not pause them.
//!
//! | kernel | what stands in the way | remedy |
//! |---|---|---|
//! | before 6.12 | real-time threads are throttled for 50 ms per second | `sched_rt_runtime_us = -1` |
//! | with `RT_GROUP_SCHED` | the same, and a service's cgroup has no real-time budget | `sched_rt_runtime_us = -1` |
//! | from 6.12 | the fair server gives waiting normal threads 50 ms per second | its `runtime = 0` |
//!
//! From 6.16 on, the boot parameter `rt_group_sched=0` also turns the cgroups' budgets off.
//! Sources: Documentation/scheduler/sched-rt-group.rst, kernel/sched/deadline.c.
use super::Checker;

const STAGE: &str = "realtime";
const FAIR_SERVER_SINCE: (u32, u32) = (6, 12);
const GROUPS_PARAMETER_SINCE: (u32, u32) = (6, 16);
const GROUPS: &str = "CONFIG_RT_GROUP_SCHED=y";

impl Checker<'_> {
    pub(super) fn check_realtime(&mut self) {
        if self.profile.fifo {
            self.check_throttling();
            self.check_fair_server();
        }
    }

    fn check_throttling(&mut self) {
        // Without its configuration, the kernel may have groups. Lifting the limit does no harm if it has none.
        let may_have_groups = self.has_realtime_groups() || self.kernel_config().is_empty();
        if self.kernel_version() >= FAIR_SERVER_SINCE && !may_have_groups {
            return;
        }
        let effect = "without this tuning, the kernel may pause busy real-time threads for 50 ms every second. If it \
            was built with RT_GROUP_SCHED, it also denies real-time priority to services that have their own cgroup";
        self.check_kernel(STAGE, "/proc/sys/kernel/sched_rt_runtime_us", "-1", |value| value == "-1", effect);
    }

    /// Only the workers' own processors do without the fair server. On any other, a busy worker could starve the host.
    fn check_fair_server(&mut self) {
        let effect = "without this tuning, a normal thread that waits for this processor preempts a busy real-time \
            worker, for up to 50 ms every second";
        let mut is_readable = false;
        // A distribution may have backported it, so the files are looked for in any version.
        for cpu in self.processors.workers.clone() {
            let path = format!("/sys/kernel/debug/sched/fair_server/cpu{cpu}/runtime");
            is_readable |= self.check_kernel(STAGE, &path, "0", |value| value == "0", effect);
        }
        if is_readable || self.kernel_version() < FAIR_SERVER_SINCE {
            return;
        }
        let obstacle = if self.processors.workers.is_empty() {
            "It stays on, because no processors are reserved for the server"
        } else {
            "Its setting cannot be read: that needs root, debugfs at /sys/kernel/debug, and a kernel without lockdown"
        };
        let why = format!("it can preempt busy real-time workers for 50 ms every second. {obstacle}");
        self.note_impossible(STAGE, "the fair server", &why);
    }

    /// Whether the kernel allots real-time by cgroup, and has the boot parameter that turns this off.
    pub(super) fn can_disable_realtime_groups(&self) -> bool {
        self.kernel_version() >= GROUPS_PARAMETER_SINCE
            && self.has_realtime_groups()
            && !self.kernel_config().contains("CONFIG_RT_GROUP_SCHED_DEFAULT_DISABLED=y")
    }

    fn has_realtime_groups(&self) -> bool {
        self.host.has("/sys/fs/cgroup/cpu/cpu.rt_runtime_us") || self.kernel_config().contains(GROUPS)
    }

    fn kernel_release(&self) -> String {
        self.host.read("/proc/sys/kernel/osrelease").unwrap_or_default()
    }

    /// The first two numbers of the kernel's release.
    fn kernel_version(&self) -> (u32, u32) {
        let release = self.kernel_release();
        let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    /// The options that the kernel was built with; empty if they are not installed.
    fn kernel_config(&self) -> String {
        self.host.text(&format!("/boot/config-{}", self.kernel_release()))
    }
}
