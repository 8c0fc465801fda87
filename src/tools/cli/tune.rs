//! `ordain tune`: how this host is tuned, tuning it, and undoing that.
//!
//! **Not here**: what is checked and why (`tune::stages`).
use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use ordain_tune::host::{Host, Knob};
use ordain_tune::profile::{Profile, ProfileError};
use ordain_tune::record::{Change, Record, RecordError, Undone};
use ordain_tune::stages::{CheckOutcome, DROP_IN, Finding, IRQBALANCE, RIGHTS_DROP_IN, STAGES, look};
use serde_json::json;

use crate::error::{Error, Status};
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain tune check
  ordain tune apply dedicated
  ordain tune revert";
const CHECK_EXAMPLES: &str = "Examples:
  ordain tune check                          check against the applied profile, or `dedicated` if there is none
  ordain tune check shared --json
  ordain tune check --stage haltpoll,buffers

Exit status: 0 every setting that this host supports is correct; 1 some settings need fixing.";
const APPLY_EXAMPLES: &str = "Examples:
  ordain tune apply dedicated
  ordain tune apply ./my-profile.toml --stage buffers

The changes are recorded in /var/lib/ordain-tune/applied.json, and ordain-tune.service reapplies them at boot. Some \
stages write drop-ins for ordain@.service, irqbalance and GRUB. The `af_xdp` stage runs only if you list it in \
--stage. Interrupts that the kernel manages, such as NVMe's, cannot be moved off the isolated cores.

If you write your own systemd unit, add $ORDAIN_TUNING to the arguments in ExecStart, and set \
LimitMEMLOCK=infinity.";
const REVERT_EXAMPLES: &str = "Examples:
  ordain tune revert
  ordain tune revert --stage buffers";

/// What `ordain tune` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// List the host settings that hurt latency, and how to fix each one. Changes nothing
    #[command(after_help = CHECK_EXAMPLES)]
    Check(Check),
    /// Apply a profile, and save the previous values
    #[command(after_help = APPLY_EXAMPLES)]
    Apply(Apply),
    /// Restore the previous values
    #[command(after_help = REVERT_EXAMPLES)]
    Revert(Stages),
}

#[derive(Debug, clap::Args)]
struct Stages {
    /// Limit the command to these stages, separated by commas
    #[arg(long = "stage", value_name = "STAGE,..", value_delimiter = ',', value_parser = PossibleValuesParser::new(STAGES))]
    stages: Vec<String>,
}

impl Stages {
    /// The profile of this name. Servers get the rights for AF_XDP only if the stages or the operator's own file name
    /// it.
    fn profile(&self, name: &str) -> Result<Profile, ProfileError> {
        let mut profile = Profile::find(name)?;
        profile.af_xdp |= self.stages.iter().any(|stage| stage == "af_xdp");
        Ok(profile)
    }

    fn has(&self, stage: &str) -> bool {
        self.stages.is_empty() || self.stages.iter().any(|wanted| wanted == stage)
    }
}

#[derive(Debug, clap::Args)]
struct Check {
    /// dedicated, shared, laptop, or the path of a file like those in /usr/share/ordain/tuning
    #[arg(value_name = "PROFILE")]
    profile: Option<String>,
    #[command(flatten)]
    stages: Stages,
    /// Print the findings as one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct Apply {
    /// dedicated, shared, laptop, or the path of a file [default: the profile that was applied last]
    #[arg(value_name = "PROFILE")]
    profile: Option<String>,
    #[command(flatten)]
    stages: Stages,
}

impl From<ProfileError> for Error {
    fn from(error: ProfileError) -> Self {
        Self::usage(error)
    }
}

impl From<RecordError> for Error {
    fn from(error: RecordError) -> Self {
        match &error {
            RecordError::System(cause) if cause.kind() == std::io::ErrorKind::PermissionDenied => {
                Self::permission(error)
            }
            _ => Self::usage(error),
        }
    }
}

/// Checks, applies or reverts.
///
/// # Errors
/// If there is no such profile, or no right to change this host.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let host = Host::at(Path::new("/"));
    match &args.what {
        What::Check(args) => check(&host, args),
        What::Apply(args) => {
            needs_root("apply")?;
            reloading(&host, || apply(&host, args))
        }
        What::Revert(stages) => {
            needs_root("revert")?;
            reloading(&host, || revert(&host, stages))
        }
    }
}

