"""Judges the records of ../kills.sh, one file for each queue. Producers and workers append these lines:

    sent NAME                before the one call that enqueues the job NAME
    acknowledged NAME        after that call has succeeded
    pushed ID                before the library sends the id of a job to its queue, also for a retry; only RQ
    done NAME ID ATTEMPT     at the end of the job, with the library's id for it and the library's count of its attempts

The columns:

    acknowledged    jobs
    in doubt        jobs whose call failed or was cut off; they may be done or not
    lost            acknowledged and never done
    enqueued twice  further runs under another id, or of an id that the library has pushed as often
    repeated        further runs as another attempt: the library has not learned that the job was done
    unexplained     further runs with the same id and attempt beyond that, and runs of jobs that were not sent

The exit code is 1 if a job is lost or a run unexplained, or if a queue has acknowledged nothing.
"""

import collections
import pathlib
import sys

COLUMNS = ["acknowledged", "in doubt", "lost", "enqueued twice", "repeated", "unexplained"]


def judge(path):
    """The names of the jobs in each column; once for each further run."""
    names = {"sent": set(), "acknowledged": set()}
    runs, pushes = collections.defaultdict(list), collections.Counter()
    for kind, name, *run in map(str.split, path.read_text().splitlines()):
        if kind == "done":
            runs[name].append(tuple(run))
        elif kind == "pushed":
            pushes[name] += 1
        else:
            names[kind].add(name)
    twice, repeated, unexplained = [], [], sorted(runs.keys() - names["sent"])
    for name, of_job in runs.items():
        ids, attempts = len({id for id, _ in of_job}), len(set(of_job))
        explained = max(attempts, min(len(of_job), sum(pushes[id] for id in {id for id, _ in of_job})))
        twice += (ids - 1 + explained - attempts) * [name]
        repeated += (attempts - ids) * [name]
        unexplained += (len(of_job) - explained) * [name]
    acknowledged = names["acknowledged"]
    lost = sorted(acknowledged - runs.keys())
    return dict(zip(COLUMNS, [acknowledged, names["sent"] - acknowledged, lost, twice, repeated, unexplained]))


print(f"{'queue':8}" + "".join(f"{column:>16}" for column in COLUMNS))
failures = []
for path in map(pathlib.Path, sys.argv[1:]):
    jobs = judge(path)
    print(f"{path.stem:8}" + "".join(f"{len(jobs[column]):>16}" for column in COLUMNS))
    failures += [f"{path.stem}: {it}: {' '.join(jobs[it][:8])}" for it in ["lost", "unexplained"] if jobs[it]]
    if not jobs["acknowledged"]:
        failures.append(f"{path.stem}: no job was acknowledged")
print(*[f"FAILS: {failure}" for failure in failures] or ["No job is lost, and no run unexplained."], sep="\n")
sys.exit(bool(failures))
