//! Tests the generated completion scripts. The bash script is run in bash.

use std::process::Command;

use crate::process::klamm;

fn script(shell: &str) -> String {
    let output = klamm().args(["completions", shell]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn bash_completes_tools_subcommands_and_options() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("klamm.bash");
    std::fs::write(&file, script("bash")).unwrap();
    let complete = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        function=$(complete -p "${1##*/}" | sed 's/.*-F \([^ ]*\).*/\1/')
        "$function" "$1" "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo "${COMPREPLY[*]}""#;
    for (line, expected) in [
        ("klamm consumer-", "consumer-groups consumer-perf-test"),
        ("klamm dev --nod", "--nodes"),
        ("klamm check --boot", "--bootstrap-server"),
        ("klamm status --sa", "--safe-to-stop"),
        ("klamm mirror promote --compare co", "compacted"),
        ("klamm acl explain --prin", "--principal"),
        ("klamm export --dr", "--dry-run"),
        ("klamm import --ov", "--overwrite"),
        ("klamm topics --list --bo", "--bootstrap-server"),
        ("klamm consumer-groups --to-e", "--to-earliest"),
        ("klamm metadata-quorum describe --r", "--replication"),
        ("bin/kafka-topics.sh --js", "--json"),
        ("kafka-metadata-quorum.sh add", "add-controller"),
        ("kafka-metadata-quorum.sh add-controller --d", "--dry-run"),
    ] {
        let output = Command::new("bash")
            .args(["-c", complete])
            .arg(&file)
            .args(line.split(' '))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(text.trim_end(), expected, "{line}");
    }
}

#[test]
fn the_zsh_and_fish_scripts_cover_the_kafka_scripts() {
    assert!(script("zsh").contains("compdef _kafka-topics.sh kafka-topics.sh"));
    assert!(script("fish").contains("complete -c kafka-topics.sh -l under-replicated-partitions"));
}
