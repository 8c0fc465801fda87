//! The name of a file stays text: it begins no line of a report, and is one word of a suggested command.
use crate::support::{Cluster, Run, ordain};

const NAME: &str = "-a $(b)\nforged";

#[test]
fn an_odd_name_forges_no_line_and_survives_a_suggested_command() {
    let cluster = Cluster::start(1);
    cluster.run("order --participants 1").expect(0, "");
    let said = |words: &[&str]| {
        let mut command = ordain();
        command.current_dir(cluster.dir()).env("ORDAIN_CONFIG", cluster.config());
        let said = Run::of(command.args(words).args(["--", NAME])).said();
        assert!(said.contains(r"$(b)\nforged"), "{said}");
        assert!(!said.lines().any(|line| line.trim_start().starts_with("forged")), "{said}");
        said
    };
    said(&["backup"]);
    said(&["journal", "check"]);
    said(&["restore"]);
    std::fs::remove_file(cluster.dir().join(NAME)).unwrap();
    let advice = said(&["init"]);
    assert!(advice.contains(r#"--config "$(printf -- './-a $(b)\nforged/ordain.toml')""#), "{advice}");
}
