//! `flotilla completions` and `flotilla man`.

use crate::kit::run_with;

#[test]
fn completions_and_pages_have_the_commands_and_their_flags() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run_with(&["completions", shell]);
        assert_eq!(script.code, Some(0), "{}", script.stderr);
        assert!(script.stdout.contains("undrain") && script.stdout.contains("no-wait"), "{shell}");
    }
    let dir = tempfile::tempdir().unwrap();
    let pages = dir.path().join("man/man1");
    let written = run_with(&["man", "--out", pages.to_str().unwrap()]);
    assert_eq!(written.code, Some(0), "{written:?}");
    let page = |name: &str| std::fs::read_to_string(pages.join(name)).unwrap();
    assert!(page("flotilla.1").contains("flotilla\\-status(1)"));
    assert!(page("flotilla-node-drain.1").contains("\\-\\-no\\-wait"));
    let refused = run_with(&["man", "--out", pages.join("flotilla.1").to_str().unwrap()]);
    assert!(refused.code == Some(1) && refused.stderr.contains("flotilla.1"), "{refused:?}");
}