fn needs_root(what: &str) -> Result<(), Error> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Error::permission(format!(
        "tune {what} changes host settings, which requires root; run the same command with sudo"
    )))
}

fn check(host: &Host, args: &Check) -> Result<ExitCode, Error> {
    let applied = Record::load(host).unwrap_or_default();
    let name = args.profile.clone().or(applied.as_ref().map(|record| record.profile.clone()));
    let profile = args.stages.profile(name.as_deref().unwrap_or("dedicated"))?;
    let mut found = look(host, &profile)?;
    found.retain(|finding| args.stages.has(finding.stage));
    let is_short = |finding: &Finding| matches!(finding.verdict, CheckOutcome::Short(..) | CheckOutcome::ByHand);
    let short = found.iter().filter(|finding| is_short(finding)).count();
    if args.json {
        out::line(as_json(&profile, applied.as_ref(), &found))?;
    } else {
        let good = found.iter().filter(|finding| finding.verdict == CheckOutcome::Good).count();
        for text in found.iter().map(words).filter(|text| !text.is_empty()) {
            out::text(text + "\n")?;
        }
        let cannot = found.len() - good - short;
        out::line(format_args!(
            "profile {}: {good} settings correct, {short} to fix, {cannot} unavailable on this host",
            profile.name
        ))?;
        if found.iter().any(|finding| matches!(finding.verdict, CheckOutcome::Short(..))) {
            let stages = &args.stages.stages;
            let only = if stages.is_empty() { String::new() } else { format!(" --stage {}", stages.join(",")) };
            let needs_hands = found.iter().any(|finding| matches!(finding.verdict, CheckOutcome::ByHand));
            let fix = if needs_hands { "Some settings must be fixed by hand. Fix the rest" } else { "Fix them all" };
            out::note(format_args!("{fix} with: ordain tune apply {}{only}", ordain_os::shell::path(&profile.name)));
        }
    }
    Ok(if short == 0 { Status::Done } else { Status::No }.into())
}

/// A finding's value with the labels that the text output adds, such as those of a network device's two numbers.
fn labelled(stage: &str, value: &str) -> String {
    match (stage, value.split_once(' ')) {
        ("rings", Some((rx, tx))) => format!("rx {rx}, tx {tx}"),
        ("coalescing", Some(("0", us))) => format!("adaptive-rx off, rx-usecs {us}"),
        ("coalescing", Some((_, us))) => format!("adaptive-rx on, rx-usecs {us}"),
        ("stamps", Some((tx, rx))) => format!("tx_type {tx}, rx_filter {rx}"),
        ("interrupts", Some(("bans", list))) => format!("banned processors {list}"),
        _ => value.to_owned(),
    }
}

/// A finding as text; empty if the setting is good.
fn words(finding: &Finding) -> String {
    let Finding { stage, subject, is, want, effect, mend, .. } = finding;
    match &finding.verdict {
        CheckOutcome::Good => String::new(),
        CheckOutcome::Impossible(why) => format!("{stage:<10}  unavailable  {subject}: {why}"),
        CheckOutcome::Short(..) | CheckOutcome::ByHand => {
            let reboot = if finding.reboot { " (needs a reboot)" } else { "" };
            let pad = "";
            let is = labelled(stage, is);
            let want = labelled(stage, want);
            format!(
                "{stage:<10}  to fix       {subject}: {is}; should be: {want}{reboot}\n{pad:25}{effect}\n{pad:25}{mend}"
            )
        }
    }
}

fn as_json(profile: &Profile, applied: Option<&Record>, found: &[Finding]) -> serde_json::Value {
    let findings: Vec<_> = found
        .iter()
        .map(|finding| {
            let (verdict, why) = match &finding.verdict {
                CheckOutcome::Good => ("good", None),
                CheckOutcome::Short(..) => ("short", None),
                CheckOutcome::ByHand => ("by_hand", None),
                CheckOutcome::Impossible(why) => ("impossible", Some(why)),
            };
            let Finding { stage, subject, is, want, effect, mend, reboot, .. } = finding;
            json!({"stage": stage, "subject": subject, "is": is, "want": want, "verdict": verdict, "why": why,
                   "effect": effect, "mend": mend, "reboot": reboot})
        })
        .collect();
    json!({"schema": 1, "profile": profile.name, "applied": applied.map(|record| &record.profile), "findings": findings})
}

