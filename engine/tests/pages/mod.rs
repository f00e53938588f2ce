//! Runs the shell blocks of the operators' pages, taken from the pages themselves, on a machine with the Debian package.
//!
//! Each page gets a [`Machine`] on which the service runs with the key `greeting`, and a backup of it is in
//! `/mnt/backups/flotilla/`. Its blocks run in order, and each command must succeed. Comments in the lines directly above
//! a block change that:
//!
//! * `<!-- not run: REASON -->`
//! * `<!-- before: COMMANDS -->` does what the text expects the reader to have done.
//! * `<!-- after: COMMANDS -->` checks the result, or prepares the machine for the next blocks.

mod machine;

use machine::Machine;
use std::path::{Path, PathBuf};

/// The folders of `docs/` whose pages are run. The commands in other folders build, test and
/// measure.
const OPERATOR_FOLDERS: [&str; 2] = ["operate", "reference"];

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// The shell blocks of a page that are to be run, each with its line number and the commands of its
/// `before` and `after` comments.
fn blocks(page: &str) -> Vec<(usize, String)> {
    let (mut found, mut marks) = (Vec::new(), Vec::new());
    let mut lines = (1..).zip(page.lines().map(str::trim));
    while let Some((number, line)) = lines.next() {
        if let Some(mark) = line.strip_prefix("<!--").and_then(|it| it.strip_suffix("-->")) {
            marks.push(mark.trim());
            continue;
        }
        let marks = std::mem::take(&mut marks);
        let Some(language) = line.strip_prefix("```") else { continue };
        let body = lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```");
        let body: Vec<&str> = body.collect();
        let marked = |name| marks.iter().filter_map(move |mark| mark.strip_prefix(name));
        let has_reason = marked("not run: ").next().is_some();
        if ["sh", "bash", "shell"].contains(&language) && !has_reason {
            let script: Vec<&str> =
                marked("before: ").chain(body).chain(marked("after: ")).collect();
            found.push((number, script.join("\n")));
        }
    }
    found
}

fn run_page(name: &str, blocks: &[(usize, String)]) {
    let machine = Machine::with_package();
    machine.run(
        "the preparation",
        "systemctl start flotilla\nflotilla put greeting hello\nflotilla backup create /mnt/backups/flotilla/",
    );
    for (line, script) in blocks {
        machine.run(&format!("the block at docs/{name}:{line}"), script);
    }
}

#[test]
fn the_commands_of_the_operators_pages_run() {
    let mut pages = Vec::new();
    for folder in OPERATOR_FOLDERS {
        for entry in repository("docs").join(folder).read_dir().unwrap() {
            let name = format!("{folder}/{}", entry.unwrap().file_name().display());
            let text = std::fs::read_to_string(repository("docs").join(&name)).unwrap();
            pages.push((name, blocks(&text)));
        }
    }
    pages.retain(|(_, blocks)| !blocks.is_empty());
    assert!(pages.len() >= 8, "the pages are written in another way: {pages:?}");
    std::thread::scope(|scope| {
        for (name, blocks) in &pages {
            scope.spawn(move || run_page(name, blocks));
        }
    });
}

#[test]
fn a_block_is_run_unless_it_has_a_reason() {
    let page = "```sh\na\n```\n<!-- not run: it needs Docker -->\n```sh\nb\n```\n<!-- not run: -->\n```sh\nc\n```\n\
                ```text\nd\n```\n  <!-- after: g -->\n  <!-- before: e -->\n  ```sh\n  f\n  ```\n";
    let expected = [(1, "a"), (9, "c"), (17, "e\nf\ng")];
    assert_eq!(blocks(page), expected.map(|(line, script)| (line, script.to_owned())));
}

/// Earlier manuals restored into another directory than the one that the package uses.
#[test]
fn the_service_begins_no_empty_cluster_beside_a_restored_one() {
    Machine::with_package().run(
        "a restore into another directory",
        "systemctl start flotilla
         flotilla put greeting hello
         flotilla backup create /mnt/backups/flotilla/
         systemctl stop flotilla
         rm -r /var/lib/flotilla/flotilla-data
         flotilla backup restore /mnt/backups/flotilla/ --data-dir /var/lib/flotilla/data
         if systemctl start flotilla 2> refusal; then exit 1; fi
         grep 'there is data of a node in /var/lib/flotilla/data' refusal
         mv /var/lib/flotilla/data /var/lib/flotilla/flotilla-data
         systemctl start flotilla
         flotilla get greeting",
    );
}

/// Meaningful only if the tests run as root, because only then does the service run as another
/// user.
#[test]
fn the_service_can_open_what_root_has_written() {
    Machine::with_package().run(
        "commands of root on data directories",
        "data=/var/lib/flotilla/flotilla-data
         serves() { systemctl start flotilla; flotilla get greeting; systemctl stop flotilla; }
         systemctl start flotilla
         flotilla put greeting hello
         systemctl stop flotilla
         flotilla backup create stopped.backup --data-dir $data
         serves
         flotilla recover --data-dir $data --into /mnt/new
         rm -r $data
         mv /mnt/new $data
         serves
         rm -r $data
         flotilla backup restore stopped.backup --data-dir $data
         serves",
    );
}
