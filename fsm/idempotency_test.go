package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestKeyLimitsAtRandom applies random keys and purges to two states. One of them forgets before each entry
// where its purges have stopped, as after a restart. Both must stay the same, and a user with one key must
// never lose it.
func TestKeyLimitsAtRandom(t *testing.T) {
	for seed := range uint64(5) {
		random := rand.New(rand.NewPCG(seed, 0))
		steady, restarted := sharedMachine(t, Level3), sharedMachine(t, Level3)
		do := func(cmds ...*Command) {
			for _, o := range restarted.keyStats.owners {
				o.sinceMs = 0
			}
			steady.clock += random.Int64N(20)
			restarted.clock = steady.clock
			steady.do(cmds...)
			restarted.do(cmds...)
		}
		do(by("ann", keyed("only", "hash", 100_000, task(0))))
		for i := range 200 {
			var cmds []*Command
			for j := range random.IntN(5) {
				user := []string{"bob", "bob", "eve", ""}[random.IntN(4)]
				c := by(user, keyed(fmt.Sprint(random.IntN(30)), "hash", random.Int64N(1000), task(1+5*i+j)))
				if random.IntN(4) == 0 {
					c = purge(&Purge{MaxKeys: 4 + random.Uint64N(8), MaxKeyBytes: 600, Limit: 1 + random.Uint32N(4)})
				}
				cmds = append(cmds, c)
			}
			do(cmds...)
		}
		do(purge(&Purge{MaxKeys: 4, Limit: 1000}))
		if count, _ := steady.IdempotencyKeys(); count > 4 || steady.keyStats.owners["ann"] == nil {
			t.Errorf("seed %d: %d keys are left, of %v; want at most 4, with that of ann", seed, count, steady.keyStats.owners)
		}
		if got, want := snapshotBytes(t, restarted.State), snapshotBytes(t, steady.State); !bytes.Equal(got, want) {
			t.Errorf("seed %d: the states differ:\n%s", seed, diffSnapshots(t, t.TempDir(), want, got))
		}
	}
}
