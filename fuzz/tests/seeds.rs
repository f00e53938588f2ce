//! Checks, without a fuzzer, that the stored seeds equal the generated ones and that no target
//! fails on them. `UPDATE=1` rewrites them.

use std::fs;
use std::path::{Path, PathBuf};

use flotilla_fuzz::{TARGETS, seeds};

fn home() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds")
}

#[test]
fn seeds_are_those_of_the_code() {
    for (target, name, bytes) in seeds::all() {
        let path = home().join(target).join(&name);
        if std::env::var_os("UPDATE").is_some() {
            fs::create_dir_all(path.parent().expect("a folder")).unwrap();
            fs::write(&path, &bytes).unwrap();
        }
        let kept = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert!(kept == bytes, "{} is not what the code makes: UPDATE=1", path.display());
    }
}

/// Replays every file below `seeds/`, including inputs that a fuzzer has found.
#[test]
fn no_target_finds_fault_with_what_is_kept() {
    let mut bytes = 0;
    for (target, run) in TARGETS {
        let mut count = 0;
        for entry in fs::read_dir(home().join(target)).unwrap() {
            let seed = fs::read(entry.unwrap().path()).unwrap();
            bytes += seed.len();
            run(&seed);
            count += 1;
        }
        assert!(count > 5, "{target} has {count} seeds");
    }
    assert!(bytes < 100 << 10, "{bytes} bytes of seeds");
}
