"""Prints the table of redis-tests.sh, which explains the columns. Arguments: FOLDER "CLUSTER ..." UNIT..."""

import os
import pathlib
import sys

folder, clusters, units = pathlib.Path(sys.argv[1]), sys.argv[2].split(), sys.argv[3:]


def read(unit, run):
    """For each test that has run: None if it has passed, otherwise the failure."""
    lines = (folder / f"{unit.replace('/', '-')}.{run}").read_text().splitlines()
    rows = [line.split("\t") for line in lines]
    return {name: failure[0] if outcome == "fails" else None for outcome, name, *failure in rows}


def read_known():
    """For each unit and name in KNOWN_FAILURES: whether the test must fail, or only may."""
    path = os.environ.get("KNOWN_FAILURES")
    lines = pathlib.Path(path).read_text().splitlines() if path else []
    rows = [line.split(maxsplit=2) for line in lines if line and not line.startswith("#")]
    return {(unit, name): {"always": True, "sometimes": False}[when] for when, unit, name in rows}


def print_row(name, cells):
    print(f"{name:22}" + "".join(f"{cell:>11}" for cell in cells))


print_row("unit", ["tests", "internals", "settings", "Redis", *clusters])
known = read_known()
table, notes, failures, surprises = [], [], [], []
for unit in units:
    plain, restricted = read(unit, "redis"), read(unit, "restricted")
    tests = [name for name, failure in plain.items() if failure is None]
    if not tests:
        sys.exit(f"no test of {unit} has passed on Redis: see the logs in {folder}")
    notes += [f"{unit}: fails on Redis as it is: {name}" for name in plain if name not in tests]
    internals = [name for name in tests if name not in restricted]
    counted = [name for name in tests if name in restricted and restricted[name] is None]
    row = [len(tests), len(internals), len(tests) - len(internals) - len(counted), len(counted)]
    for cluster in clusters:
        outcomes = read(unit, cluster)
        failed = [name for name in counted if outcomes.get(name, "") is not None]
        failures += [f"{cluster} {unit}: {name}: {outcomes.get(name, 'not reached')[:160]}" for name in failed]
        surprises += [f"NEW FAILURE {cluster} {unit}: {name}" for name in failed if (unit, name) not in known]
        due = [name for (its_unit, name), must_fail in known.items() if its_unit == unit and must_fail]
        surprises += [f"NO LONGER FAILS {cluster} {unit}: {name}" for name in due if name not in failed]
        row.append(len(counted) - len(failed))
    print_row(unit, row)
    table.append(row)
print_row("all", map(sum, zip(*table)))
for line in notes + failures + surprises:
    print(line)
sys.exit(bool(surprises))
