"""Compares two folders of rustdoc JSON, for what cargo-semver-checks does not see: semver-paths.py RELEASED CURRENT

That tool does not follow re-exports into other crates, of which `flotilla` and the alias packages consist. This script
does. It fails if a visible path is gone, or if a new visible type could never get another field or variant.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

# An item of rustdoc's index.
Item = dict[str, Any]


class Export(NamedTuple):
    """A path that a program can import, and the definition that it leads to."""

    path: str
    kind: str
    is_visible: bool
    crate: str
    item: Item


def kind(item: Item) -> str:
    return next(iter(item["inner"]))


def is_hidden(item: Item) -> bool:
    return {"other": "#[doc(hidden)]"} in item["attrs"]


class Workspace:
    """The libraries of one commit."""

    def __init__(self, folder: str) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in Path(folder).glob("*.json")}
        self.definitions = {
            (*entry["path"], entry["kind"]): (crate, doc["index"][key])
            for crate, doc in self.crates.items()
            for key, entry in doc["paths"].items()
            if key in doc["index"]
        }
        self.exports = [
            export
            for crate, doc in self.crates.items()
            for export in self.walk(crate, True, *self.resolve(crate, doc["root"]))
        ]

    def resolve(self, crate: str, key: int) -> tuple[str, Item]:
        """The crate and the item that an id means. Items of other projects get a stand-in."""
        doc = self.crates[crate]
        if str(key) in doc["index"]:
            return crate, doc["index"][str(key)]
        entry = doc["paths"][str(key)]
        if entry["path"][0] in self.crates:
            return self.definitions[(*entry["path"], entry["kind"])]
        return crate, {"id": key, "inner": {"foreign item": None}, "attrs": []}

    def walk(self, path: str, is_visible: bool, crate: str, item: Item) -> Iterator[Export]:
        """The item, and for a module everything public below it."""
        is_visible = is_visible and not is_hidden(item)
        yield Export(path, kind(item), is_visible, crate, item)
        for key in item["inner"].get("module", {}).get("items", []):
            _, child = self.resolve(crate, key)
            if child["visibility"] != "public":
                continue
            if use := child["inner"].get("use"):
                name = path if use["is_glob"] else f"{path}::{use['name']}"
                yield from self.walk(name, is_visible and not is_hidden(child), *self.resolve(crate, use["id"]))
            else:
                yield from self.walk(f"{path}::{child['name']}", is_visible, crate, child)

    def is_exhaustive(self, crate: str, item: Item) -> bool:
        """True if another field or variant would break other crates' literals or patterns."""
        if "non_exhaustive" in item["attrs"] or kind(item) not in ("struct", "enum"):
            return False
        if kind(item) == "enum" or (shape := item["inner"]["struct"]["kind"]) == "unit":
            return True
        fields = shape["tuple"] if "tuple" in shape else shape["plain"]["fields"]
        return all(self.resolve(crate, key)[1]["visibility"] == "public" for key in fields)


def main() -> None:
    released, current = map(Workspace, sys.argv[1:])
    offered = {(path, what) for path, what, is_visible, *_ in released.exports if is_visible}
    present = {(path, what) for path, what, is_visible, *_ in current.exports if is_visible}
    problems = {f"{what} {path} is gone or hidden" for path, what in offered - present}

    known = {(crate, item["id"]) for path, what, _, crate, item in current.exports if (path, what) in offered}
    for path, what, is_visible, crate, item in current.exports:
        if is_visible and (crate, item["id"]) not in known and current.is_exhaustive(crate, item):
            problems.add(f"{what} {path} is new: make it non_exhaustive or doc(hidden)")

    print(*sorted(problems), f"{len(offered)} released paths, {len(problems)} problems", sep="\n")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
