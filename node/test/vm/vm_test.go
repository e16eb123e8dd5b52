//go:build linux

package vm

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

var flags struct {
	vm   bool
	keep string
}

func TestMain(m *testing.M) {
	flag.BoolVar(&flags.vm, "vm", false, "run the tests in virtual machines")
	flag.StringVar(&flags.keep, "keep", "", "leave the guests running, with their files in this folder, and reuse them")
	os.Exit(m.Run())
}

var guests = []struct{ name, suite string }{{"debian12", "bookworm"}, {"debian13", "trixie"}}

// step is a script in testdata/steps.
type step struct {
	name     string
	required bool // the steps after it cannot work if it fails
	reboot   bool // the guest reboots before it
}

var steps = []step{
	{name: "install", required: true},
	{name: "doctor"},
	{name: "native-wheel"},
	{name: "returned-file"},
	{name: "command-pack"},
	{name: "memory-limit"},
	{name: "raft-log"},
	{name: "process-limit"},
	{name: "node-memory"},
	{name: "drop-in"},
	{name: "kill-9"},
	{name: "reboot", reboot: true},
	{name: "sandbox-tests"},
	{name: "isolation-tests"},
	{name: "remove", required: true},
	{name: "upgrade"},
}

// TestGuests takes each guest through the life of a node, and prints one line for each step.
func TestGuests(t *testing.T) {
	if !flags.vm {
		t.Skip("run make test-vm")
	}
	files := payload(t)
	summary := make([][]string, len(guests))
	t.Cleanup(func() {
		for _, lines := range summary {
			fmt.Print("\n", strings.Join(lines, ""))
		}
	})
	for i, system := range guests {
		t.Run(system.name, func(t *testing.T) {
			t.Parallel()
			g := openGuest(t, system.name, system.suite)
			g.load(t, files)
			for _, s := range steps {
				passed := t.Run(s.name, func(t *testing.T) {
					start, outcome, text := time.Now(), "FAIL", ""
					defer func() {
						summary[i] = append(summary[i], fmt.Sprintf("%s  %-15s  %-4s %4.0fs  %s\n",
							system.name, s.name, outcome, time.Since(start).Seconds(), text))
					}()
					text, outcome = s.run(t, g), "ok"
				})
				if s.required && !passed {
					return
				}
			}
		})
	}
}

// run runs the step, which must pass, and returns its summary.
func (s step) run(t *testing.T, g *guest) string {
	if s.reboot {
		g.reboot(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	out, err := g.agent.run(ctx, ". /payload/common.sh; . /payload/steps/"+s.name+".sh")
	if err != nil {
		t.Fatalf("%v\n%s\nThe end of the node's log:\n%s", err, out,
			g.run(t, "journalctl --unit pytasks --lines 25 --output cat --no-pager"))
	}
	out = strings.TrimSpace(out)
	return out[strings.LastIndexByte(out, '\n')+1:]
}
