//! Builds the graph of which files of a crate use names from which other files.
//!
//! A name is attributed to the file that defines it, not to a file that re-exports it with
//! `pub use`. Paths are read from the code as written: macro expansions and method calls are not
//! seen.

use crate::tidy::source::Source;
use std::collections::{BTreeMap, BTreeSet};

/// The dependency graph: for each file, the files that it uses and the names that it uses from
/// each.
pub type Arrows<'a> = BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<String>>>;

/// The dependency graph of each crate of a package, which may have a library and binaries.
pub fn arrows(sources: &[Source]) -> Vec<Arrows<'_>> {
    let is_root = |source: &&Source| ["lib.rs", "main.rs"].contains(&file_name(&source.path));
    let folders: BTreeSet<&str> = sources.iter().filter(is_root).map(folder).collect();
    let crate_of = |source: &Source| {
        let holds = |folder: &&&str| source.path.starts_with(&format!("{folder}/"));
        folders.iter().filter(holds).max_by_key(|folder| folder.len()).copied()
    };
    let of_crate = |root: &&str| {
        let files = sources.iter().filter(|source| crate_of(source) == Some(root));
        Crate::read(root, files.collect()).arrows()
    };
    folders.iter().map(of_crate).collect()
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn folder(source: &Source) -> &str {
    source.path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

type Path = Vec<String>;

/// The item or module that a path resolves to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// An item that this module defines.
    Item(usize),
    Module(usize),
    /// Something of another crate.
    Elsewhere,
}

/// A file, as a module.
struct Module<'a> {
    file: &'a str,
    /// The module's path from the crate root.
    path: Path,
    code: Code,
}

struct Crate<'a> {
    modules: Vec<Module<'a>>,
    by_path: BTreeMap<Path, usize>,
}

impl<'a> Crate<'a> {
    fn read(root: &str, mut files: Vec<&'a Source>) -> Crate<'a> {
        // A binary next to a library is a separate crate, so leave it out.
        if files.iter().any(|source| source.path == format!("{root}/lib.rs")) {
            files.retain(|source| source.path != format!("{root}/main.rs"));
        }
        let modules: Vec<Module<'_>> = files
            .into_iter()
            .map(|source| {
                let inside = source.path[root.len() + 1..].trim_end_matches(".rs");
                let mut path: Path = inside.split('/').map(str::to_owned).collect();
                path.pop_if(|last| ["lib", "main", "mod"].contains(&last.as_str()));
                let text: Vec<&str> = source.production().map(|(_, line)| line).collect();
                Module { file: &source.path, path, code: Code::read(&text.join("\n")) }
            })
            .collect();
        let paths = modules.iter().enumerate().map(|(at, module)| (module.path.clone(), at));
        let by_path = paths.collect();
        Crate { modules, by_path }
    }

    fn arrows(&self) -> Arrows<'a> {
        let mut arrows = Arrows::new();
        for (at, module) in self.modules.iter().enumerate() {
            let code = &module.code;
            let imports = code.imports.iter().filter(|it| !it.is_public || code.uses(&it.name));
            for path in imports.map(|import| &import.path).chain(&code.paths) {
                let glob = path.last().is_some_and(|last| last == "*");
                let path = if glob { &path[..path.len() - 1] } else { path };
                let target = match self.resolve(at, path, &mut BTreeSet::new()) {
                    Some(Target::Item(target)) => target,
                    Some(Target::Module(target)) if glob => target,
                    // Importing a module is not a use; its names count where they are used.
                    _ => continue,
                };
                if target != at {
                    let names = arrows.entry(module.file).or_default();
                    let names = names.entry(self.modules[target].file).or_default();
                    names.extend(path.last().cloned());
                }
            }
        }
        arrows
    }

    /// Resolves `path` in module `at`. `None` if the name is not defined in this crate. `seen` has
    /// the imports already followed.
    fn resolve(
        &self,
        at: usize,
        path: &[String],
        seen: &mut BTreeSet<(usize, String)>,
    ) -> Option<Target> {
        let mut place = self.modules[at].path.clone();
        let mut rest = path;
        while let Some((first, others)) = rest.split_first() {
            match first.as_str() {
                "crate" => place.clear(),
                "super" => _ = place.pop(),
                "self" => {}
                _ => break,
            }
            rest = others;
        }
        let module = *self.by_path.get(&place)?;
        let target = self.look_up(module, rest, seen);
        // If the name is not found in the module that the path names, assume that a macro defined
        // the name in that module.
        target.or((rest.len() < path.len()).then_some(Target::Item(module)))
    }

    fn look_up(
        &self,
        at: usize,
        path: &[String],
        seen: &mut BTreeSet<(usize, String)>,
    ) -> Option<Target> {
        let Some((name, rest)) = path.split_first() else { return Some(Target::Module(at)) };
        let Module { path: place, code, .. } = &self.modules[at];
        let child: Path = place.iter().chain([name]).cloned().collect();
        if let Some(child) = self.by_path.get(&child) {
            return self.look_up(*child, rest, seen).or(Some(Target::Item(*child)));
        }
        if code.defined.contains(name) {
            return Some(Target::Item(at));
        }
        if !seen.insert((at, name.clone())) {
            return None;
        }
        if let Some(import) = code.imports.iter().find(|import| import.name == *name) {
            let path: Path = import.path.iter().chain(rest).cloned().collect();
            return self.resolve(at, &path, seen).or(Some(Target::Elsewhere));
        }
        let mut globs = code.imports.iter().filter(|import| import.name == "*");
        globs.find_map(|import| {
            match self.resolve(at, &import.path[..import.path.len() - 1], seen)? {
                Target::Module(module) => self.look_up(module, path, seen),
                _ => None,
            }
        })
    }
}