fn apply(host: &Host, args: &Apply) -> Result<ExitCode, Error> {
    let before = Record::load(host)?;
    let name = args.profile.clone().or(before.as_ref().map(|record| record.profile.clone()));
    let name = name.ok_or_else(|| {
        Error::usage("no profile has been applied yet; name one, for example: ordain tune apply dedicated")
    })?;
    // Make the path absolute, so that the unit that applies the profile at boot finds it.
    let name = if name.contains('/') {
        std::fs::canonicalize(&name).map_or(name, |path| path.display().to_string())
    } else {
        name
    };
    let profile = args.stages.profile(&name)?;
    let mut record = match before {
        Some(mut other) if other.profile != name => {
            // Undo the old profile first, so that none of its settings remain.
            other.revert(host, |_| true, |_, _| ())?;
            other.profile = name;
            other
        }
        Some(same) => same,
        None => Record::new(&name),
    };
    let wanted: BTreeSet<String> = match &args.profile {
        Some(_) => STAGES.iter().filter(|stage| args.stages.has(stage)).map(ToString::to_string).collect(),
        // Use the stages that were chosen last time.
        None => record.stages.iter().filter(|stage| args.stages.has(stage)).cloned().collect(),
    };
    record.stages.extend(wanted.iter().cloned());
    let Tally { set, refused, by_hand } = set_stages(host, &profile, &wanted, &mut record)?;
    out::line(format_args!(
        "profile {}: {set} settings changed, {refused} failed, {by_hand} to fix by hand (see `ordain tune check`)",
        profile.name
    ))?;
    if set > 0 {
        out::note("Restart the server to apply its new unit settings. `ordain tune revert` undoes all changes.");
    }
    let has_unit =
        ["/usr/lib", "/etc"].iter().any(|dir| host.has(&format!("{dir}/systemd/system/ordain-tune.service")));
    if set > 0 && !has_unit {
        out::note(
            "Most of these changes will not survive a reboot, because ordain-tune.service is not installed. Arrange \
             for `ordain tune apply` to run at boot.",
        );
    }
    Ok(if refused == 0 { Status::Done } else { Status::No }.into())
}

/// What became of the findings of one `apply`.
#[derive(Default)]
struct Tally {
    set: usize,
    refused: usize,
    by_hand: usize,
}

fn set_stages(host: &Host, profile: &Profile, wanted: &BTreeSet<String>, record: &mut Record) -> Result<Tally, Error> {
    if wanted.contains("interrupts") {
        // Their numbers change with a boot, so each is tried again.
        record.managed.clear();
        record.save(host)?;
    }
    let mut tally = Tally::default();
    for stage in STAGES.into_iter().filter(|stage| wanted.contains(*stage)) {
        // Check again for each stage: a device whose rings were changed may have other interrupts.
        let findings = look(host, profile)?;
        let mut accepted = Vec::new();
        for finding @ Finding { subject, is, verdict, .. } in findings.iter().filter(|found| found.stage == stage) {
            match verdict {
                CheckOutcome::Short(knob, value) => match record.change(host, stage, knob, value)? {
                    Ok(()) => accepted.push(finding),
                    Err(cause) if is_managed(subject, &cause) => {
                        record.managed.insert(subject.clone());
                        out::line(format_args!(
                            "{stage}: {subject} is still {is}, because the kernel manages this interrupt and does not \
                             allow changes"
                        ))?;
                    }
                    Err(cause) => {
                        tally.refused += 1;
                        out::note(format_args!("ordain: {stage}: cannot change {subject}: {cause}"));
                    }
                },
                CheckOutcome::ByHand => tally.by_hand += 1,
                CheckOutcome::Good | CheckOutcome::Impossible(_) => {}
            }
        }
        confirm(&accepted, &look(host, profile)?, &mut tally)?;
    }
    record.save(host)?;
    Ok(tally)
}

