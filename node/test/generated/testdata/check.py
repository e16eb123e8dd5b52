"""Starts the program of a seed twice, with an edit between, and judges its answers: check.py SEED FOLDER SHARED"""

import collections
import json
import os
import pathlib
import re
import subprocess
import sys
import sysconfig
from typing import Any, Dict, Iterator, List, Tuple

from generate import Program

Answers = Dict[str, Dict[str, Any]]  # by way and function
REPORT_OF_RUN = re.compile(r"pytasks: (the run \S+ (reused \d|computes calls again)|Dask graphs are not resumed).*\n")


def start(program: Program) -> Tuple[Answers, str]:
    """Returns the answers and the warnings."""
    env = {**os.environ, **program.variables}
    env.pop("PYTHONHASHSEED", None)  # each start has another order of sets
    done = subprocess.run(
        [sys.executable, program.script.name, *program.arguments],
        cwd=program.folder, env=env, capture_output=True, text=True, timeout=600,
    )
    if done.returncode != 0:
        return {}, f"exit status {done.returncode}\n{done.stderr}"
    return json.loads(done.stdout), "".join(dict.fromkeys(REPORT_OF_RUN.sub("", done.stderr).splitlines(True)))


def must_reuse(program: Program, way: str) -> bool:
    """Whether the manual promises that calls whose values are the same do not run again."""
    if program.edit in ("code", "shared") or program.edit == "inside" and program.has_folder:
        return False  # these edits may count for all calls
    return way.startswith("task_cache") or way.endswith(" named") and not way.startswith("dask")


def faults(program: Program, answers: Answers, earlier: Answers, counts: Dict[str, int]) -> Iterator[Tuple[str, str]]:
    """Yields what is wrong, and with which way."""
    for way in [way for way in answers if way != "forked"]:
        for function, value in program.values.items():
            got, want = answers[way][function], answers["forked"][function]
            before = earlier.get(way, {}).get(function, {})
            subject = f"{function} ({value.variable}, {value.kind}: {value.source})"
            if "error" in want:
                yield f"the generated program is wrong: {want['error']}", "forked"
            elif "error" in got and value.may_fail and value.variable in got["error"]:
                counts["refused"] += 1
            elif "error" in got:
                yield f"error{' for ' + subject if value.may_fail else ''}: {got['error']}", way
            elif got["values"] != want["values"]:
                yield f"{'stale' if got == before else 'wrong'} answer of {subject}", way
            elif got == before:
                counts["reused"] += 1
            elif "times" in before and value.is_same and not value.may_fail and must_reuse(program, way):
                yield f"no reuse of {subject}", way
            else:
                counts["computed"] += 1


def main(seed: int, root: pathlib.Path, shared: pathlib.Path) -> int:
    site = pathlib.Path(sysconfig.get_path("purelib"))
    counts: Dict[str, int] = collections.Counter()
    report: List[str] = []
    files: Dict[pathlib.Path, str] = {}
    earlier: Answers = {}
    for number in 1, 2:
        program = Program(seed, number == 2, root, shared, site)
        program.write(files)
        answers, warnings = start(program)
        ways = collections.defaultdict(set)
        for fault, way in faults(program, answers, earlier, counts):
            ways[fault].add(way)
        report += [f"start {number}: {fault}\n    with {', '.join(sorted(ways[fault]))}" for fault in ways]
        report += [f"start {number}: want no warning, got\n{warnings}"] * bool(warnings)
        files, earlier = program.files, answers

    print(f"seed {seed}, folder: {program.has_folder}, edit: {program.edit}, right answers: {dict(counts)}")
    if report:
        print(*report, f"variables: {program.variables}", f"arguments: {program.arguments}", sep="\n")
        for path, text in program.sources.items():
            print(f"--- {path}\n{text}")
    return int(bool(report))


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), *map(pathlib.Path, sys.argv[2:])))