/// An imported name and its path. A glob import has the name `*`.
struct Import {
    name: String,
    path: Path,
    is_public: bool,
}

/// The names in a file.
#[derive(Default)]
struct Code {
    imports: Vec<Import>,
    defined: BTreeSet<String>,
    /// Paths outside of imports.
    paths: Vec<Path>,
    /// All words outside of imports.
    words: BTreeSet<String>,
}

impl Code {
    fn uses(&self, name: &str) -> bool {
        self.words.contains(name)
    }

    /// Reads code without comments and literals.
    fn read(text: &str) -> Code {
        const DEFINE: [&str; 9] =
            ["fn", "struct", "enum", "trait", "type", "const", "static", "union", "mod"];
        let tokens = tokens(text);
        let (mut code, mut at) = (Code::default(), 0);
        while at < tokens.len() {
            let (token, next) = (tokens[at], tokens.get(at + 1).copied().unwrap_or_default());
            if token == "use" && next != "<" {
                let is_public = at > 0 && ["pub", ")"].contains(&tokens[at - 1]);
                at += 1;
                code.read_use(&tokens, &mut at, &[], is_public);
                continue;
            }
            if DEFINE.contains(&token) {
                code.defined.insert(next.to_owned());
            } else if token == "macro_rules" {
                code.defined.extend(tokens.get(at + 2).map(|name| (*name).to_owned()));
            }
            at += 1;
            if !token.starts_with(is_word) {
                continue;
            }
            code.words.insert(token.to_owned());
            let mut path = vec![token.to_owned()];
            while tokens.get(at) == Some(&"::")
                && let Some(name) = tokens.get(at + 1).filter(|name| name.starts_with(is_word))
            {
                path.push((*name).to_owned());
                at += 2;
            }
            if path.len() > 1 {
                code.paths.push(path);
            }
        }
        code
    }

    /// Reads one import, or one member of an import group, up to its comma, brace or semicolon.
    fn read_use(&mut self, tokens: &[&str], at: &mut usize, prefix: &[String], is_public: bool) {
        let mut path = prefix.to_vec();
        let mut name = None;
        while let Some(token) = tokens.get(*at) {
            match *token {
                "{" => {
                    while tokens.get(*at).is_some_and(|token| *token != "}") {
                        *at += 1;
                        self.read_use(tokens, at, &path, is_public);
                    }
                    *at += 1;
                    return;
                }
                "as" => {
                    *at += 1;
                    name = tokens.get(*at).map(|name| (*name).to_owned());
                }
                "," | "}" | ";" => break,
                "::" => {}
                token => path.push(token.to_owned()),
            }
            *at += 1;
        }
        // Skip the empty item after a trailing comma in a group.
        if path.len() > prefix.len() {
            path.pop_if(|last| !prefix.is_empty() && last == "self");
            let name = name.or_else(|| path.last().cloned()).unwrap_or_default();
            self.imports.push(Import { name, path, is_public });
        }
    }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits `text` into tokens: words, `::`, and all other characters individually.
fn tokens(text: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = match first {
            first if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            ':' if rest.starts_with("::") => 2,
            first => first.len_utf8(),
        };
        tokens.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dependencies between `files`, formatted as `a.rs -> b.rs: Names`.
    fn arrows_of(files: &[(&str, &str)]) -> Vec<String> {
        let sources: Vec<Source> =
            files.iter().map(|(path, text)| Source::new(&format!("src/{path}"), text)).collect();
        let mut all = Vec::new();
        for (from, others) in arrows(&sources).iter().flatten() {
            for (to, names) in others {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                all.push(format!("{} -> {}: {}", &from[4..], &to[4..], names.join(" ")));
            }
        }
        all
    }

    #[test]
    fn names_count_for_the_file_that_defines_them() {
        let files = [
            ("lib.rs", "mod a;\nmod b;\npub use a::{One, deep::Two};\npub use bytes::Bytes;\n"),
            ("a/mod.rs", "pub mod deep;\npub use deep::*;\npub struct One;\n"),
            ("a/deep.rs", "pub enum Two { A }\npub(crate) fn three() {}\n"),
            ("b.rs", "use crate::{One, Two, Bytes};\nuse crate::a;\nfn f() { a::three(); }\n"),
        ];
        assert_eq!(arrows_of(&files), ["b.rs -> a/deep.rs: Two three", "b.rs -> a/mod.rs: One"]);
    }

    #[test]
    fn all_ways_to_name_a_module_are_read() {
        let files = [
            ("lib.rs", "mod a;\nfn f() { a::b::g(); std::a::c(); }\n"),
            ("a.rs", "mod b;\nmod c;\nuse b::g;\n#[cfg(test)]\nmod tests { use crate::f; }\n"),
            ("a/b.rs", "pub fn g() { super::c::h::<u8>(); super::made_by_macro(); }\n"),
            (
                "a/c.rs",
                "use super::*;\nuse crate::a::b::{self as other};\nfn h() { other::g(); }\n",
            ),
        ];
        assert_eq!(
            arrows_of(&files),
            [
                "a.rs -> a/b.rs: g",
                "a/b.rs -> a.rs: made_by_macro",
                "a/b.rs -> a/c.rs: h",
                "a/c.rs -> a.rs: super",
                "a/c.rs -> a/b.rs: g",
                "lib.rs -> a/b.rs: g",
            ]
        );
    }
}
