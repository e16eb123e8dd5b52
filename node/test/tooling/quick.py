"""quick.py COMMIT: runs the tests that the changes since a commit can affect, whether they are committed or not.

Of the packages of make test, it runs those whose tests link a changed file or name its path. Python that is embedded
in the program counts only for tests that start python3. A file that no package claims, such as go.mod, selects all.

Nearly every edit can affect every test of a whole cluster. So node/test/smoke stands for those, and another one runs
only if its own files have changed. Start this in the root of the repository.
"""

import os
import re
import subprocess
import sys
from pathlib import Path, PurePosixPath
from typing import Dict, Iterable, List, NamedTuple, Set

from packages import SMOKE, group_of

MANUAL = "node/test/manual"
IMPORT_RULES = "node"  # its tests read the source of all packages
TESTS_OF = {".ci/": "node/test/tooling", "deploy/": "node/test/deploy", "deploy/python/": "node/test/install"}
QUOTED_PATH = re.compile(r'"(?:\.\./)*(\w[\w.-]*(?:/[\w.-]+)+)"')
FIELDS = "{{.ImportPath}}" + "".join(
    '\t{{join .%s "|"}}' % name for name in ("EmbedFiles", "Deps", "TestImports", "XTestImports")
)


class Package(NamedTuple):
    """A Go package. Files and other packages are given by their paths from the root of the repository."""

    embeds: Set[str]
    links: Set[str]  # what its tests are built from, including itself
    names: Set[str]  # the relative paths in its tests
    starts_python: bool


def output(*command: str) -> str:
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    return sys.exit("%s failed" % " ".join(command[:2])) if done.returncode else done.stdout


def changed_files(since: str) -> List[str]:
    if subprocess.call(["git", "rev-parse", "--quiet", "--verify", since + "^{commit}"], stdout=subprocess.DEVNULL):
        sys.exit("git knows no commit %r here. Set SINCE to a branch or a commit, or run make test." % since)
    edited = output("git", "diff", "-z", "--name-only", "--no-renames", "--merge-base", since, "--")
    new = output("git", "ls-files", "-z", "--others", "--exclude-standard")
    return (edited + new).split("\0")[:-1]


def folders_of(imports: Iterable[str]) -> Set[str]:
    return {path.partition("/")[2] or "." for path in imports if path.partition("/")[0] == "pytasks"}


def source_of_tests(folder: str) -> str:
    files = [*Path(folder).glob("*_test.go"), *Path(folder).glob("tests/**/*.py")]
    return "".join(file.read_text(encoding="utf-8", errors="replace") for file in files)


def read_packages() -> Dict[str, Package]:
    lines = output("go", "list", "-e", "-f", FIELDS, "./...").splitlines()
    rows = [[field.split("|") for field in line.split("\t")] for line in lines]
    built_from = {folders_of(path).pop(): folders_of(path + deps) for path, _, deps, _, _ in rows}
    packages = {}
    for path, embeds, _, inner, outer in rows:
        folder = folders_of(path).pop()
        roots = folders_of(path + inner + outer + (["pytasks"] if folder == SMOKE else []))  # it runs the program
        links = {linked for root in roots for linked in built_from.get(root, {root})}
        source, files = source_of_tests(folder), {folder + "/" + file for file in embeds}
        packages[folder] = Package(files, links, set(QUOTED_PATH.findall(source)), "python3" in source)
    return packages


def affected_by(file: str, packages: Dict[str, Package]) -> Set[str]:
    path = PurePosixPath(file)
    base = {folder for folder in packages if group_of(folder) == "base"}
    is_source = path.suffix == ".go" and not file.endswith("_test.go") and "testdata" not in path.parts
    rebuilt = {str(path.parent)} if is_source else {folder for folder in packages if file in packages[folder].embeds}
    found = {folder for folder in base if packages[folder].links & rebuilt}
    if path.suffix == ".py":
        found = {folder for folder in found if packages[folder].starts_python}
    found.update(folder for folder in base for name in packages[folder].names if "/%s/" % name in "/%s/" % file)
    if path.suffix == ".md":
        return found | {MANUAL}
    owner = next(folder for folder in map(str, path.parents) if folder in packages)
    # A deleted file may have been embedded, and node/test has files for all tests.
    if not rebuilt and (owner in (".", "node/test") or not os.path.lexists(file)):
        found |= base
    found.update(tests for prefix, tests in TESTS_OF.items() if file.startswith(prefix))
    return found | {owner} | ({IMPORT_RULES} if is_source else set())


def passes(folders: Iterable[str], *flags: str, **variables: str) -> bool:
    # Go's cache of results does not see the files that a test's Python reads.
    command = [".ci/test", "-short", "-count", "1", "-timeout", "40m", *flags]
    names = " ".join("./" + folder for folder in sorted(folders))
    return not names or subprocess.call(command, env={**os.environ, "PACKAGES": names, **variables}) == 0


def main(since: str) -> bool:
    files = changed_files(since)
    if not files:
        print("No file has changed since %s, so no test ran. For your last commit: make quick SINCE=HEAD~1" % since)
        return True
    packages = read_packages()
    folders = {folder for file in files for folder in affected_by(file, packages)}
    print("Changed files: %d. Packages to test: %d of %d." % (len(files), len(folders), len(packages)), flush=True)

    clusters = {folder for folder in folders if group_of(folder) != "base"} - {MANUAL}
    results = [passes(folders - clusters)]
    pages = [re.sub("^docs/", "", file) for file in files if re.fullmatch(r"(README|docs/.*)\.md", file)]
    if pages:
        selection = "|".join("^TestPages$/^" + re.escape(page) for page in pages)
        results.append(passes([MANUAL], "-run", selection, SLOW_TESTS="1", RESULTS="build/test-pages.json"))
    if not passes(clusters, SLOW_TESTS="1", RESULTS="build/test-clusters.json"):
        print("If a test lacks a program or a library, run make test-deps.")
        return False
    return all(results)


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
