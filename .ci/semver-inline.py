"""Prints a crate's rustdoc JSON as if it defined what it re-exports from another: semver-inline.py FACADE INNER

cargo-semver-checks does not follow re-exports into other crates. It would report the simulator as gone from
`flotilla-bench`, and would not check it in `flotilla-sim`, which is hidden.
"""

import json
import sys
from pathlib import Path
from typing import Any

# The fields whose numbers are ids of items.
ID_FIELDS = {"id", "parent", "items", "impls", "implementations", "fields", "variants", "tuple"}


def renumber(value: Any, ids: dict[int, int], offset: int, field: str = "") -> Any:
    """Replaces each id by its entry in `ids`, or else adds `offset` to it."""
    if isinstance(value, dict):
        return {key: renumber(inner, ids, offset, "id" if field == "links" else key) for key, inner in value.items()}
    if isinstance(value, list):
        return [renumber(inner, ids, offset, field) for inner in value]
    return ids.get(value, value + offset) if field in ID_FIELDS and isinstance(value, int) else value


def main() -> None:
    facade, inner = (json.loads(Path(file).read_text()) for file in sys.argv[1:])
    # What the facade mentions keeps the id that it has there.
    known = {(*entry["path"], entry["kind"]): int(key) for key, entry in facade["paths"].items()}
    names = {int(key): (*entry["path"], entry["kind"]) for key, entry in inner["paths"].items()}
    ids = {key: known[name] for key, name in names.items() if name in known}
    offset = 1 + max(map(int, [*facade["index"], *facade["paths"]]))
    crates = {crate["name"]: int(key) for key, crate in facade["external_crates"].items()}

    del inner["index"][str(inner["root"])]
    for table in ("index", "paths"):
        for key, entry in inner[table].items():
            if entry["crate_id"] != 0:
                entry["crate_id"] = crates[inner["external_crates"][str(entry["crate_id"])]["name"]]
            facade[table][str(ids.get(int(key), int(key) + offset))] = renumber(entry, ids, offset)
    print(json.dumps(facade))


if __name__ == "__main__":
    main()