/// Reports the changes that the system has `accepted`, by what was found `afterwards`. A driver may accept a value, and
/// then use another.
fn confirm(accepted: &[&Finding], afterwards: &[Finding], tally: &mut Tally) -> Result<(), Error> {
    for Finding { stage, subject, is, want, verdict, .. } in accepted {
        match afterwards.iter().find(|found| found.verdict == *verdict) {
            None => {
                tally.set += 1;
                out::line(format_args!("{stage}: {subject} was {is}, is now {want}"))?;
            }
            Some(still_short) => {
                tally.refused += 1;
                let [want, now] = [want, &still_short.is].map(|value| labelled(stage, value));
                out::note(format_args!("ordain: {stage}: {subject} accepted the value `{want}`, but reports `{now}`"));
            }
        }
    }
    Ok(())
}

/// Whether this is how the kernel refuses to move an interrupt that it manages; older ones say EIO.
fn is_managed(path: &str, cause: &std::io::Error) -> bool {
    path.ends_with("/smp_affinity_list") && matches!(cause.raw_os_error(), Some(libc::EIO | libc::EPERM))
}

fn revert(host: &Host, stages: &Stages) -> Result<ExitCode, Error> {
    let Some(mut record) = Record::load(host)? else {
        out::line("nothing to undo: no profile is applied")?;
        return Ok(ExitCode::SUCCESS);
    };
    let reverts_boot = stages.has("boot") && record.changes.iter().any(|change| change.stage == "boot");
    let mut lines = Vec::new();
    let mut refused = 0;
    record.revert(
        host,
        |stage| stages.has(stage),
        |change, undone| {
            if matches!(undone, Undone::Refused(_)) {
                refused += 1;
            }
            lines.push(describe_undo(change, undone));
        },
    )?;
    for line in lines {
        out::line(line)?;
    }
    if reverts_boot {
        out::note("Run update-grub, so that the next boot no longer uses the tuned kernel parameters.");
    }
    Ok(if refused == 0 { Status::Done } else { Status::No }.into())
}

/// One line about the attempt to undo a change. A value of several lines is not quoted.
fn describe_undo(change: &Change, undone: &Undone) -> String {
    let subject = match &change.knob {
        Knob::Kernel(name) | Knob::File(name) | Knob::Rings(name) | Knob::Coalescing(name) | Knob::Stamps(name) => name,
    };
    let stage = &change.stage;
    let was = match change.before.as_deref() {
        None => "absent",
        Some(text) if text.contains('\n') => "several lines",
        Some(text) => text,
    };
    match undone {
        Undone::Restored => format!("{stage}: restored {subject} (originally {was})"),
        Undone::Foreign(None) => {
            format!("{stage}: {subject} no longer exists, so it was not restored (originally {was})")
        }
        Undone::Foreign(Some(now)) => {
            let now = if now.contains('\n') { "different" } else { now };
            format!(
                "{stage}: {subject} was not restored, because it was changed outside `ordain tune` (now {now}, \
                 originally {was})"
            )
        }
        Undone::Refused(cause) => {
            format!("{stage}: cannot restore {subject}: {cause} (originally {was})")
        }
    }
}

/// Does `work`, then has systemd and irqbalance reload the drop-ins that it changed.
fn reloading(host: &Host, work: impl FnOnce() -> Result<ExitCode, Error>) -> Result<ExitCode, Error> {
    let read = |path: &str| host.get(&Knob::File(path.to_owned())).ok().flatten();
    let read_own = || [DROP_IN, RIGHTS_DROP_IN].map(read);
    let own_before = read_own();
    let irqbalance_before = read(IRQBALANCE);
    let done = work();
    let has_irqbalance_changed = read(IRQBALANCE) != irqbalance_before;
    let has_any_changed = has_irqbalance_changed || read_own() != own_before;
    if has_any_changed && sd_notify::booted().unwrap_or(false) {
        systemctl("daemon-reload");
        if has_irqbalance_changed {
            // At a boot, waiting for another unit could block this one.
            let is_restarted = systemctl("try-restart --no-block irqbalance.service");
            if is_restarted {
                out::note("Asked systemd to restart irqbalance (if it is running), to load its new settings.");
            }
        }
    }
    done
}

fn systemctl(arguments: &str) -> bool {
    let status = std::process::Command::new("systemctl").args(arguments.split(' ')).status();
    let is_done = status.is_ok_and(|status| status.success());
    if !is_done {
        out::note(format_args!(
            "ordain: the new settings are not active yet, because systemctl failed. Run it by hand: \
             systemctl {arguments}"
        ));
    }
    is_done
}
