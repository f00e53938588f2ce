//! The command `size`, as users run it, with and without access to control groups.

use std::process::Command;

const PHASES: &str = "load:2,rest:10ms,get:16:50ms,absent:50ms,scan:50ms,put:50ms,batch:2:50ms,\
                      restart,split:2:50ms,idle:10ms,bulk-load,full-scan,expire:50ms";

/// Runs the command, checks that it leaves nothing behind, and returns its output.
fn size(arguments: &str) -> Result<String, String> {
    let data = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla-bench"));
    command.args(["size", "--rows", "2500", "--dir"]).arg(data.path());
    let output = command.args(arguments.split_whitespace()).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!said.contains("cannot remove"), "{said}");
    assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    if output.status.success() { Ok(said) } else { Err(said) }
}

#[test]
fn every_phase_is_measured_in_the_processes_that_hold_the_data() {
    for (store, bytes_min) in [("", 256), ("--mixed", 100), ("--cluster 3", 512)] {
        let arguments = format!("{store} --phases {PHASES}");
        let said = size(&arguments).unwrap_or_else(|said| {
            assert!(said.contains("cannot limit memory"), "{said}");
            size(&format!("{arguments} --memory 0")).unwrap()
        });
        let lines = said.lines().skip_while(|line| !line.starts_with("load"));
        let rows: Vec<Vec<&str>> = lines.map(|line| line.split_whitespace().collect()).collect();
        for (at, phase) in PHASES.split(',').enumerate() {
            assert_eq!(rows[at][0], phase, "{said}");
        }
        let written_per_row: u64 = rows[0][10].replace(',', "").parse().unwrap();
        assert!(written_per_row >= bytes_min && said.contains("split in"), "{said}");
    }
}

#[test]
fn arguments_that_cannot_take_effect_are_refused() {
    for (arguments, error) in [
        ("--phases get", "begin --phases with load"),
        ("--phases load,gets", "there is no phase `gets`"),
        ("--phases load:5s", "load takes no time"),
        ("--phases load,idle:60", "idle takes no threads"),
        ("--phases load:0", "1 to 1024 threads"),
        ("--binary flotilla", "need --cluster"),
    ] {
        let said = size(arguments).unwrap_err();
        assert!(said.contains(error), "{said}");
    }
}
