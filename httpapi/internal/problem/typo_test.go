package problem_test

import (
	"strings"
	"testing"

	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
)

func TestClosest(t *testing.T) {
	for name, want := range map[string]string{
		"prioritty": "priority", "Priority": "priority", "priorty": "priority", "pirority": "priority", "timeuot": "timeout", "time_out": "timeout",
		"dealy": "delay", "retyr": "retry", "retries": "", "tag": "tags", "tgas": "tags", "arg": "args", "argss": "args", "tpye": "type",
		// These are words of their own, not typos.
		"meta": "", "data": "", "date": "", "time": "", "tape": "", "tabs": "", "entry": "", "name": "", "x": "", "": "", "eat": "", "i": "", "idd": "",
		"prio": "", "extra": "", "comment": "", "äöü": "", strings.Repeat("p", 1000): "",
	} {
		if got := problem.Closest([]byte(name), admit.TaskFields...); got != want {
			t.Errorf("%.20q: got %q, want %q", name, got, want)
		}
	}
	if n := testing.AllocsPerRun(10, func() { problem.Closest([]byte("prioxxxx"), admit.TaskFields...) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
