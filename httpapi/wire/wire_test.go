package wire

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
)

// TestSameAsFSM checks what this package repeats because it must not import fsm.
func TestSameAsFSM(t *testing.T) {
	var want []string
	for s := 1; s < len(fsm.Status_name); s++ {
		want = append(want, fsm.Status(s).String())
	}
	if !slices.Equal(statuses, want) {
		t.Errorf("got the statuses %v, want %v", statuses, want)
	}
	if o := OptionTable[OptionLostAfter]; o.Shortest != fsm.MinLostAfter || o.Longest != fsm.MaxLostAfter {
		t.Errorf("lost_after is from %v to %v, want %v to %v", o.Shortest, o.Longest, fsm.MinLostAfter, fsm.MaxLostAfter)
	}
	if rules := OptionTable[OptionConcurrency].Rules; !strings.HasSuffix(rules, fmt.Sprint(":", fsm.MaxConcurrency)) {
		t.Errorf("concurrency has the rules %s, want the maximum %d", rules, fsm.MaxConcurrency)
	}
	if MaxParts != fsm.MaxParts {
		t.Errorf("got MaxParts %d, want %d", MaxParts, fsm.MaxParts)
	}
}

func TestLookupError(t *testing.T) {
	for i, want := range ErrorCodes {
		if got, _ := LookupError(want.Code); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if i > 0 && want.Status < ErrorCodes[i-1].Status {
			t.Errorf("%s is not in the order of statuses", want.Code)
		}
	}
	if got, ok := LookupError("token_expired"); !ok || got.Status != http.StatusUnauthorized {
		t.Errorf("token_expired: got %+v, want the status 401", got)
	}
	if got, ok := LookupError("nonsense"); ok {
		t.Errorf("nonsense: got %+v, want no row", got)
	}
}
