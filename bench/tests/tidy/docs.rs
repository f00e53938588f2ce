//! References to and from the manual.
//!
//! * A link in a page leads to a file and a heading that exist, and `file.rs::function` to a function.
//! * A page below `docs/` that code, a script or a configuration names exists, and has the heading that is named.
//! * The index links to every page below `docs/`.

use crate::tidy::Report;
use crate::tidy::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

/// The index of the manual.
const INDEX: &str = "docs/README.md";

/// Runs the checks of this file.
pub fn check(tree: &Tree, report: &mut Report) {
    // Skip symlinks: a crate's link to a page at the root is checked at its target.
    let is_link = |path: &str| tree.root.join(path).is_symlink();
    let files = tree.text_files().into_iter().filter(|(path, _)| !is_link(path));
    let (pages, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
        files.partition(|(path, _)| path.ends_with(".md"));
    check_index(&pages, report);
    for (path, text) in &others {
        for (at, line) in text.lines().enumerate() {
            for target in named_pages(line) {
                if let Some(problem) = broken_link(&tree.root, &pages, "README.md", target) {
                    report.problem(path, at + 1, "links", format!("`{target}`: {problem}"));
                }
            }
        }
    }
    for (path, text) in &pages {
        for (at, line) in prose(text) {
            for target in links(line) {
                if let Some(problem) = broken_link(&tree.root, &pages, path, target) {
                    report.problem(path, at, "links", format!("`{target}`: {problem}"));
                }
            }
            for (file, function) in functions(line) {
                let has_it = tree.sources().any(|source| {
                    (source.path == file || source.path.ends_with(&format!("/{file}")))
                        && source.functions().iter().any(|known| known.name == function)
                });
                if !has_it {
                    let text =
                        format!("no function `{function}` in a file `{file}`: follow its new name");
                    report.problem(path, at, "functions", text);
                }
            }
        }
    }
}

fn check_index(pages: &BTreeMap<String, String>, report: &mut Report) {
    let targets = prose(&pages[INDEX]).flat_map(|(_, line)| links(line));
    let files = targets.filter_map(|target| target.split('#').next());
    let linked: BTreeSet<PathBuf> = files.map(|it| normal(&Path::new("docs").join(it))).collect();
    for page in pages.keys().filter(|page| page.starts_with("docs/") && *page != INDEX) {
        if !linked.contains(Path::new(page)) {
            report.problem(page, 0, "links", format!("link to this page from {INDEX}"));
        }
    }
}

/// The paths of pages below `docs/` in a line of any text, each with its `#anchor` if it has one.
fn named_pages(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !"/._-#".contains(c));
    words.filter_map(|word| {
        let start = if word.starts_with("docs/") { 0 } else { word.find("/docs/")? + 1 };
        let target = word[start..].trim_end_matches('.');
        target.split('#').next()?.ends_with(".md").then_some(target)
    })
}

/// Lines outside of code blocks, with their numbers from 1.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    text.lines().enumerate().filter_map(move |(at, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        (!is_code && !is_fence).then_some((at + 1, line))
    })
}

/// The targets of `[text](target)`, except URLs.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"))
}

/// Code spans such as `replica/apply.rs::apply`.
fn functions(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let spans = line.split('`').skip(1).step_by(2);
    spans.filter_map(|span| span.split_once("::")).filter(|(file, _)| file.ends_with(".rs"))
}

/// The problem with a link on the page `from`, if there is one.
fn broken_link(
    root: &Path,
    pages: &BTreeMap<String, String>,
    from: &str,
    target: &str,
) -> Option<String> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => PathBuf::from(from),
        _ => normal(&Path::new(from).parent()?.join(file)),
    };
    if !root.join(&path).exists() {
        return Some("no such file".to_owned());
    }
    let page = pages.get(path.to_str()?)?;
    let has_it = anchor.is_empty() || anchors(page).contains(anchor);
    (!has_it).then(|| "no such heading".to_owned())
}

/// The path without `..`.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = normal.pop(),
            Component::CurDir => {}
            part => normal.push(part),
        }
    }
    normal
}

/// The anchors that GitHub gives to headings: small letters, digits, `-` and `_`.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(page).filter(|(_, line)| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_' | ' '));
        let anchor: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
        let again = (1..).map(|n| format!("{anchor}-{n}"));
        let free = std::iter::once(anchor.clone()).chain(again).find(|it| !anchors.contains(it));
        anchors.extend(free);
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planted_links_are_found() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let page = "# A title: with `code`\n\n```text\n# no heading\n```\n\n## Twice\n\n## Twice\n";
        let pages = BTreeMap::from([("Cargo.toml".to_owned(), page.to_owned())]);
        let broken = |target: &str| broken_link(root, &pages, "src/page.md", target).is_some();
        for fine in
            ["../Cargo.toml", "lib.rs", "../Cargo.toml#a-title-with-code", "../Cargo.toml#twice-1"]
        {
            assert!(!broken(fine), "{fine}");
        }
        for bad in ["Cargo.toml", "../Cargo.toml#no-heading", "../Cargo.toml#twice-2"] {
            assert!(broken(bad), "{bad}");
        }
        let line = "see [a](b.md#c), [d](https://example.com) and `e/f.rs::g`";
        assert_eq!(links(line).collect::<Vec<_>>(), ["b.md#c"]);
        assert_eq!(functions(line).collect::<Vec<_>>(), [("e/f.rs", "g")]);
    }

    #[test]
    fn pages_are_recognized_in_code_and_in_urls() {
        // Write `D` for `docs`, so that the link check of this file does not see these nonexistent
        // pages.
        let line =
            "see D/a.md. Or `../D/b/c.md#d-e`, https://host/D/f.md#g, not D/*.md or myD/h.md";
        let line = line.replace('D', "docs");
        let found: Vec<&str> = named_pages(&line).map(|page| &page["docs/".len()..]).collect();
        assert_eq!(found, ["a.md", "b/c.md#d-e", "f.md#g"]);
    }

    #[test]
    fn a_planted_page_that_the_index_lacks_is_found() {
        let page = |name: &str| (format!("docs/{name}"), String::new());
        let index = (INDEX.to_owned(), "[a](b/a.md#c)".to_owned());
        let mut report = Report::default();
        check_index(&[index, page("b/a.md"), page("lost.md")].into(), &mut report);
        let [lost] = &report.problems[..] else { panic!("{:?}", report.problems) };
        assert!(lost.contains("lost.md"), "{lost}");
    }
}
