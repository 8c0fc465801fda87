//! Generates `docs/reference/settings.md` from the table of settings, and tests that the page is up to date.
use crate::schema::{SECTIONS, Scope, Setting, documented};
use crate::template::BASIC;
use crate::value::Kind;

const REGENERATE: &str = "ORDAIN_UPDATE_DOCS=1 cargo test --lib settings_page";
const WIDTH: usize = 120;

const INTRODUCTION: &str = r#"# Settings

All servers of a cluster use the same `ordain.toml`. It lists the servers, and everything else has a default. But a
server that other hosts can reach starts only if the file also sets `encryption`, `bootstrap`, `journal.on` and the four
`allowed` lists, as `ordain init` does.

```toml
[[server]]             # 1, 3, 5 or 7 of these
id = 1                 # 1 to the number of servers
host = "10.0.0.1"      # an address or a name
peer_port = 7100       # UDP, for the other servers
client_port = 7101     # UDP, for clients

[broadcast]
beat = "5ms"           # the setting broadcast.beat
```

| to | run |
|---|---|
| write a file with the basic settings | `ordain init DIR` |
| find the errors in a file | `ordain config check FILE` |
| see each value and where it comes from | `ordain config show FILE` |
| override a value for one command | `--set broadcast.beat=5ms` |
| override a value with a variable (`--set` wins) | `ORDAIN_SET_BROADCAST_BEAT=5ms`, `ORDAIN_SET_SERVER_1_HOST=db-1` |

A duration needs a unit: `ns`, `us`, `ms`, `s`, `min`, `h`, `d` or `w`. A size is in bytes, `KiB`, `MiB`, `GiB` or
`TiB`. A relative path is resolved against the file's directory. The file may be encoded in UTF-8 or UTF-16.

Values have the same syntax in the file, after `--set` and in an environment variable. A boolean is `true`, `yes`, `on`
or `1`, or else `false`, `no`, `off` or `0`. Keywords such as `none` are case-insensitive, but names and paths are
case-sensitive. One pair of quotes around a value is ignored, and so is a comma at the end of a list. A value with two
possible meanings, such as `5m`, is refused.

A server reads its settings at start, so [change them by a rolling restart](../operate/operating.md#change-a-setting).
Only [the access lists](../operate/security.md#access-control) can also be reloaded while the server runs.
Servers may have different values, except for the settings that are marked:

- **Same on all servers**: servers with different values refuse to work together.
- **Agreed**: a new value takes effect once all servers have it.
- **Announced**: values must match while the cluster first forms.
"#;

/// A paragraph, wrapped at spaces outside code spans.
fn paragraph(text: &str) -> String {
    let mut is_code = false;
    let words = text.trim().split(|c| {
        is_code ^= c == '`';
        c == ' ' && !is_code
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut().filter(|line| line.len() + 1 + word.len() <= WIDTH) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    format!("\n{}\n", lines.join("\n"))
}

/// The type and range of a setting. The introduction explains the units once.
fn values(kind: Kind) -> String {
    let name = match kind {
        Kind::Count { .. } | Kind::Power { .. } | Kind::AutoOr { .. } | Kind::Signed { .. } => "Integer",
        Kind::Duration { .. } | Kind::DurationOrNone { .. } | Kind::DurationOrNever { .. } | Kind::Shift { .. } => {
            "Duration"
        }
        Kind::Bytes { .. } => "Size",
        Kind::Flag => return "Boolean".to_owned(),
        Kind::Path => return "Path".to_owned(),
        Kind::Choice(_) | Kind::ChoiceWithHidden { .. } => {
            return format!("One of `{}`", kind.offered_words().join("`, `"));
        }
        Kind::Map | Kind::Weights | Kind::Allowed | Kind::AllowedOrInherit | Kind::Host => "String",
    };
    let allowed = kind.allowed();
    let range = allowed.split(" (").next();
    format!("{name}: {}", range.unwrap_or_default().replacen("none,", "`none`,", 1).replacen("never,", "`never`,", 1))
}

fn entry(setting: &Setting) -> String {
    let Setting { key, kind, default, .. } = setting;
    let laptop = setting.laptop.map_or_else(String::new, |laptop| format!(" (`{laptop}` in the laptop profile)"));
    let scope = match setting.scope {
        Scope::Shared => " **Same on all servers.**",
        Scope::Agreed => " **Agreed.**",
        Scope::Told => " **Announced.**",
        Scope::Local => "",
    };
    let advanced = if BASIC.contains(key) { "" } else { "*Advanced.* " };
    let facts = paragraph(&format!("{advanced}Default `{default}`{laptop}. {}.{scope}", values(*kind)));
    format!("\n### `{key}`\n{}{facts}", paragraph(&setting.help.concat()))
}

fn page() -> String {
    let basic: Vec<_> = BASIC.iter().map(|key| format!("[`{key}`](#{})", key.replace('.', ""))).collect();
    let contents = paragraph(&format!(
        "The basic settings are {}. The others are marked *advanced*: leave them alone unless a message or this manual \
         names them.",
        basic.join(", ")
    ));
    let mut body = String::new();
    for (name, help) in SECTIONS {
        let entries: String = documented().filter(|setting| setting.section == *name).map(entry).collect();
        if entries.is_empty() {
            continue;
        }
        let title = if name.is_empty() { "General" } else { name };
        let help = help.concat();
        body += &format!("\n## {title}\n{}{entries}", paragraph(&help));
    }
    format!("{INTRODUCTION}{contents}{body}\n<!-- Generated from src/appliance/config/schema.rs: {REGENERATE} -->\n")
}

#[test]
fn settings_page_matches_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/settings.md");
    if std::env::var_os("ORDAIN_UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|text| text == page());
    assert!(is_current, "docs/reference/settings.md differs from the table of settings; run `{REGENERATE}`");
}
