// Command chaosnode is the program with two additions for tests. The packs "chaos" and "stories" write
// each attempt that they run to the file CHAOS_JOURNAL. The file CHAOS_FAILPOINTS, if that is set, breaks
// the node at exact points of its code; see package failpoint.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"pytasks/node"
	"pytasks/node/test/failpoint"
	"pytasks/node/test/history"
	"pytasks/node/test/internal/sick"
	"pytasks/node/test/internal/stories"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/test"
)

func main() {
	path := os.Getenv("CHAOS_JOURNAL")
	journal, err := history.OpenJournal(path)
	if err != nil {
		fail(err)
	}
	host := node.ThisMachine()
	if file := os.Getenv("CHAOS_FAILPOINTS"); file != "" {
		b := failpoint.New(file)
		host.Now, host.Fault = b.Now, b.Hit
	}
	node.MainOn(host, test.Pack, sick.Pack(), stories.Pack(journal), history.Pack(journal, func(ctx context.Context, lasting time.Duration) error {
		host, err := process.New(process.Config{Dir: fmt.Sprintf("%s.%d", path, time.Now().UnixNano())})
		if err != nil {
			return err
		}
		defer host.Close()
		sleep := fmt.Sprintf(`trap "" INT TERM; exec sleep %g`, lasting.Seconds())
		_, err = host.RunOnce(ctx, process.Program{Argv: []string{"/bin/sh", "-c", sleep}}, nil)
		return err
	}))
}

func fail(err error) {
	fmt.Fprintf(os.Stderr, "chaosnode: %v: set CHAOS_JOURNAL to the path of a file\n", err)
	os.Exit(1)
}
