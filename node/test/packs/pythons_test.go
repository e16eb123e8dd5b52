package packs

import (
	"bufio"
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// callerCommand returns the command for a program that calls a cluster. .ci/pythons.py sets PYTASKS_TEST_CALLER,
// so that the program has another Python than the nodes.
func callerCommand(t *testing.T, address, program string, args ...string) *exec.Cmd {
	t.Helper()
	client, err := filepath.Abs("../../../taskpacks/python/client")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "sim.py")
	if err := os.WriteFile(file, []byte(program), 0o600); err != nil {
		t.Fatal(err)
	}
	python := libraries.Caller("python3")
	cmd := exec.CommandContext(t.Context(), python, append([]string{"-B", "-u", file}, args...)...)
	cmd.Env = append(os.Environ(), "PYTHONPATH="+client, "PYTASKS_ADDR="+address)
	return cmd
}

// sameAsLocal compares calls on the cluster with the same calls here.
const sameAsLocal = `
from __future__ import annotations
import datetime, enum, json, re, socket, sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple
from pytasks import File, task, workflow

if TYPE_CHECKING:
    from uuid import UUID

class Color(str, enum.Enum):
    RED = "red"

class Span(NamedTuple):
    start: datetime.datetime
    days: float

@dataclass
class Order:
    color: Color
    spans: list[Span] | None

@task
def show(order: Order, id: UUID, big: int, text: str) -> str:
    return ascii((order, id, big % 1001, text))

@task
def fail(how: str) -> None:
    if how == "file":
        open("missing")
    if how == "json":
        json.loads("{")
    if how == "timeout":
        raise socket.timeout("late")
    if how == "pattern":
        re.compile("(")
    b"\xff".decode()

@task
def count(n: int):
    yield from range(n)

@task
def size(file: File) -> int:
    return len(file.read_bytes())

@task
def double(n: int) -> int:
    return 2 * n

def caught(call, how):
    try:
        call(how)
    except (FileNotFoundError, json.JSONDecodeError, socket.timeout, re.error, UnicodeDecodeError) as err:
        return err.args

if __name__ == "__main__":
    import uuid

    when = datetime.datetime(2024, 2, 29, 1, 2, 3, 4000, datetime.timezone.utc)
    args = Order(Color.RED, [Span(when, 2.0)]), uuid.UUID(int=7), 7 ** 9000, "\xe9\U0001f600"
    with workflow("twice") as twice:
        double.submit(double.submit(1))
    pairs = [
        (show.remote(*args), show(*args)),
        (list(count.stream(3)), list(count(3))),
        (size.remote(File(__file__)), size(File(__file__))),
        (list(double.map(range(3))), [0, 2, 4]),
        (twice.result(), 4),
        *((caught(fail.remote, how), caught(fail, how)) for how in ("file", "json", "timeout", "pattern", "bytes")),
    ]
    print([pair for pair in pairs if pair[0] != pair[1]])
`

func TestCallerWithAnotherPython(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	if out, err := callerCommand(t, ps[0].URL, sameAsLocal).CombinedOutput(); err != nil || string(out) != "[]\n" {
		t.Errorf("got %s, %v; want no differences", out, err)
	}
}

// follower prints the log of a task that is silent between two lines, until the file in its argument exists.
const follower = `
import os, sys, time
from pytasks import task

@task(where={"runs": "yes"})
def quiet(path: str) -> None:
    print("one\ntw", end="")
    while not os.path.exists(path):
        time.sleep(0.02)
    print("o\nthree")

if __name__ == "__main__":
    for line in quiet.submit(sys.argv[1]).logs(follow=True):
        print(line)
`

// TestPythonFollowsLogAcrossNodes kills the node from which a program reads the log of a task on another node.
func TestPythonFollowsLogAcrossNodes(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	shared := t.TempDir()
	ps := harness.StartClusterWith(t, []string{"--task-read", shared, "--label", "runs=yes"}, nil, nil)
	ps.WaitVoters(3)
	signal := filepath.Join(shared, "continue")
	cmd := callerCommand(t, strings.Join([]string{ps[1].URL, ps[2].URL}, ","), follower, signal)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var got []string
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if got = append(got, lines.Text()); len(got) == 1 {
			ps[1].Kill()
			if err := os.WriteFile(signal, nil, 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := cmd.Wait(); err != nil || strings.Join(got, ",") != "one,two,three" {
		t.Errorf("got the lines %q, %v; want one, two, three\n%s", got, err, &stderr)
	}
}
